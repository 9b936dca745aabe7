//! Derives every time limit between nodes from the settings, and from how slow the disks and the network are now.
//!
//! Each limit is a time for fast machines, plus a few *delays*. A delay is one sync and one round trip, of the
//! fastest majority that could take over from the leader. So a slow cluster is patient, a slow member that no majority
//! needs delays nobody, and nobody has to tune it. Only a limit for the answer of one member follows that member too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::types::NodeId;

/// A sync or a round trip counts up to this long, or up to the election timeout if that is more. Without such a limit, a
/// disk that hangs would look like a slow one.
const SLOWEST: Duration = Duration::from_millis(1_250);
/// An answer can wait for a running write, for the log's synced mark if the disk does one sync at a time, for its own
/// write, and for the network.
const DELAYS_PER_ANSWER: u32 = 4;
const ENTRIES_PER_DELAY: u32 = 3;
const SILENCE: Duration = Duration::from_secs(1);
const REPLY: Duration = Duration::from_secs(2);
/// Longer than [`REPLY`], and short enough that a new leader is elected before most clients give up.
const STALL: Duration = Duration::from_secs(3);
const MISSED_HEARTBEATS: u32 = 3;
/// The other followers get this long to notice, too, that the leader is gone.
const FIRST_TURN: Duration = Duration::from_millis(10);
const ELECTION_STAGGER: Duration = Duration::from_millis(60);
/// Enough for the followers to notice a silent leader, and for a second election after split votes.
const STEP_DOWN_TIMEOUTS: u32 = 8;
/// If no other node took over, an unhealthy leader serves for this many times as long before it steps down again.
const STEP_DOWN_PAUSES: u32 = 10;
/// Snapshots are synced in much larger pieces than the log, so they get this many times as long.
const SNAPSHOT_PATIENCE: u32 = 3;
/// Most elections end sooner, and then no client has to move to another node.
const LEADER_LOSS: Duration = Duration::from_millis(400);

pub(crate) const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
pub(crate) const DEFAULT_ELECTION_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(200), Duration::from_millis(400));

/// How slow a member, or the slowest of several, is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delay {
    /// The slowest of its last syncs of the log.
    pub sync: Duration,
    /// The slowest of the last round trips to it.
    pub round_trip: Duration,
}

impl Delay {
    fn total(self) -> Duration {
        self.sync + self.round_trip
    }

    /// The slower sync, and the slower round trip.
    pub(crate) fn or_slower(self, other: Self) -> Self {
        Self {
            sync: self.sync.max(other.sync),
            round_trip: self.round_trip.max(other.round_trip),
        }
    }
}

/// The delay of each member that answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delays(pub BTreeMap<NodeId, Delay>);

impl Delays {
    pub fn of(&self, member: NodeId) -> Delay {
        self.0.get(&member).copied().unwrap_or_default()
    }

    /// The delay of the fastest majority of each set of `voters`. `avoided` counts only if the others are too few.
    pub fn of_fastest_majority(
        &self,
        voters: &[BTreeSet<NodeId>],
        avoided: Option<NodeId>,
    ) -> Delay {
        let majorities = voters.iter().flat_map(|voters| {
            let mut known = Vec::from_iter(self.0.iter().filter(|(node, _)| voters.contains(node)));
            known.sort_by_key(|(node, delay)| (Some(**node) == avoided, delay.total()));
            known.into_iter().take(voters.len() / 2 + 1)
        });
        majorities
            .map(|(_, delay)| *delay)
            .fold(Delay::default(), Delay::or_slower)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    pub heartbeat_interval: Duration,
    pub election_timeout: (Duration, Duration),
    delay: Delay,
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(DEFAULT_HEARTBEAT_INTERVAL, DEFAULT_ELECTION_TIMEOUT)
    }
}

impl Timing {
    pub fn new(heartbeat_interval: Duration, election_timeout: (Duration, Duration)) -> Self {
        Self {
            heartbeat_interval,
            election_timeout,
            delay: Delay::default(),
        }
    }

    pub fn with_delay(self, measured: Delay) -> Self {
        let delay = Delay {
            sync: measured.sync.min(self.slowest()),
            round_trip: measured.round_trip.min(self.slowest()),
        };
        Self { delay, ..self }
    }

    /// The longest sync or round trip that the limits follow.
    pub fn slowest(&self) -> Duration {
        SLOWEST.max(self.election_timeout.0)
    }

    /// An election timeout that would do for this delay. `None` if the limits follow the delay as they are.
    pub fn needed_election_timeout_ms(&self, usual: Delay) -> Option<u64> {
        let longest = usual.sync.max(usual.round_trip);
        let needed_ms = (longest.as_millis() as u64 * 3 / 2).next_multiple_of(100);
        (longest > self.slowest()).then_some(needed_ms)
    }

    pub fn delay(&self) -> Duration {
        self.delay.total()
    }

    /// The limit for work that needs other members and their disks, if `on_fast_machines` is enough on those.
    pub fn allow(&self, on_fast_machines: Duration) -> Duration {
        on_fast_machines + DELAYS_PER_ANSWER * self.delay()
    }

