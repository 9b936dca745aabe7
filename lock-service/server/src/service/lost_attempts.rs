//! Finds attempts whose end nobody will report, so that the lock table skips their requests. The report `Lost` never
//! releases a lock, and a node at which the client still waits proposes the request again.
//!
//! - The leader reports the attempts at a lost node: a node that no longer answers, or is no longer a member.
//! - Each node reports its own attempts that have no HTTP request. They are left over from a restart, or from a
//!   proposal whose outcome was unknown.
//!
//! Before model version 8, the lock table does not record the node of an attempt. If a member is lost, the leader then
//! reports all attempts except its own, and their requests can be overtaken until they are proposed again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_model::{Attempt, AttemptState, NodeNumber, Position};
use raft_core::{NodeId, Status};
use tokio::time::sleep;

use super::Service;
use super::attempts::{ATTEMPTS_PER_COMMAND, TIME_TO_RETURN};

/// A member is silent when the leader has not heard from it for a second, or longer on slow machines. After this further
/// time, the member is lost.
const LOST_AFTER: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often all attempts are visited. An attempt that two searches find without its HTTP request is lost, so this must
/// be longer than a client has to repeat its request.
const SEARCH_INTERVAL: Duration = TIME_TO_RETURN.saturating_mul(2);
/// The pause between two reports, which leaves room for other proposals.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

impl Service {
    /// Reports the attempts at lost nodes while this node leads. Never returns.
    pub async fn report_lost_nodes(self: Arc<Self>) {
        let mut silent_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        let (mut lost_before, mut searched_at) = (BTreeSet::new(), Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            silent_since = silent_members(&self.node.status())
                .map(|member| {
                    let since = silent_since.get(&member).copied();
                    (member, since.unwrap_or_else(Instant::now))
                })
                .collect();
            let lost: BTreeSet<NodeId> = silent_since
                .iter()
                .filter(|(_, since)| since.elapsed() >= LOST_AFTER)
                .map(|(member, _)| *member)
                .collect();
            let has_new_loss = !lost.is_subset(&lost_before);
            if self.node.is_leader() && (has_new_loss || searched_at.elapsed() >= SEARCH_INTERVAL) {
                // Copy the table before reading the members. Then a node that has just joined does not look removed.
                let table = self.table();
                let members = self.node.membership().members;
                let is_lost = |node: NodeId| lost.contains(&node) || !members.contains_key(&node);
                let attempts: Vec<Attempt> = table
                    .waiting_attempts()
                    .filter(|(attempt, node)| match node {
                        Some(node) => is_lost(NodeId(node.0)),
                        None => {
                            has_new_loss && !self.waiters.contains(attempt.lease, attempt.request)
                        }
                    })
                    .map(|(attempt, _)| attempt)
                    .collect();
                drop(table);
                self.report_lost(&attempts).await;
                searched_at = Instant::now();
            }
            lost_before = lost;
        }
    }

    /// Reports this node's attempts that have no HTTP request. Never returns.
    pub async fn report_leftover_attempts(self: Arc<Self>) {
        let this_node = Some(NodeNumber(self.node.id().0));
        let mut found_before: BTreeSet<Position> = BTreeSet::new();
        loop {
            let mut found: Vec<Attempt> = self
                .table()
                .waiting_attempts()
                .filter(|(it, node)| {
                    *node == this_node && !self.waiters.contains(it.lease, it.request)
                })
                .map(|(attempt, _)| attempt)
                .collect();
            let positions = found.iter().map(|attempt| attempt.position).collect();
            found.retain(|attempt| found_before.contains(&attempt.position));
            self.report_lost(&found).await;
            found_before = positions;
            sleep(SEARCH_INTERVAL).await;
        }
    }

    async fn report_lost(&self, attempts: &[Attempt]) {
        for attempts in attempts.chunks(ATTEMPTS_PER_COMMAND) {
            self.report_attempts(attempts, AttemptState::Lost).await;
            sleep(REPORT_PAUSE).await;
        }
    }
}

/// The members that this node does not hear, if it leads. A leader that hears no majority may be cut off itself. Its
/// report would reach the next leader later, and the waiters at healthy nodes would lose their turns.
fn silent_members(status: &Status) -> impl Iterator<Item = NodeId> {
    let heard = status.members.iter().filter(|it| it.heard == Some(true));
    let heard = heard.map(|member| member.node).collect();
    let leads_majority = status.membership.spare_voters(&heard).is_some();
    status
        .members
        .iter()
        .filter(move |member| leads_majority && member.heard == Some(false))
        .map(|member| member.node)
}

#[cfg(test)]
mod tests {
    use lock_model::ModelVersion;

    use super::*;
    use crate::service::tests::cluster;

    #[tokio::test]
    async fn silent_members_needs_a_leader_with_a_majority() {
        let folder = tempfile::tempdir().unwrap();
        let mut status = cluster(folder.path(), ModelVersion::LATEST)
            .await
            .node()
            .status();
        for (number, heard) in [(7, false), (8, true)] {
            let mut member = status.members[0].clone();
            (member.node, member.heard) = (NodeId(number), Some(heard));
            status.membership.voters[0].insert(member.node);
            status.members.push(member);
        }
        assert_eq!(silent_members(&status).collect::<Vec<_>>(), [NodeId(7)]);
        status.members[2].heard = Some(false);
        assert_eq!(silent_members(&status).count(), 0);
    }
}
