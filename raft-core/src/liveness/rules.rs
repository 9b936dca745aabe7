//! The rules of liveness. [`Rules::decide`] turns the time and the facts into actions, and does no I/O.
//!
//! | a node | when |
//! |---|---|
//! | sends heartbeats | it leads, after each heartbeat interval |
//! | probes its leader | the leader has missed three heartbeats, or has closed a connection |
//! | runs for election | its leader's lease has ended, or the probe has found the leader gone. Voters take turns by their [rank](crate::status::ranking), and wait for a running election or handover |
//! | rejects a candidate | its leader's lease runs. Also for a while, if the candidate has a backlog and a much better voter can win |
//! | steps down | it leads, and is unhealthy while the others can take over, or only a minority answers it |
//! | calls a member lost | it leads a majority, and the member has been silent for a while |
//! | reports its leader lost | it has had no leader for longer than most elections take |
//! | is unavailable | it has had no leader, or could not serve, for longer than a failover |
//!
//! These rules only affect availability: openraft decides every vote by term and log, and no read relies on a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::status::Sickness;
use crate::timing::Timing;
use crate::types::NodeId;

#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub now: Instant,
    pub timing: Timing,
    /// See [`Health::can_serve`](crate::Health::can_serve).
    pub can_serve: bool,
    pub role: Role,
}

#[derive(Clone, Debug)]
pub(crate) enum Role {
    Leader(Leader),
    /// Also a candidate, or a learner.
    Follower(Follower),
}

#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub quorum: Quorum,
    /// Whether it has applied all that earlier leaders have committed, and is still a member.
    pub is_ready: bool,
    pub silent_members: BTreeSet<NodeId>,
    pub hears_majority: bool,
    pub hears_another_voter: bool,
    /// Its sickness, if the others can take over and would do better.
    pub step_down_reason: Option<Sickness>,
}

/// What a leader knows of the answers of a quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quorum {
    pub term: u64,
    /// When the leader sent the last message that a quorum has answered. `None` before the first answer of its term.
    pub answered_at: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(crate) struct Follower {
    /// Its place among the voters that do not lead. `None` if it has no vote.
    pub turn: Option<u32>,
    pub is_only_voter: bool,
    /// Whether another follower is much nearer to a majority.
    pub is_distant: bool,
    /// Whether it has a backlog, and another voter would be a much better leader.
    pub is_outranked: bool,
    /// Whether a near candidate needs the vote of a distant follower.
    pub needs_distant_voter: bool,
    /// Its term, if it knows no winner of that term's election.
    pub open_election: Option<u64>,
    /// A random election timeout, which changes after each of its elections.
    pub patience: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    SendHeartbeats,
    ProbeLeader,
    RunForElection,
    /// Send nothing in `term` for a while, so that the others elect a leader. A transfer would need openraft's main
    /// loop, a commit, and a successor that has the whole log. Such a leader may have none of them.
    StepDown {
        term: u64,
        silence: Duration,
        sickness: Option<Sickness>,
    },
    ReportLeaderLost,
}

#[derive(Debug)]
pub(crate) struct Decision {
    pub actions: Vec<Action>,
    /// The term in which the tasks of a leader may run.
    pub leading_term: Option<u64>,
    pub lost_members: BTreeSet<NodeId>,
    pub is_unavailable: bool,
    /// When to decide again, at the latest.
    pub next_at: Instant,
}

impl Decision {
    /// Whether `time` has come. If not, the next decision is due by then.
    fn is_due(&mut self, time: Instant, now: Instant) -> bool {
        if time > now {
            self.next_at = self.next_at.min(time);
        }
        time <= now
    }
}

/// What has happened since a leader last sent something.
#[derive(Clone, Copy, Debug)]
struct Contact {
    /// When that was, or when this node started.
    at: Instant,
    has_heard: bool,
    has_closed: bool,
    has_probed_silence: bool,
    /// When a probe found that the leader is gone.
    gone_at: Option<Instant>,
    /// When this node first supported another candidate.
    yielded_at: Option<Instant>,
    /// When this node first rejected a candidate in favour of a better one.
    objected_at: Option<Instant>,
    /// When this node last ran for election.
    ran_at: Option<Instant>,
}

impl Contact {
    fn new(at: Instant, has_heard: bool) -> Self {
        Self {
            at,
            has_heard,
            has_closed: false,
            has_probed_silence: false,
            gone_at: None,
            yielded_at: None,
            objected_at: None,
            ran_at: None,
        }
    }

    /// When the leader's lease ends. `None` if this node has no leader.
    fn lease_end(&self, timing: Timing) -> Option<Instant> {
        (self.has_heard && self.gone_at.is_none()).then(|| self.at + timing.lease_on_follower)
    }
}

