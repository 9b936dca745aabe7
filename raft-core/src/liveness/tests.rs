//! The rules as tables. All times are milliseconds since the start.
//!
//! A row has a story, and the first two times at which the node acts.

use std::time::Duration;

use tokio::time::Instant;

use super::rules::{Action, Decision, Facts, Follower, Leader, Quorum, Role, Rules};
use crate::status::Sickness;
use crate::timing::{Delay, Timing};
use crate::types::NodeId;

// The limits of `Timing::default()`, on fast machines.
const HEARTBEAT_INTERVAL: u64 = 50;
const HEARTBEAT_TIMEOUT: u64 = 3 * HEARTBEAT_INTERVAL;
const ELECTION_MIN: u64 = 200;
const ELECTION_MAX: u64 = 400;
const LEASE: u64 = ELECTION_MAX;
const FIRST_TURN_WAIT: u64 = 10;
const TURN_INTERVAL: u64 = 60;
const CONTACT_TIMEOUT: u64 = 1_000;
const LEADER_TASKS_TIMEOUT: u64 = 1_000;
const MEMBER_LOSS_GRACE: u64 = 1_000;
const LEADER_LOSS_GRACE: u64 = 400;
const HANDOVER_TIMEOUT: u64 = 3_000;
const STEP_DOWN_DURATION: u64 = 8 * ELECTION_MAX;
const STEP_DOWN_INTERVAL: u64 = 10 * STEP_DOWN_DURATION;

/// The random election timeout that the follower has drawn.
const PATIENCE: u64 = 300;
/// A sync of [`SlowDisks`].
const SYNC: u64 = 700;
/// A round trip in a [`SlowNetwork`].
const TRIP: u64 = 500;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Clone, Copy, Debug)]
enum Event {
    SlowDisks,
    SlowNetwork,
    CannotServe,
    // On a follower.
    LeaderSends,
    LeaderCloses,
    LeaderIsGone,
    LeaderHandsOver,
    GrantsPreVote,
    Votes,
    Turn(Option<u32>),
    IsOnlyVoter,
    IsDistant,
    IsOutranked,
    NeedsDistantVoter,
    // On a leader.
    QuorumAnswers(bool),
    Applies,
    DiskHangs,
    IsStuck,
    MemberFallsSilent,
    HearsOnly(usize),
}
use Event::*;

/// What happens, and when.
type Story = &'static [(u64, Event)];

fn follower() -> Role {
    Role::Follower(Follower {
        turn: Some(0),
        is_only_voter: false,
        is_distant: false,
        is_outranked: false,
        needs_distant_voter: false,
        open_election: None,
        patience: ms(PATIENCE),
    })
}

/// A leader of five voters that was just elected.
fn leader() -> Role {
    let (term, answered_at) = (1, None);
    Role::Leader(Leader {
        quorum: Quorum { term, answered_at },
        is_ready: false,
        silent_members: [].into(),
        hears_majority: true,
        hears_another_voter: true,
        step_down_reason: None,
    })
}