    /// Like [`Self::allow`], for a question that needs no disk and no new connection.
    pub fn allow_round_trip(&self, on_fast_machines: Duration) -> Duration {
        on_fast_machines + 2 * self.delay.round_trip
    }

    /// A member that sends nothing for this long may be gone. A leader that no quorum answers for this long reports no
    /// leader.
    pub fn silence(&self) -> Duration {
        self.allow(self.shortest_silence())
    }

    /// A member whose last report is older than this does not answer.
    pub fn report_lifetime(&self) -> Duration {
        self.allow_round_trip(SILENCE)
    }

    /// Before a change of the members, a member that does not answer within this time counts as silent.
    pub fn answer(&self) -> Duration {
        self.allow_round_trip(SILENCE / 2)
    }

    /// How long a member has for its report. The first answer from a distant member comes before its delay is known.
    pub fn report_timeout(&self) -> Duration {
        REPLY.max(2 * self.slowest())
    }

    fn shortest_silence(&self) -> Duration {
        SILENCE.max((MISSED_HEARTBEATS + 1) * self.heartbeat_interval)
    }

    /// A leader that no quorum answers for this long ends the tasks that run on the leader.
    pub fn leadership(&self) -> Duration {
        self.allow(self.shortest_silence().max(2 * self.election_timeout.1))
    }

    /// For this long after a message from the leader, a follower rejects candidates. Heartbeats wait for no disk.
    pub fn leader_lease(&self) -> Duration {
        self.election_timeout.1 + DELAYS_PER_ANSWER * self.delay.round_trip
    }

    /// For this long after an answer of a quorum, the leader rejects candidates, proposes, and waits to confirm a read.
    /// Followers of 0.3.0 and older answer a heartbeat only after their syncs.
    pub fn quorum_answer(&self) -> Duration {
        self.allow(self.election_timeout.1)
    }

    /// After this silence, a follower asks the leader's machine whether the leader is gone.
    pub fn suspicion(&self) -> Duration {
        MISSED_HEARTBEATS * self.heartbeat_interval + self.delay.round_trip
    }

    /// How long the leader's machine has to answer that question.
    pub fn probe(&self) -> Duration {
        self.allow_round_trip(MISSED_HEARTBEATS * self.heartbeat_interval)
    }

    /// How long a follower waits for its turn to run for election. Without turns, all would begin together and split the votes.
    pub fn election_turn(&self, turn: u32) -> Duration {
        FIRST_TURN + turn * self.allow_round_trip(ELECTION_STAGGER)
    }

    /// The longest time between two decisions of liveness.
    pub fn tick(&self) -> Duration {
        self.heartbeat_interval.min(DEFAULT_HEARTBEAT_INTERVAL)
    }

    /// A node that has had no leader for this long reports the loss.
    pub fn leader_loss(&self) -> Duration {
        LEADER_LOSS
    }

    /// A member that stays silent for this long after [`Self::silence`] is lost.
    pub fn member_loss(&self) -> Duration {
        SILENCE
    }

    /// A connection is replaced if a request is unanswered and the peer sends no reply for this long.
    pub fn reply(&self) -> Duration {
        self.allow(REPLY)
    }

    /// The leader leaves this time between entries that are in flight together. More of them would fill the window of
    /// appends to a slow follower, and the next entry would wait for a whole further sync or round trip.
    pub fn entry_spacing(&self) -> Duration {
        self.delay() / ENTRIES_PER_DELAY
    }

    /// A write that takes this long hangs.
    pub fn disk_stall(&self) -> Duration {
        STALL.max(2 * self.election_timeout.1)
    }

    /// A write of a snapshot that takes this long hangs.
    pub fn snapshot_stall(&self) -> Duration {
        SNAPSHOT_PATIENCE * self.disk_stall()
    }

    /// Without progress for this long, replication has stalled.
    pub fn stall(&self) -> Duration {
        self.allow(self.disk_stall())
    }

    /// How long a transfer of the leadership may take.
    pub fn transfer(&self) -> Duration {
        self.allow(STALL)
    }

    /// How long an unhealthy leader is silent.
    pub fn step_down(&self) -> Duration {
        STEP_DOWN_TIMEOUTS * (self.election_timeout.1 + self.delay())
    }

    /// The time between two attempts of an unhealthy leader to step down.
    pub fn step_down_pause(&self) -> Duration {
        STEP_DOWN_PAUSES * self.step_down()
    }

    /// How long one commit or one confirmed read may take. After this long without a commit, the [`Stamper`](crate::Stamper) is rebased, so that time during which nothing
    /// could commit does not count.
    pub fn commit(&self) -> Duration {
        self.allow(SILENCE)
    }

    /// The election timeouts for openraft, which cannot change while it runs. They outlast [`Self::quorum_answer`] at any delay.
    pub fn longest_election_timeout(&self) -> (Duration, Duration) {
        let slack = 2 * DELAYS_PER_ANSWER * self.slowest();
        let (shortest, longest) = self.election_timeout;
        (shortest + slack, longest + slack)
    }
}

