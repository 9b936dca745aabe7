//! Finds deliveries whose end nobody will report, so that the lock table skips their requests. The report `Lost` never
//! releases a lock, and a node at which the client still waits proposes the request again.
//!
//! - The leader reports the deliveries at a lost node: a node that no longer answers, or is no longer a member.
//! - Each node reports its own deliveries that have no HTTP request. They are left over from a restart, or from a
//!   proposal whose outcome was unknown.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lock_model::{Delivery, DeliveryState, NodeNumber, Position};
use raft_core::NodeId;
use tokio::time::{sleep, timeout};

use super::Service;
use super::deliveries::TIME_TO_RETURN;

/// How often all deliveries are visited. A delivery that two searches find with no HTTP request is lost, so this must
/// be longer than a client has to repeat its request.
const SEARCH_INTERVAL: Duration = TIME_TO_RETURN.saturating_mul(2);

impl Service {
    /// Reports the deliveries at lost nodes while this node leads. Never returns.
    pub async fn report_lost_nodes(self: Arc<Self>) {
        let mut lost_members = self.node.watch_lost_members();
        let mut lost_before = BTreeSet::new();
        loop {
            let is_search_due = timeout(SEARCH_INTERVAL, lost_members.changed())
                .await
                .is_err();
            let lost = lost_members.borrow_and_update().clone();
            let has_new_loss = !lost.is_subset(&lost_before);
            if self.node.is_leader() && (has_new_loss || is_search_due) {
                // Copy the table before reading the members. Then a node that has just joined does not look removed.
                let table = self.table();
                let members = self.node.membership().members;
                let is_lost = |node: NodeId| lost.contains(&node) || !members.contains_key(&node);
                let deliveries: Vec<Delivery> = table
                    .waiting_deliveries()
                    .filter(|(_, node)| node.is_some_and(|node| is_lost(NodeId(node.0))))
                    .map(|(delivery, _)| delivery)
                    .collect();
                drop(table);
                self.report_deliveries(&deliveries, DeliveryState::Lost)
                    .await;
            }
            lost_before = lost;
        }
    }

    /// Reports this node's deliveries that have no HTTP request. Never returns.
    pub async fn report_leftover_deliveries(self: Arc<Self>) {
        let this_node = Some(NodeNumber(self.node.id().0));
        let mut found_before: BTreeSet<Position> = BTreeSet::new();
        loop {
            let mut found: Vec<Delivery> = self
                .table()
                .waiting_deliveries()
                .filter(|(it, node)| {
                    *node == this_node && !self.waiters.contains(it.lease, it.request)
                })
                .map(|(delivery, _)| delivery)
                .collect();
            let positions = found.iter().map(|delivery| delivery.position).collect();
            found.retain(|delivery| found_before.contains(&delivery.position));
            self.report_deliveries(&found, DeliveryState::Lost).await;
            found_before = positions;
            sleep(SEARCH_INTERVAL).await;
        }
    }
}