/// Decides once in each millisecond. Returns the first two times at which `is_wanted` becomes true.
fn play(role: Role, story: Story, is_wanted: impl Fn(&Decision) -> bool) -> Vec<u64> {
    let (now, timing) = (Instant::now(), Timing::default());
    let (mut rules, mut is_answered) = (Rules::new(now), false);
    let mut facts = Facts {
        now,
        timing,
        can_serve: true,
        role,
    };
    let (mut times, mut was_wanted) = (Vec::new(), false);
    for time in 0..40_000 {
        let now = facts.now;
        for (_, event) in story.iter().filter(|(at, _)| *at == time) {
            let delay = |sync, round_trip| {
                timing.with_delay(Delay {
                    sync: ms(sync),
                    round_trip: ms(round_trip),
                })
            };
            match (*event, &mut facts.role) {
                (SlowDisks, _) => facts.timing = delay(SYNC, 0),
                (SlowNetwork, _) => facts.timing = delay(0, TRIP),
                (CannotServe, _) => facts.can_serve = false,
                (LeaderSends, _) => rules.record_leaders_message(now),
                (LeaderCloses, _) => rules.record_closed_connection(),
                (LeaderIsGone, _) => rules.record_leader_gone(now),
                (LeaderHandsOver, _) => rules.record_handover(now, facts.timing),
                (GrantsPreVote, _) => rules.record_pre_vote(now),
                (Votes, Role::Follower(it)) => it.open_election = Some(2),
                (Turn(turn), Role::Follower(it)) => it.turn = turn,
                (IsOnlyVoter, Role::Follower(it)) => it.is_only_voter = true,
                (IsDistant, Role::Follower(it)) => it.is_distant = true,
                (IsOutranked, Role::Follower(it)) => it.is_outranked = true,
                (NeedsDistantVoter, Role::Follower(it)) => it.needs_distant_voter = true,
                (QuorumAnswers(answers), _) => is_answered = answers,
                (Applies, Role::Leader(it)) => it.is_ready = true,
                (DiskHangs, Role::Leader(it)) => it.step_down_reason = Some(Sickness::DiskHangs),
                (IsStuck, Role::Leader(it)) => it.step_down_reason = Some(Sickness::Stuck),
                (MemberFallsSilent, Role::Leader(it)) => it.silent_members = [NodeId(2)].into(),
                (HearsOnly(others), Role::Leader(it)) => {
                    (it.hears_majority, it.hears_another_voter) = (others > 1, others > 0)
                }
                (event, role) => panic!("{event:?} cannot happen to {role:?}"),
            }
        }
        if is_answered && let Role::Leader(leader) = &mut facts.role {
            leader.quorum.answered_at = Some(now);
        }
        let decision = rules.decide(&facts);
        assert!(decision.next_at > now, "the task would spin");
        if !std::mem::replace(&mut was_wanted, is_wanted(&decision)) && was_wanted {
            times.push(time);
        }
        if times.len() == 2 {
            break;
        }
        facts.now += ms(1);
    }
    times
}

#[track_caller]
fn assert_times(role: fn() -> Role, is_wanted: fn(&Decision) -> bool, table: &[(Story, &[u64])]) {
    for (story, expected) in table {
        assert_eq!(play(role(), story, is_wanted), *expected, "{story:?}");
    }
}

/// At `first`, and again after `interval`.
fn repeated(first: u64, interval: u64) -> [u64; 2] {
    [first, first + interval]
}

fn runs_for_election(decision: &Decision) -> bool {
    decision.actions.contains(&Action::RunForElection)
}

#[test]
#[rustfmt::skip]
fn voter_that_has_just_started_waits_for_a_leader() {
    assert_times(follower, runs_for_election, &[
        (&[], &repeated(PATIENCE, PATIENCE)),
        // The only voter has nobody to wait for, and a learner never runs.
        (&[(0, IsOnlyVoter)], &repeated(0, PATIENCE)),
        (&[(0, Turn(None))], &[]),
    ]);
}

#[test]
#[rustfmt::skip]
fn voter_runs_for_election_after_the_lease_of_a_silent_leader() {
    let wait = LEASE + ELECTION_MIN + FIRST_TURN_WAIT;
    assert_times(follower, runs_for_election, &[
        (&[(0, LeaderSends)], &repeated(wait, PATIENCE)),
        // Each message renews the lease.
        (&[(0, LeaderSends), (500, LeaderSends)], &repeated(500 + wait, PATIENCE)),
        // A distant voter leaves a near candidate time for a second attempt.
        (&[(0, LeaderSends), (0, IsDistant)], &repeated(wait + LEASE, PATIENCE)),
        // Neither heartbeats nor pre-votes wait for a disk.
        (&[(0, LeaderSends), (0, SlowDisks)], &repeated(wait, PATIENCE)),
        // The lease gets four round trips more. The first voter's turn gets two, as does each request for pre-votes.
        (&[(0, LeaderSends), (0, SlowNetwork), (0, Turn(Some(1)))],
            &repeated((wait + 4 * TRIP) + (TURN_INTERVAL + 2 * TRIP), PATIENCE + 2 * TRIP)),
    ]);
}

