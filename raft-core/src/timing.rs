//! Derives the time limits between nodes from the settings, and from how slow the disks and the network are now.
//!
//! Each limit is a time for fast machines, plus a few *delays*. A delay is one sync and one round trip, of the
//! fastest majority that could take over from the leader. So a slow cluster is patient, a slow member that no majority
//! needs delays nobody, and nobody has to tune it. Only a limit for the answer of one member follows that member too.
//!
//! Limits that follow neither are constants beside their code: those of a node's start, of sockets and unknown callers,
//! and the long ones for the silence of a peer that receives or hashes a whole state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::membership::majority_of;
use crate::types::NodeId;

/// An answer can wait for a running write, for the log's synced mark if the disk does one sync at a time, for its own
/// write, and for the network.
const DELAYS_PER_ANSWER: u32 = 4;
/// For a question that needs no disk and no new connection.
const ROUND_TRIPS_PER_ANSWER: u32 = 2;
const MISSED_HEARTBEATS: u32 = 3;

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
            known.into_iter().take(majority_of(voters.len()))
        });
        majorities
            .map(|(_, delay)| *delay)
            .fold(Delay::default(), Delay::or_slower)
    }
}

/// The time limits at one delay. [`Timing::derive`] has their values, in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    // What the limits follow.
    pub heartbeat_interval: Duration,
    pub election_timeout: (Duration, Duration),
    delay: Delay,
    /// A sync or a round trip counts up to this long. Otherwise a disk that hangs would look like a slow one.
    pub delay_cap: Duration,

    // Elections.
    /// The longest time between two decisions of liveness.
    pub decision_interval: Duration,
    /// After this long without a heartbeat, a follower probes whether the leader is gone.
    pub heartbeat_timeout: Duration,
    /// How long the leader's machine has to answer the probe.
    pub probe_timeout: Duration,
    /// For this long after a message from the leader, a follower rejects candidates.
    pub lease_on_follower: Duration,
    /// For this long after an answer of a quorum, the leader rejects candidates, proposes, and waits to confirm a read.
    pub lease_on_leader: Duration,
    /// The first candidate waits this long, so that the other followers notice, too, that the leader is gone.
    pub first_turn_wait: Duration,
    /// Each further candidate waits this much longer. Without turns, all would begin together and split the votes.
    pub turn_interval: Duration,
    /// openraft's timeouts cannot change while it runs, so they outlast `lease_on_leader` at any delay.
    pub openraft_election_timeout: (Duration, Duration),

    // Members that do not answer.
    /// A member that sends nothing for this long may be gone. A leader that no quorum answers for this long reports no
    /// leader.
    pub contact_timeout: Duration,
    /// A member that stays silent for this long after `contact_timeout` is lost.
    pub member_loss_grace: Duration,
    /// A node that has had no leader for this long reports the loss.
    pub leader_loss_grace: Duration,
    /// How long a member has to send its report.
    pub report_timeout: Duration,
    /// A member whose last report is older than this does not answer.
    pub report_lifetime: Duration,
    /// A change of the members, or a handover, goes on without those that it has not reached within this time.
    pub quick_question_timeout: Duration,
    /// A connection is replaced if a request is unanswered and the peer sends no reply for this long.
    pub dead_connection_timeout: Duration,

    // Connections, and rare requests.
    /// The limit for each of the three round trips that open a connection: TCP, TLS and the handshake. It does not follow
    /// the delay, because nothing is known of the network before the first connection.
    pub connect_step_timeout: Duration,
    /// The limit for the handshake on a spare connection. After this time, the next spare connection is tried.
    pub spare_timeout: Duration,
    /// A member that does not answer within this time has not confirmed its command version.
    pub version_timeout: Duration,
    /// How long the commit of a comparison entry may take.
    pub comparison_entry_timeout: Duration,
    /// How long a node waits for a change of its own membership.
    pub own_change_timeout: Duration,
    /// How long a node has to connect to the others, and to ask whether it was removed.
    pub removal_check_timeout: Duration,

    // The end of a leadership.
    /// A leader that no quorum answers for this long ends the tasks that run on the leader.
    pub leader_tasks_timeout: Duration,
    /// How long a transfer of the leadership may take.
    pub handover_timeout: Duration,
    /// Within this time, a healthy majority notices that its leader is gone, and elects another. So a leader that steps
    /// down sends nothing for this long.
    pub failover_timeout: Duration,
    /// If no other node has taken over, an unhealthy leader steps down again after this time.
    pub step_down_interval: Duration,

    // Replication and disks.
    /// The leader leaves this time between entries that are in flight together. More of them would fill the window of
    /// appends to a slow follower, and the next entry would wait for a whole further sync or round trip.
    pub entry_spacing: Duration,
    /// How long one commit or one confirmed read may take. After this long without a commit, the
    /// [`Stamper`](crate::Stamper) is rebased, so that time during which nothing could commit does not count.
    pub commit_timeout: Duration,
    /// A proposal that the leader had received before its connection was lost is applied within this time after a read.
    pub lost_proposal_grace: Duration,
    /// A write to the log that takes this long hangs.
    pub log_write_timeout: Duration,
    /// A write of a snapshot that takes this long hangs.
    pub snapshot_write_timeout: Duration,
    /// Without progress for this long, replication has stalled.
    pub replication_timeout: Duration,
}

