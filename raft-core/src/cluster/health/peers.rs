//! Asks the other members for their health, and finds links that are too slow or that drop large packets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ::metrics::gauge;
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::HealthWatch;
use crate::consensus::gauges::set;
use crate::metrics::{NEEDED_ELECTION_TIMEOUT_SECONDS, SMALL_PACKET_LINKS};
use crate::network::PeerLink;
use crate::status::{MemberStatus, Role, Status};
use crate::types::NodeId;

const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// A member that does not answer within this time, or within the election timeout if that is longer, has no report.
const MIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay of a member is the shortest of this many, so that a busy moment does not count.
const DELAY_SAMPLES: usize = 3;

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
    fn status(&self) -> Status {
        Status::new(&self.metrics.borrow_watched())
    }

    fn answer_timeout(&self) -> Duration {
        MIN_ANSWER_TIMEOUT.max(self.election_timeout.0)
    }

    /// Keeps the reports of the other members up to date. Never returns.
    pub(super) async fn ask_peers(&self) {
        let mut delays: BTreeMap<NodeId, VecDeque<Duration>> = BTreeMap::new();
        loop {
            let status = self.status();
            let answers = join_all(others(&status).map(async |member| {
                let asked_at = Instant::now();
                let report = self.links.progress_of(member.node, self.answer_timeout());
                Some((member.node, report.await?, asked_at.elapsed()))
            }));
            let mut reports = BTreeMap::new();
            for (node, report, round_trip) in answers.await.into_iter().flatten() {
                // A member syncs its log before it answers a request for a vote, or an append.
                let samples = delays.entry(node).or_default();
                samples.push_front(round_trip + Duration::from_millis(report.health.sync_ms));
                samples.truncate(DELAY_SAMPLES);
                reports.insert(node, report);
            }
            delays.retain(|node, _| reports.contains_key(node));
            self.findings.lock().reports = reports;
            self.check_delays(&status, &delays);
            sleep(ASK_INTERVAL).await;
        }
    }

    fn check_delays(&self, status: &Status, delays: &BTreeMap<NodeId, VecDeque<Duration>>) {
        let slowest = others(status)
            .filter(|member| member.voter)
            .filter_map(|member| {
                let samples = delays.get(&member.node)?;
                let delay = *samples.iter().min()?;
                (samples.len() == DELAY_SAMPLES).then_some((delay, &member.member.name))
            })
            .max();
        let (timeout, _) = self.election_timeout;
        let needed_ms = slowest.and_then(|(delay, _)| needed_election_timeout_ms(delay, timeout));
        let needed = Duration::from_millis(needed_ms.unwrap_or(0));
        gauge!(NEEDED_ELECTION_TIMEOUT_SECONDS).set(needed);
        let before = std::mem::replace(
            &mut self.findings.lock().health.needed_election_timeout_ms,
            needed_ms,
        );
        if let (None, Some(needed_ms), Some((delay, name))) = (before, needed_ms, slowest) {
            tracing::warn!(
                "a round trip to {name} and a sync of its disk take {} ms, which is too slow for the election timeout \
                 of {} ms: elections and requests can fail. All nodes need an election timeout of {needed_ms} ms",
                delay.as_millis(),
                timeout.as_millis()
            );
        }
    }

    /// On the leader, finds the links that drop large packets, before an entry gets stuck in them. Never returns.
    pub(super) async fn send_large_requests(&self) {
        let mut probes: BTreeMap<NodeId, LargeRequests> = BTreeMap::new();
        loop {
            sleep(ASK_INTERVAL).await;
            let status = self.status();
            let leads = status.progress.role == Role::Leader;
            let answering: BTreeSet<NodeId> =
                self.findings.lock().reports.keys().copied().collect();
            probes.retain(|node, _| leads && answering.contains(node));
            for member in others(&status).filter(|it| leads && answering.contains(&it.node)) {
                probes.entry(member.node).or_insert_with(|| LargeRequests {
                    link: self
                        .links
                        .new_link(member.node, &member.member.peer_address),
                    failures: 0,
                    due_at: Instant::now(),
                });
            }
            let limit = self.answer_timeout();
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

/// `None` if answers that take `delay` arrive well within `timeout`. Otherwise three times the delay, rounded up.
fn needed_election_timeout_ms(delay: Duration, timeout: Duration) -> Option<u64> {
    let needed_ms = (3 * delay.as_millis() as u64).next_multiple_of(100);
    (delay > timeout * 4 / 5).then_some(needed_ms)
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

    #[test]
    fn needed_election_timeout_ms_warns_before_the_limit() {
        let ms = Duration::from_millis;
        assert_eq!(needed_election_timeout_ms(ms(160), ms(200)), None);
        assert_eq!(needed_election_timeout_ms(ms(170), ms(200)), Some(600));
        assert_eq!(needed_election_timeout_ms(ms(170), ms(600)), None);
    }
}