/// The current timing of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedTiming(Arc<Mutex<(Timing, Delays)>>);

impl SharedTiming {
    pub fn new(timing: Timing) -> Self {
        Self(Arc::new(Mutex::new((timing, Delays::default()))))
    }

    /// The limits for elections, commits, and this node's own work.
    pub fn get(&self) -> Timing {
        self.0.lock().0
    }

    /// The limits for the answers of `member`.
    pub fn for_member(&self, member: NodeId) -> Timing {
        let (timing, delays) = &*self.0.lock();
        timing.with_delay(timing.delay.or_slower(delays.of(member)))
    }

    /// The limits for the answers of all members.
    pub fn for_all_members(&self) -> Timing {
        let (timing, delays) = &*self.0.lock();
        timing.with_delay(
            delays
                .0
                .values()
                .copied()
                .fold(timing.delay, Delay::or_slower),
        )
    }

    pub fn delays(&self) -> Delays {
        self.0.lock().1.clone()
    }

    /// Lets the limits follow `delay`, and those for a member's answers its own delay too.
    pub fn follow(&self, delay: Delay, of_members: Delays) {
        let mut shared = self.0.lock();
        *shared = (shared.0.with_delay(delay), of_members);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn delay(sync_ms: u64, round_trip_ms: u64) -> Delay {
        let (sync, round_trip) = (ms(sync_ms), ms(round_trip_ms));
        Delay { sync, round_trip }
    }

    #[test]
    fn limits_follow_the_delay_up_to_the_slowest() {
        for (measured, suspicion, leader_lease, silence, stall) in [
            (delay(0, 0), 150, 400, 1_000, 3_000),
            (delay(300, 0), 150, 400, 2_200, 4_200),
            (delay(0, 1_000), 1_150, 4_400, 5_000, 7_000),
            (delay(60_000, 0), 150, 400, 6_000, 8_000),
        ] {
            let it = Timing::default().with_delay(measured);
            assert_eq!(
                [it.suspicion(), it.leader_lease(), it.silence(), it.stall()],
                [suspicion, leader_lease, silence, stall].map(ms)
            );
            assert_eq!(it.disk_stall(), ms(3_000));
        }
    }

    #[test]
    fn fastest_majority_needs_neither_slow_members_nor_learners() {
        // The syncs of the members 0, 1, and so on, where 0 ms stands for no answer. Member 0 leads.
        type Numbers = &'static [u64];
        let cases: [(Numbers, &[Numbers], u64); 8] = [
            (&[1, 2, 900], &[&[0, 1, 2]], 900),
            (&[900, 2, 3], &[&[0, 1, 2]], 3),
            (&[900, 2, 0], &[&[0, 1, 2]], 900),
            (&[1, 2, 3, 900], &[&[0, 1, 2]], 3),
            (&[1, 2, 3, 4, 900], &[&[0, 1, 2, 3, 4]], 4),
            (&[1, 2, 3, 0, 900], &[&[0, 1, 2, 3, 4]], 900),
            (&[1, 2, 3, 900], &[&[0, 1, 2], &[0, 1, 3]], 900),
            (&[900], &[&[0]], 900),
        ];
        for (syncs, voters, expected) in cases {
            let answering = (0..).zip(syncs).filter(|(_, sync)| **sync > 0);
            let delays = Delays(
                answering
                    .map(|(node, sync)| (NodeId(node), delay(*sync, 0)))
                    .collect(),
            );
            let sets = Vec::from_iter(
                voters
                    .iter()
                    .map(|set| set.iter().copied().map(NodeId).collect()),
            );
            let found = delays.of_fastest_majority(&sets, Some(NodeId(0)));
            assert_eq!(found, delay(expected, 0), "{syncs:?} {voters:?}");
        }
    }

    #[test]
    fn limits_keep_their_order_with_any_setting() {
        for timeout_ms in [50, 200, 5_000, 60_000] {
            for measured in [delay(0, 0), delay(u32::MAX.into(), u32::MAX.into())] {
                let timeout = (ms(timeout_ms), ms(2 * timeout_ms));
                let it = Timing::new(ms(timeout_ms / 4), timeout).with_delay(measured);
                assert!(it.silence() > 3 * it.heartbeat_interval, "{it:?}");
                assert!(it.suspicion() < it.leader_lease(), "{it:?}");
                assert!(
                    it.quorum_answer() <= it.longest_election_timeout().1,
                    "{it:?}"
                );
                assert!(it.reply() < it.stall(), "{it:?}");
            }
        }
    }

    #[test]
    fn needed_election_timeout_ms_is_only_for_what_the_limits_cannot_follow() {
        let default = Timing::default();
        assert_eq!(
            default.needed_election_timeout_ms(delay(1_000, 1_000)),
            None
        );
        assert_eq!(
            default.needed_election_timeout_ms(delay(2_000, 1)),
            Some(3_000)
        );
        let raised = Timing::new(ms(750), (ms(3_000), ms(6_000)));
        assert_eq!(raised.needed_election_timeout_ms(delay(2_000, 1)), None);
    }
}
