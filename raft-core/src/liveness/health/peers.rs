//! Remembers the answers of the other members: who is reachable, and how slow. This module does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::status::{Health, NodeProgress, Report};
use crate::timing::{Delay, Delays};
use crate::types::NodeId;

/// How many round trips are kept for each member.
const SAMPLES: usize = 4;

/// The members that have answered their last question.
#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

#[derive(Debug)]
struct Peer {
    report: Report,
    /// Newest first.
    round_trips: VecDeque<Duration>,
}

impl Peers {
    pub fn record_answer(
        &mut self,
        node: NodeId,
        progress: NodeProgress,
        distance: Option<Duration>,
        asked_at: Instant,
        at: Instant,
    ) {
        let before = self.0.remove(&node);
        let mut round_trips = before.map(|peer| peer.round_trips).unwrap_or_default();
        round_trips.push_front(at - asked_at);
        round_trips.truncate(SAMPLES);
        let report = Report {
            progress,
            distance,
            at: at.into_std(),
            backlog: None,
        };
        self.0.insert(
            node,
            Peer {
                report,
                round_trips,
            },
        );
    }

    /// Records that a question has failed. A later question may have been answered meanwhile.
    pub fn record_failure(&mut self, node: NodeId, asked_at: Instant) {
        self.0
            .retain(|id, peer| *id != node || peer.report.at > asked_at.into_std());
    }

    pub fn keep_members(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_member(*node));
    }

    /// The reports that are at most `max_age` old.
    pub fn reports(
        &self,
        now: Instant,
        max_age: impl Fn(NodeId) -> Duration,
    ) -> BTreeMap<NodeId, Report> {
        self.0
            .iter()
            .filter(|(node, peer)| now.into_std() - peer.report.at <= max_age(**node))
            .map(|(node, peer)| (*node, peer.report.clone()))
            .collect()
    }

    /// The slowest recent sync and round trip of each member, and of this node. Waiting longer does not help a disk that
    /// hangs, so such a member is left out.
    pub fn delays(&self, me: NodeId, own: &Health) -> Delays {
        let others = self.0.iter().map(|(node, peer)| {
            let round_trip = peer.round_trips.iter().max().copied().unwrap_or_default();
            (*node, &peer.report.progress.health, round_trip)
        });
        let all = others.chain([(me, own, Duration::ZERO)]);
        let delays =
            all.filter(|(_, health, _)| !health.log_hangs)
                .map(|(node, health, round_trip)| {
                    let sync = Duration::from_millis(health.sync_ms);
                    (node, Delay { sync, round_trip })
                });
        Delays(delays.collect())
    }

    /// How long the round trips to each member take at least, so that a busy moment does not count.
    pub fn usual_round_trips(&self, me: NodeId) -> Delays {
        let known = self
            .0
            .iter()
            .filter(|(_, it)| it.round_trips.len() == SAMPLES);
        let usual = known.filter_map(|(node, peer)| {
            let (sync, round_trip) = (Duration::ZERO, *peer.round_trips.iter().min()?);
            Some((*node, Delay { sync, round_trip }))
        });
        Delays(usual.chain([(me, Delay::default())]).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::view::tests::progress;

    #[derive(Clone, Copy, Debug)]
    enum Event {
        /// A node answers after this many milliseconds, and its syncs take this many.
        Answers(u64, u64, u64),
        DiskHangs(u64),
        /// A question to a node fails that was asked this many milliseconds ago.
        Fails(u64, u64),
        Passes(u64),
    }

    #[test]
    fn peers_know_who_is_reachable_and_how_slow() {
        use Event::*;
        let ms = Duration::from_millis;
        let (start, mut peers) = (Instant::now(), Peers::default());
        let mut now = start;
        // The event, and after it: who is reachable, the slowest sync, the round trip, and the usual round trip.
        let story: [(Event, &[u64], u64, u64, u64); 12] = [
            (Answers(2, 1, 2), &[2], 2, 1, 0),
            (Answers(3, 900, 300), &[2, 3], 300, 900, 0),
            (Answers(3, 200, 300), &[3], 300, 900, 0),
            (Answers(3, 200, 5), &[3], 5, 900, 0),
            (Answers(3, 300, 5), &[3], 5, 900, 200),
            (Answers(3, 200, 5), &[3], 5, 300, 200),
            (Answers(2, 1, 700), &[2, 3], 700, 300, 200),
            (DiskHangs(2), &[2, 3], 5, 300, 200),
            (Fails(3, 50), &[2, 3], 5, 300, 200),
            (Passes(10), &[2, 3], 5, 300, 200),
            (Fails(3, 5), &[2], 0, 0, 0),
            (Passes(1_000), &[], 0, 0, 0),
        ];
        for (event, reachable, sync, round_trip, usual) in story {
            let mut report = progress();
            match event {
                Answers(node, after, sync_ms) => {
                    report.health.sync_ms = sync_ms;
                    now += ms(after);
                    peers.record_answer(NodeId(node), report, None, now - ms(after), now);
                }
                DiskHangs(node) => {
                    (report.health.log_hangs, report.health.sync_ms) = (true, 3_000);
                    peers.record_answer(NodeId(node), report, None, now, now);
                }
                Fails(node, ago) => peers.record_failure(NodeId(node), now - ms(ago)),
                Passes(time) => now += ms(time),
            }
            let reports = peers.reports(now, |_| ms(1_000));
            let found: Vec<u64> = reports.keys().map(|node| node.0).collect();
            let slowest =
                |all: Delays| all.0.into_values().fold(Delay::default(), Delay::or_slower);
            let delay = slowest(peers.delays(NodeId(1), &Health::default()));
            assert_eq!(
                (
                    &found[..],
                    delay.sync,
                    delay.round_trip,
                    slowest(peers.usual_round_trips(NodeId(1))).round_trip
                ),
                (reachable, ms(sync), ms(round_trip), ms(usual)),
                "{event:?} at {:?}",
                now - start
            );
        }
    }
}
