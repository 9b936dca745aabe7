//! The rules as tables. All times are milliseconds since the start.

use std::time::Duration;

use tokio::time::Instant;

use super::rules::{Action, Decision, Facts, Follower, Leader, Quorum, Role, Rules};
use crate::status::Sickness;
use crate::timing::{Delay, Timing};
use crate::types::NodeId;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Sync(u64),
    RoundTrip(u64),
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
    // On a leader.
    QuorumAnswers(bool),
    Applies,
    DiskHangs,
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
        open_election: None,
        patience: ms(300),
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
        curable_sickness: None,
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
                (Sync(sync), _) => facts.timing = delay(sync, 0),
                (RoundTrip(round_trip), _) => facts.timing = delay(0, round_trip),
                (CannotServe, _) => facts.can_serve = false,
                (LeaderSends, _) => rules.record_leaders_message(now),
                (LeaderCloses, _) => rules.record_closed_connection(),
                (LeaderIsGone, _) => rules.record_leader_gone(now),
                (LeaderHandsOver, _) => rules.record_handover(now, facts.timing),
                (GrantsPreVote, _) => rules.record_pre_vote(now),
                (Votes, Role::Follower(it)) => it.open_election = Some(2),
                (Turn(turn), Role::Follower(it)) => it.turn = turn,
                (IsOnlyVoter, Role::Follower(it)) => it.is_only_voter = true,
                (QuorumAnswers(answers), _) => is_answered = answers,
                (Applies, Role::Leader(it)) => it.is_ready = true,
                (DiskHangs, Role::Leader(it)) => it.curable_sickness = Some(Sickness::DiskHangs),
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

#[test]
#[rustfmt::skip]
fn voter_runs_for_election_after_the_lease_or_the_probe() {
    assert_times(follower, |it| it.actions.contains(&Action::RunForElection), &[
        (&[], &[300, 600]),
        (&[(0, IsOnlyVoter)], &[0, 300]),
        (&[(0, Turn(None))], &[]),
        (&[(0, LeaderSends)], &[610, 910]),
        (&[(0, LeaderSends), (500, LeaderSends)], &[1_110, 1_410]),
        (&[(0, LeaderSends), (0, Sync(300))], &[610, 910]),
        (&[(0, LeaderSends), (0, RoundTrip(500)), (0, Turn(Some(1)))], &[3_670, 4_970]),
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Sync(1_000))], &[30, 330]),
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Turn(Some(1)))], &[90, 390]),
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Turn(Some(1))), (0, RoundTrip(500))], &[1_090, 2_390]),
        (&[(0, LeaderSends), (20, LeaderIsGone), (0, Turn(Some(1))), (0, Sync(300)), (30, GrantsPreVote)], &[630, 930]),
        (&[(0, Sync(1_000)), (0, LeaderHandsOver), (50, LeaderSends)], &[4_400, 4_700]),
        (&[(0, Sync(300)), (100, Votes)], &[1_600, 1_900]),
        (&[(0, Sync(300)), (100, Votes), (0, Turn(Some(1)))], &[2_200, 2_500]),
    ]);
}

#[test]
#[rustfmt::skip]
fn follower_probes_once_for_each_silence_and_closed_connection() {
    assert_times(follower, |it| it.actions.contains(&Action::ProbeLeader), &[
        (&[(0, LeaderSends)], &[150]),
        (&[(0, LeaderSends), (1_000, LeaderSends)], &[150, 1_150]),
        (&[(0, LeaderSends), (0, RoundTrip(500))], &[650]),
        (&[(0, LeaderSends), (10, LeaderCloses)], &[10, 150]),
        (&[(0, LeaderSends), (10, LeaderCloses), (20, LeaderIsGone)], &[10]),
        (&[(0, LeaderSends), (0, Turn(None))], &[]),
    ]);
}

#[test]
#[rustfmt::skip]
fn leader_steps_down_if_it_is_unhealthy_or_holds_a_minority() {
    assert_times(leader, |it| it.actions.iter().any(|it| matches!(it, Action::StepDown { .. })), &[
        (&[(0, QuorumAnswers(true))], &[]),
        (&[(0, QuorumAnswers(true)), (100, DiskHangs)], &[100, 32_100]),
        (&[(0, QuorumAnswers(true)), (101, QuorumAnswers(false)), (101, HearsOnly(1))], &[1_101, 7_501]),
        (&[(0, HearsOnly(1))], &[1_001, 7_401]),
        (&[(0, HearsOnly(0))], &[]),
    ]);
}

#[test]
#[rustfmt::skip]
fn leader_sends_heartbeats_and_runs_its_tasks_while_it_has_a_quorum() {
    assert_times(leader, |it| it.actions.contains(&Action::SendHeartbeats), &[(&[], &[0, 50])]);
    assert_times(leader, |it| it.leading_term == Some(1), &[
        (&[(0, QuorumAnswers(true))], &[]),
        (&[(0, QuorumAnswers(true)), (5, Applies), (10, QuorumAnswers(false)), (900, QuorumAnswers(true))], &[5]),
        (&[(0, QuorumAnswers(true)), (5, Applies), (10, QuorumAnswers(false)), (1_100, QuorumAnswers(true))], &[5, 1_100]),
    ]);
}

#[test]
#[rustfmt::skip]
fn only_a_leader_with_a_majority_calls_a_member_lost() {
    assert_times(leader, |it| it.lost_members.contains(&NodeId(2)), &[
        (&[(100, MemberFallsSilent)], &[1_100]),
        (&[(100, MemberFallsSilent), (900, HearsOnly(1))], &[]),
        (&[(100, MemberFallsSilent), (900, HearsOnly(1)), (2_000, HearsOnly(2))], &[3_000]),
    ]);
}

#[test]
#[rustfmt::skip]
fn node_reports_each_loss_of_its_leader_once() {
    let reports: fn(&Decision) -> bool = |it| it.actions.contains(&Action::ReportLeaderLost);
    assert_times(follower, reports, &[
        (&[(0, LeaderSends)], &[1_400]),
        (&[(0, LeaderSends), (1_300, LeaderSends)], &[2_700]),
        (&[(0, LeaderSends), (2_000, LeaderSends)], &[1_400, 3_400]),
    ]);
    assert_times(leader, reports, &[
        (&[(0, QuorumAnswers(true))], &[]),
        (&[(0, QuorumAnswers(true)), (100, CannotServe)], &[500]),
        (&[], &[1_401]),
    ]);
}