#[test]
#[rustfmt::skip]
fn voter_waits_only_for_its_turn_if_the_leader_is_gone() {
    let first_turn = 20 + FIRST_TURN_WAIT;
    assert_times(follower, runs_for_election, &[
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, SlowDisks)], &repeated(first_turn, PATIENCE)),
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Turn(Some(1)))], &repeated(first_turn + TURN_INTERVAL, PATIENCE)),
        // The first voter needs longer to ask the others.
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Turn(Some(1))), (0, SlowNetwork)],
            &repeated(first_turn + TURN_INTERVAL + 2 * TRIP, PATIENCE + 2 * TRIP)),
        // A distant voter needs longer to find out that the leader is gone.
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, NeedsDistantVoter), (0, SlowNetwork)],
            &repeated(first_turn + 2 * TRIP, PATIENCE + 2 * TRIP)),
    ]);
}

#[test]
#[rustfmt::skip]
fn voter_with_a_backlog_runs_for_election_late_but_does_run() {
    assert_times(follower, runs_for_election, &[
        (&[(0, IsOutranked)], &repeated(PATIENCE + ELECTION_MAX, PATIENCE)),
        (&[(0, IsOutranked), (0, LeaderSends), (20, LeaderIsGone)], &repeated(20 + FIRST_TURN_WAIT + ELECTION_MAX, PATIENCE)),
    ]);
}

#[test]
fn objection_to_a_candidate_ends_and_begins_anew_with_each_leader() {
    let (start, timing) = (Instant::now(), Timing::default());
    let mut rules = Rules::new(start);
    for first in [start + ms(5_000), start + ms(9_000)] {
        let objects = |after| rules.objects(first + ms(after), timing);
        let times = [0, 2 * ELECTION_MAX - 1, 2 * ELECTION_MAX];
        assert_eq!(times.map(objects), [true, true, false]);
        rules.record_leaders_message(first + ms(1_000));
    }
}

#[test]
#[rustfmt::skip]
fn voter_leaves_another_candidate_time_for_its_syncs() {
    let election = PATIENCE + 4 * SYNC;
    assert_times(follower, runs_for_election, &[
        // After the pre-votes, the candidate stores its own vote, perhaps behind a running write.
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Turn(Some(1))), (0, SlowDisks), (30, GrantsPreVote)],
            &repeated(30 + 2 * SYNC, PATIENCE)),
        // A successor has as long as a leader's own lease, even if a last heartbeat arrives late.
        (&[(0, SlowDisks), (0, LeaderHandsOver), (50, LeaderSends)], &repeated(LEASE + 4 * SYNC, PATIENCE)),
        // If an election has no winner, the voters try again, two syncs apart.
        (&[(0, SlowDisks), (100, Votes)], &repeated(100 + election, PATIENCE)),
        (&[(0, SlowDisks), (100, Votes), (0, Turn(Some(1)))], &repeated(100 + election + 2 * SYNC, PATIENCE)),
    ]);
}

#[test]
#[rustfmt::skip]
fn follower_probes_once_for_each_silence_and_closed_connection() {
    assert_times(follower, |it| it.actions.contains(&Action::ProbeLeader), &[
        (&[(0, LeaderSends)], &[HEARTBEAT_TIMEOUT]),
        (&[(0, LeaderSends), (1_000, LeaderSends)], &[HEARTBEAT_TIMEOUT, 1_000 + HEARTBEAT_TIMEOUT]),
        (&[(0, LeaderSends), (0, SlowNetwork)], &[HEARTBEAT_TIMEOUT + TRIP]),
        (&[(0, LeaderSends), (10, LeaderCloses)], &[10, HEARTBEAT_TIMEOUT]),
        // The first probe has settled it.
        (&[(0, LeaderSends), (10, LeaderCloses), (20, LeaderIsGone)], &[10]),
        // A learner would not run for election anyway.
        (&[(0, LeaderSends), (0, Turn(None))], &[]),
    ]);
}

