//! Finds links that drop large packets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::HealthWatch;
use crate::consensus::gauges::set;
use crate::metrics::SMALL_PACKET_LINKS;
use crate::network::PeerLink;
use crate::status::{ClusterView, MemberStatus, Role, Status};
use crate::types::NodeId;

/// How soon a large request is repeated.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader sends a large request to a member that has answered the last one.
const LARGE_INTERVAL: Duration = Duration::from_secs(5);
/// A link drops large packets if this many large requests in a row get no answer, while small ones do.
const LARGE_FAILURES: u32 = 3;

/// Large requests to one member. They have their own connection, because a lost packet blocks all that follows it.
struct LargeRequests {
    link: PeerLink,
    failures: u32,
    due_at: Instant,
}

impl HealthWatch {
    /// On the leader, finds the links that drop large packets, before an entry gets stuck in them. Never returns.
    pub(super) async fn send_large_requests(&self) {
        let mut probes: BTreeMap<NodeId, LargeRequests> = BTreeMap::new();
        set(SMALL_PACKET_LINKS, 0);
        loop {
            sleep(ASK_INTERVAL).await;
            let ClusterView { status, reports } = self.view(self.status());
            let leads = status.progress.role == Role::Leader;
            probes.retain(|node, _| leads && reports.contains_key(node));
            for member in others(&status).filter(|it| leads && reports.contains_key(&it.node)) {
                probes.entry(member.node).or_insert_with(|| LargeRequests {
                    link: self
                        .links
                        .new_link(member.node, &member.member.peer_address),
                    failures: 0,
                    due_at: Instant::now(),
                });
            }
            let limit = self.timing.for_all_members().commit_timeout;
            join_all(probes.values_mut().map(|probe| probe.send_if_due(limit))).await;
            let failing = probes
                .iter()
                .filter(|(_, probe)| probe.failures >= LARGE_FAILURES)
                .map(|(node, _)| *node)
                .collect();
            self.record_small_links(&status, blame(status.node, failing, probes.len()));
        }
    }

    fn record_small_links(&self, status: &Status, nodes: BTreeSet<NodeId>) {
        set(SMALL_PACKET_LINKS, nodes.len() as u64);
        let before = std::mem::replace(&mut self.findings.lock().small_links, nodes.clone());
        for member in nodes
            .difference(&before)
            .filter_map(|node| status.member(*node))
        {
            tracing::warn!(
                node = %member.node,
                "the network link of {} drops large packets, so entries can get stuck; check its MTU",
                member.member.name
            );
        }
    }
}

impl LargeRequests {
    async fn send_if_due(&mut self, limit: Duration) {
        if Instant::now() < self.due_at {
            return;
        }
        if self.link.answers_large_request(limit).await {
            self.failures = 0;
            self.due_at = Instant::now() + LARGE_INTERVAL;
        } else {
            self.failures = self.failures.saturating_add(1);
        }
    }
}

fn others(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    status
        .members
        .iter()
        .filter(|member| member.node != status.node)
}

/// Returns whose links drop large packets. If several members were asked and all are failing, it is the leader's link.
fn blame(leader: NodeId, failing: BTreeSet<NodeId>, asked: usize) -> BTreeSet<NodeId> {
    if asked > 1 && failing.len() == asked {
        [leader].into()
    } else {
        failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blame_falls_on_the_leader_if_all_links_fail() {
        let blamed = |failing: &[u64], asked| {
            let failing = failing.iter().copied().map(NodeId).collect();
            Vec::from_iter(blame(NodeId(1), failing, asked).iter().map(|node| node.0))
        };
        assert_eq!(blamed(&[2], 2), [2]);
        assert_eq!(blamed(&[2], 1), [2]);
        assert_eq!(blamed(&[2, 3], 2), [1]);
        assert!(blamed(&[], 0).is_empty());
    }
}