/// What the rules remember.
#[derive(Debug)]
pub(crate) struct Rules {
    contact: Contact,
    /// The term of the open election, and since when this node knows of it.
    election: Option<(u64, Instant)>,
    /// Until when the successor of a leader that hands over has the election to itself.
    handover_ends_at: Option<Instant>,
    /// The last term in which this node was elected, and when.
    elected: Option<(u64, Instant)>,
    /// The last term in which this node stepped down, and when.
    stepped_down: Option<(u64, Instant)>,
    /// Since when this leader has been too slow to apply its entries.
    stuck_since: Option<Instant>,
    heartbeat_at: Instant,
    silent_since: BTreeMap<NodeId, Instant>,
    without_leader_since: Option<Instant>,
    has_reported_loss: bool,
}

impl Rules {
    pub fn new(now: Instant) -> Self {
        Self {
            contact: Contact::new(now, false),
            election: None,
            handover_ends_at: None,
            elected: None,
            stepped_down: None,
            stuck_since: None,
            heartbeat_at: now,
            silent_since: BTreeMap::new(),
            without_leader_since: None,
            has_reported_loss: false,
        }
    }

    pub fn decide(&mut self, facts: &Facts) -> Decision {
        let mut decision = Decision {
            actions: Vec::new(),
            leading_term: None,
            lost_members: BTreeSet::new(),
            is_unavailable: false,
            next_at: facts.now + facts.timing.decision_interval,
        };
        let quorum = match &facts.role {
            Role::Leader(leader) => {
                self.lead(facts, leader, &mut decision);
                Some(leader.quorum)
            }
            Role::Follower(follower) => {
                self.silent_since.clear();
                self.stuck_since = None;
                self.follow(facts, follower, &mut decision);
                None
            }
        };
        if facts.can_serve && self.has_leader(facts.now, facts.timing, quorum) {
            (self.without_leader_since, self.has_reported_loss) = (None, false);
        } else {
            let since = *self.without_leader_since.get_or_insert(facts.now);
            decision.is_unavailable = facts.now - since >= facts.timing.failover_timeout;
            if !self.has_reported_loss && facts.now - since >= facts.timing.leader_loss_grace {
                self.has_reported_loss = true;
                decision.actions.push(Action::ReportLeaderLost);
            }
        }
        decision
    }

    fn follow(&mut self, facts: &Facts, follower: &Follower, decision: &mut Decision) {
        let (now, contact) = (facts.now, &mut self.contact);
        // A leader that sends nothing may only be busy. The probe finds out whether it is worth waiting for.
        let is_suspected = follower.turn.is_some()
            && !contact.has_probed_silence
            && decision.is_due(contact.at + facts.timing.heartbeat_timeout, now);
        contact.has_probed_silence |= is_suspected;
        if (std::mem::take(&mut contact.has_closed) || is_suspected) && contact.gone_at.is_none() {
            decision.actions.push(Action::ProbeLeader);
        }
        if follower.open_election != self.election.map(|(term, _)| term) {
            self.election = follower.open_election.map(|term| (term, now));
        }
        if let Some(turn) = follower.turn
            && decision.is_due(self.election_at(facts.timing, follower, turn), now)
        {
            self.contact.ran_at = Some(now);
            decision.actions.push(Action::RunForElection);
        }
    }

    /// When this voter next runs for election.
    fn election_at(&self, timing: Timing, follower: &Follower, turn: u32) -> Instant {
        let (contact, patience) = (&self.contact, follower.patience);
        let wait_for_turn = timing.first_turn_wait + turn * timing.turn_interval;
        let first = match (contact.gone_at, contact.lease_end(timing)) {
            _ if follower.is_only_voter => contact.at,
            // A distant voter rejects candidates until its own probe has returned. A near candidate would lose its turn.
            (Some(gone_at), _) if follower.needs_distant_voter => {
                gone_at + timing.plus_round_trips(wait_for_turn)
            }
            (Some(gone_at), _) => gone_at + wait_for_turn,
            // Each voter derives its lease from its own measurements, so with jitter they differ by more than a turn.
            (None, Some(end)) if follower.is_distant => {
                end + timing.election_timeout.0
                    + wait_for_turn
                    + timing.plus_round_trips(timing.election_timeout.1)
            }
            (None, Some(end)) => end + timing.election_timeout.0 + wait_for_turn,
            // It has just started.
            (None, None) => contact.at + patience,
        };
        let not_before = [
            // The better voter gets a second attempt, even if the others cannot tell the two apart.
            (follower.is_outranked)
                .then(|| first + timing.plus_round_trips(timing.election_timeout.1)),
            self.handover_ends_at,
            // Its last request for pre-votes may still succeed.
            contact
                .ran_at
                .map(|at| at + timing.plus_round_trips(patience)),
            // The other candidate asks for the vote only after its own sync. Yielding again could keep everybody waiting
            // for a candidate that cannot win.
            contact.yielded_at.map(|at| at + 2 * timing.delay()),
            // After split votes, the candidates try again in turns. On slow machines, chance alone is too little.
            self.election
                .map(|(_, at)| at + timing.plus_delays(patience) + 2 * turn * timing.delay()),
        ];
        not_before.into_iter().flatten().fold(first, Instant::max)
    }