#[test]
#[rustfmt::skip]
fn leader_steps_down_if_it_is_unhealthy_or_holds_a_minority() {
    let past_timeout = LEADER_TASKS_TIMEOUT + 1;
    assert_times(leader, |it| it.actions.iter().any(|it| matches!(it, Action::StepDown { .. })), &[
        (&[(0, QuorumAnswers(true))], &[]),
        (&[(0, QuorumAnswers(true)), (100, DiskHangs)], &repeated(100, STEP_DOWN_INTERVAL)),
        // It first tries a transfer.
        (&[(0, QuorumAnswers(true)), (100, IsStuck)], &repeated(100 + HANDOVER_TIMEOUT, STEP_DOWN_INTERVAL)),
        // The last answer comes at 100. Without a quorum, the leader is silent for half of the time.
        (&[(0, QuorumAnswers(true)), (101, QuorumAnswers(false)), (101, HearsOnly(1))],
            &repeated(100 + past_timeout, 2 * STEP_DOWN_DURATION)),
        // If no quorum has ever answered, the time counts from the election.
        (&[(0, HearsOnly(1))], &repeated(past_timeout, 2 * STEP_DOWN_DURATION)),
        // A leader that is alone keeps nobody from voting.
        (&[(0, HearsOnly(0))], &[]),
    ]);
}

#[test]
#[rustfmt::skip]
fn leader_sends_heartbeats_and_runs_its_tasks_while_it_has_a_quorum() {
    const IN_TIME: u64 = LEADER_TASKS_TIMEOUT - 100;
    const TOO_LATE: u64 = LEADER_TASKS_TIMEOUT + 100;
    assert_times(leader, |it| it.actions.contains(&Action::SendHeartbeats), &[(&[], &repeated(0, HEARTBEAT_INTERVAL))]);
    assert_times(leader, |it| it.leading_term == Some(1), &[
        // It has not applied the entries of earlier leaders.
        (&[(0, QuorumAnswers(true))], &[]),
        // The tasks go on through a short gap. After a long one, they begin again.
        (&[(0, QuorumAnswers(true)), (5, Applies), (10, QuorumAnswers(false)), (IN_TIME, QuorumAnswers(true))], &[5]),
        (&[(0, QuorumAnswers(true)), (5, Applies), (10, QuorumAnswers(false)), (TOO_LATE, QuorumAnswers(true))], &[5, TOO_LATE]),
    ]);
}

#[test]
#[rustfmt::skip]
fn only_a_leader_with_a_majority_calls_a_member_lost() {
    assert_times(leader, |it| it.lost_members.contains(&NodeId(2)), &[
        (&[(100, MemberFallsSilent)], &[100 + MEMBER_LOSS_GRACE]),
        // The leader may be cut off itself, so the time begins again when its majority is back.
        (&[(100, MemberFallsSilent), (900, HearsOnly(1))], &[]),
        (&[(100, MemberFallsSilent), (900, HearsOnly(1)), (2_000, HearsOnly(2))], &[2_000 + MEMBER_LOSS_GRACE]),
    ]);
}

#[test]
#[rustfmt::skip]
fn node_reports_each_loss_of_its_leader_once() {
    const WAIT: u64 = CONTACT_TIMEOUT + LEADER_LOSS_GRACE;
    const IN_TIME: u64 = WAIT - 100;
    const TOO_LATE: u64 = WAIT + 100;
    let reports: fn(&Decision) -> bool = |it| it.actions.contains(&Action::ReportLeaderLost);
    assert_times(follower, reports, &[
        (&[(0, LeaderSends)], &[WAIT]),
        (&[(0, LeaderSends), (IN_TIME, LeaderSends)], &[IN_TIME + WAIT]),
        (&[(0, LeaderSends), (TOO_LATE, LeaderSends)], &[WAIT, TOO_LATE + WAIT]),
    ]);
    assert_times(leader, reports, &[
        (&[(0, QuorumAnswers(true))], &[]),
        // A node knows at once that it cannot serve.
        (&[(0, QuorumAnswers(true)), (100, CannotServe)], &[100 + LEADER_LOSS_GRACE]),
        // A leader keeps its quorum up to and including the timeout.
        (&[], &[WAIT + 1]),
    ]);
}