/// The shortest time from one entry to the next that has only routine commands, and so their longest delay.
pub(crate) const ROUTINE_INTERVAL: Duration = Duration::from_millis(100);

impl Default for Timing {
    fn default() -> Self {
        Self::new(DEFAULT_HEARTBEAT_INTERVAL, DEFAULT_ELECTION_TIMEOUT)
    }
}

impl Timing {
    pub fn new(heartbeat_interval: Duration, election_timeout: (Duration, Duration)) -> Self {
        Self::derive(heartbeat_interval, election_timeout, Delay::default())
    }

    pub fn with_delay(&self, measured: Delay) -> Self {
        Self::derive(self.heartbeat_interval, self.election_timeout, measured)
    }

    fn derive(
        heartbeat_interval: Duration,
        election_timeout: (Duration, Duration),
        measured: Delay,
    ) -> Self {
        let (election_min, election_max) = election_timeout;
        let delay_cap = ms(1_250).max(election_min);
        let delay = Delay {
            sync: measured.sync.min(delay_cap),
            round_trip: measured.round_trip.min(delay_cap),
        };
        let delays = DELAYS_PER_ANSWER * delay.total();
        let longest_delays = DELAYS_PER_ANSWER * 2 * delay_cap;
        let round_trips = ROUND_TRIPS_PER_ANSWER * delay.round_trip;
        let missed_heartbeats = MISSED_HEARTBEATS * heartbeat_interval;
        let silence = ms(1_000).max(missed_heartbeats + heartbeat_interval);
        // Enough for the followers to notice a silent leader, and for a second election after split votes.
        let failover_timeout = 8 * (election_max + delay.total());
        // Longer than a dead connection lasts, and short enough that a new leader is elected before most clients give up.
        let log_write_timeout = ms(3_000).max(2 * election_max);
        Self {
            heartbeat_interval,
            election_timeout,
            delay,
            delay_cap,

            decision_interval: heartbeat_interval.min(DEFAULT_HEARTBEAT_INTERVAL),
            heartbeat_timeout: missed_heartbeats + delay.round_trip,
            probe_timeout: missed_heartbeats + round_trips,
            // Heartbeats wait for no disk.
            lease_on_follower: election_max + DELAYS_PER_ANSWER * delay.round_trip,
            // Followers of 0.3.0 and older answer a heartbeat only after their syncs.
            lease_on_leader: election_max + delays,
            first_turn_wait: ms(10),
            turn_interval: ms(60) + round_trips,
            openraft_election_timeout: (
                election_min + longest_delays,
                election_max + longest_delays,
            ),

            contact_timeout: silence + delays,
            member_loss_grace: ms(1_000),
            // Most elections end sooner, and then no client has to move to another node.
            leader_loss_grace: ms(400),
            // The first report of a distant member comes before its delay is known.
            report_timeout: 2 * delay_cap,
            report_lifetime: ms(1_000) + round_trips,
            quick_question_timeout: ms(500) + round_trips,
            dead_connection_timeout: ms(2_000) + delays,

            connect_step_timeout: ms(1_500).max(delay_cap),
            spare_timeout: ms(800) + round_trips,
            version_timeout: ms(1_000) + delays,
            comparison_entry_timeout: ms(2_000) + delays,
            own_change_timeout: ms(10_000) + delays,
            removal_check_timeout: ms(1_000) + 2 * round_trips,

            leader_tasks_timeout: silence.max(2 * election_max) + delays,
            handover_timeout: ms(3_000) + delays,
            failover_timeout,
            step_down_interval: 10 * failover_timeout,

            entry_spacing: delay.total() / 3,
            commit_timeout: ms(1_000) + delays,
            lost_proposal_grace: ROUTINE_INTERVAL + ms(100) + delays,
            log_write_timeout,
            // Snapshots are synced in much larger pieces than the log.
            snapshot_write_timeout: 3 * log_write_timeout,
            replication_timeout: log_write_timeout + delays,
        }
    }

    /// One sync and one round trip.
    pub fn delay(&self) -> Duration {
        self.delay.total()
    }

    /// The limit for work that needs other members and their disks, if `on_fast_machines` is enough on those.
    pub fn plus_delays(&self, on_fast_machines: Duration) -> Duration {
        on_fast_machines + DELAYS_PER_ANSWER * self.delay()
    }

