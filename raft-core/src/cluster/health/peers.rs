//! Remembers the answers of the other members: who is reachable, and how slow. This module does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::status::{Health, NodeProgress, Report};
use crate::timing::Delay;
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
        asked_at: Instant,
        at: Instant,
    ) {
        let before = self.0.remove(&node);
        let mut round_trips = before.map(|peer| peer.round_trips).unwrap_or_default();
        round_trips.push_front(at - asked_at);
        round_trips.truncate(SAMPLES);
        let report = Report {
            progress,
            at: at.into_std(),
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
    pub fn reports(&self, now: Instant, max_age: Duration) -> BTreeMap<NodeId, Report> {
        self.0
            .iter()
            .filter(|(_, peer)| now.into_std() - peer.report.at <= max_age)
            .map(|(node, peer)| (*node, peer.report.clone()))
            .collect()
    }

    /// The slowest recent sync and round trip of all members, with `own` as this node's health. Waiting longer does not
    /// help a disk that hangs, so such a disk does not count.
    pub fn delay(&self, own: &Health) -> Delay {
        let reports = self.0.values().map(|peer| &peer.report.progress.health);
        let disks = reports.chain([own]).filter(|it| !it.log_hangs);
        let sync_ms = disks.map(|it| it.sync_ms).max();
        let round_trips = self.0.values().flat_map(|peer| &peer.round_trips);
        Delay {
            sync: Duration::from_millis(sync_ms.unwrap_or(0)),
            round_trip: round_trips.max().copied().unwrap_or_default(),
        }
    }

    /// How long the round trips to the most distant member take at least, so that a busy moment does not count.
    pub fn usual_round_trip(&self) -> Duration {
        let known = self.0.values().filter(|it| it.round_trips.len() == SAMPLES);
        let usual = known.filter_map(|peer| peer.round_trips.iter().min());
        usual.max().copied().unwrap_or_default()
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
        // The event, and after it: who is reachable, the sync, the round trip, and the usual round trip.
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
            (Fails(3, 5), &[2], 0, 1, 0),
            (Passes(1_000), &[], 0, 1, 0),
        ];
        for (event, reachable, sync, round_trip, usual) in story {
            let mut report = progress();
            match event {
                Answers(node, after, sync_ms) => {
                    report.health.sync_ms = sync_ms;
                    now += ms(after);
                    peers.record_answer(NodeId(node), report, now - ms(after), now);
                }
                DiskHangs(node) => {
                    (report.health.log_hangs, report.health.sync_ms) = (true, 3_000);
                    peers.record_answer(NodeId(node), report, now, now);
                }
                Fails(node, ago) => peers.record_failure(NodeId(node), now - ms(ago)),
                Passes(time) => now += ms(time),
            }
            let reports = peers.reports(now, ms(1_000));
            let found: Vec<u64> = reports.keys().map(|node| node.0).collect();
            let delay = peers.delay(&Health::default());
            assert_eq!(
                (
                    &found[..],
                    delay.sync,
                    delay.round_trip,
                    peers.usual_round_trip()
                ),
                (reachable, ms(sync), ms(round_trip), ms(usual)),
                "{event:?} at {:?}",
                now - start
            );
        }
    }
}