    fn lead(&mut self, facts: &Facts, leader: &Leader, decision: &mut Decision) {
        let (now, timing, term) = (facts.now, facts.timing, leader.quorum.term);
        if self.elected.is_none_or(|(of, _)| of != term) {
            self.elected = Some((term, now));
        }
        if decision.is_due(self.heartbeat_at, now) {
            self.heartbeat_at = now + timing.heartbeat_interval;
            decision.actions.push(Action::SendHeartbeats);
        }
        let unanswered = self.unanswered_for(now, leader.quorum);
        let has_quorum = unanswered <= timing.leader_tasks_timeout;
        decision.leading_term = (leader.is_ready && has_quorum).then_some(term);

        // A leader that is only slow to apply can transfer its leadership, which interrupts the writes for less time.
        let is_stuck = leader.step_down_reason == Some(Sickness::Stuck);
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        let may_transfer = (self.stuck_since).is_some_and(|at| now - at < timing.handover_timeout);
        let may_step_down = |pause: Duration| {
            self.stepped_down
                .is_none_or(|(of, at)| of != term || now - at >= pause)
        };
        let sickness = leader
            .step_down_reason
            .filter(|_| unanswered <= timing.contact_timeout && !may_transfer);
        let gives_up = sickness.is_some() && may_step_down(timing.step_down_interval);
        // The voters that still hear this leader reject candidates, and the others may need their votes. It is silent
        // for half of the time, in case its quorum comes back.
        let frees_minority =
            !has_quorum && leader.hears_another_voter && may_step_down(2 * timing.failover_timeout);
        if gives_up || frees_minority {
            self.stepped_down = Some((term, now));
            decision.actions.push(Action::StepDown {
                term,
                silence: timing.failover_timeout,
                sickness,
            });
        }

        // A leader that hears no majority may be cut off itself.
        let silent = leader
            .silent_members
            .iter()
            .filter(|_| leader.hears_majority);
        let since = |member| self.silent_since.get(member).copied().unwrap_or(now);
        self.silent_since = silent.map(|member| (*member, since(member))).collect();
        let silent = self.silent_since.iter();
        let lost = silent.filter(|(_, since)| now - **since >= timing.member_loss_grace);
        decision.lost_members = lost.map(|(member, _)| *member).collect();
    }

    /// For how long no quorum has answered this leader.
    pub fn unanswered_for(&self, now: Instant, quorum: Quorum) -> Duration {
        let elected = self.elected.filter(|(term, _)| *term == quorum.term);
        let since = quorum.answered_at.or(elected.map(|(_, at)| at));
        since.map_or(Duration::ZERO, |since| now - since)
    }

    /// Whether this node leads with a quorum, or hears its leader, or has just started. `quorum` is set if it leads.
    pub fn has_leader(&self, now: Instant, timing: Timing, quorum: Option<Quorum>) -> bool {
        match quorum {
            Some(quorum) => self.unanswered_for(now, quorum) <= timing.contact_timeout,
            None => now - self.contact.at < timing.contact_timeout,
        }
    }

    /// Whether this node rejects candidates, because its leader's lease or its own still runs.
    pub fn is_in_lease(&self, now: Instant, timing: Timing, quorum: Option<Quorum>) -> bool {
        let end = match quorum {
            Some(quorum) => quorum.answered_at.map(|at| at + timing.lease_on_leader),
            None => self.contact.lease_end(timing),
        };
        end.is_some_and(|end| now < end)
    }

    /// When a leader last sent something, or when this node started.
    pub fn heard_at(&self) -> Instant {
        self.contact.at
    }

    pub fn record_leaders_message(&mut self, now: Instant) {
        self.contact = Contact::new(now, true);
    }

    pub fn record_closed_connection(&mut self) {
        self.contact.has_closed = true;
    }

    pub fn record_leader_gone(&mut self, now: Instant) {
        self.contact.gone_at.get_or_insert(now);
    }

    /// `timing` has the limits for the successor.
    pub fn record_handover(&mut self, now: Instant, timing: Timing) {
        self.handover_ends_at = Some(now + timing.lease_on_leader);
    }

    /// Whether to reject a candidate because a much better voter can win. That voter may fail to, so the objection ends
    /// after the time for two of its attempts.
    pub fn objects(&mut self, now: Instant, timing: Timing) -> bool {
        let since = *self.contact.objected_at.get_or_insert(now);
        now - since < timing.plus_delays(2 * timing.election_timeout.1)
    }

    pub fn record_pre_vote(&mut self, now: Instant) {
        self.contact.yielded_at.get_or_insert(now);
    }
}