    /// Like [`Self::plus_delays`], for a question that needs no disk and no new connection.
    pub fn plus_round_trips(&self, on_fast_machines: Duration) -> Duration {
        on_fast_machines + ROUND_TRIPS_PER_ANSWER * self.delay.round_trip
    }

    /// The election timeout that this delay needs. `None` if the delay is within `delay_cap`, up to which timeouts adapt.
    pub fn needed_election_timeout_ms(&self, usual: Delay) -> Option<u64> {
        let longest = usual.sync.max(usual.round_trip);
        let needed_ms = (longest.as_millis() as u64 * 3 / 2).next_multiple_of(100);
        (longest > self.delay_cap).then_some(needed_ms)
    }
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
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

    fn delay(sync_ms: u64, round_trip_ms: u64) -> Delay {
        let (sync, round_trip) = (ms(sync_ms), ms(round_trip_ms));
        Delay { sync, round_trip }
    }

    #[test]
    fn slow_disks_extend_only_the_limits_for_answers_that_wait_for_a_disk() {
        let (fast, sync) = (Timing::default(), 300);
        let slow = fast.with_delay(delay(sync, 0));
        assert_eq!(slow.contact_timeout, fast.contact_timeout + 4 * ms(sync));
        assert_eq!(
            slow.replication_timeout,
            fast.replication_timeout + 4 * ms(sync)
        );
        // Heartbeats wait for no disk.
        assert_eq!(slow.heartbeat_timeout, fast.heartbeat_timeout);
        assert_eq!(slow.lease_on_follower, fast.lease_on_follower);
        // A disk that hangs must not extend its own limit.
        assert_eq!(slow.log_write_timeout, fast.log_write_timeout);
    }

    #[test]
    fn slow_network_extends_the_limits_for_heartbeats_too() {
        let (fast, trip) = (Timing::default(), 1_000);
        let slow = fast.with_delay(delay(0, trip));
        // The next heartbeat is sent when the last one is answered.
        assert_eq!(slow.heartbeat_timeout, fast.heartbeat_timeout + ms(trip));
        assert_eq!(
            slow.lease_on_follower,
            fast.lease_on_follower + 4 * ms(trip)
        );
        assert_eq!(slow.contact_timeout, fast.contact_timeout + 4 * ms(trip));
        assert_eq!(
            slow.replication_timeout,
            fast.replication_timeout + 4 * ms(trip)
        );
        assert_eq!(slow.log_write_timeout, fast.log_write_timeout);
    }

    #[test]
    fn limits_follow_a_delay_only_up_to_the_cap() {
        let hanging = Timing::default().with_delay(delay(60_000, 60_000));
        let cap = 1_250;
        assert_eq!(hanging.delay, delay(cap, cap));
        assert_eq!(hanging, Timing::default().with_delay(delay(cap, cap)));
    }

    #[test]
    fn stall_lasts_three_seconds_as_health_documents() {
        assert_eq!(Timing::default().log_write_timeout, ms(3_000));
        assert_eq!(Timing::default().replication_timeout, ms(3_000));
    }

    #[test]
    fn fastest_majority_needs_neither_slow_members_nor_learners() {
        // The syncs of the members 0, 1, and so on, where 0 ms stands for no answer. Member 0 leads.
        type Numbers = &'static [u64];
        let cases: [(Numbers, &[Numbers], u64); 8] = [
            // Of three voters, both followers are needed to take over.
            (&[1, 2, 900], &[&[0, 1, 2]], 900),
            (&[900, 2, 3], &[&[0, 1, 2]], 3),
            // The leader counts if the others are too few.
            (&[900, 2, 0], &[&[0, 1, 2]], 900),
            (&[900], &[&[0]], 900),
            // The slow member is a learner.
            (&[1, 2, 3, 900], &[&[0, 1, 2]], 3),
            // Of five voters, the slowest is needed only while another is silent.
            (&[1, 2, 3, 4, 900], &[&[0, 1, 2, 3, 4]], 4),
            (&[1, 2, 3, 0, 900], &[&[0, 1, 2, 3, 4]], 900),
            // During a change, the new voters need a majority too.
            (&[1, 2, 3, 900], &[&[0, 1, 2], &[0, 1, 3]], 900),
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
                assert!(it.contact_timeout > 3 * it.heartbeat_interval, "{it:?}");
                assert!(it.heartbeat_timeout < it.lease_on_follower, "{it:?}");
                assert!(
                    it.lease_on_leader <= it.openraft_election_timeout.1,
                    "{it:?}"
                );
                assert!(
                    it.dead_connection_timeout < it.replication_timeout,
                    "{it:?}"
                );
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
            Some(3_000),
            "the sync, and half of it as a margin"
        );
        let raised = Timing::new(ms(750), (ms(3_000), ms(6_000)));
        assert_eq!(raised.needed_election_timeout_ms(delay(2_000, 1)), None);
    }
}
