//! Decides when this node runs for election, and when it supports another candidate.
//!
//! openraft's timeouts are fixed while it runs, and no value suits both fast and slow machines. So its timer is off, its
//! timeouts are long, and this module applies the limits of [`Timing`]. That only affects availability: openraft still
//! decides every vote by term and log, and no read relies on a leader's lease.
//!
//! A leader that sends nothing may only be busy, so its followers wait until it must have noticed that it has lost
//! them. They do not wait if `leader_probe` finds that its process or machine is gone.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteResponse};
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::leader_probe::{Probe, probe};
use super::membership_coordinator::MembershipCoordinator;
use crate::network::VoteRequest;
use crate::simulated_host::random;
use crate::timing::Timing;
use crate::types::{LogId, NodeId, TypeConfig, Vote};

/// The other followers get this long to notice, too, that the leader is gone.
const FIRST_TURN: Duration = Duration::from_millis(10);

/// What this node knows of its leader.
pub(crate) struct LeaderContact {
    last: Mutex<LastContact>,
    /// Locked while this node finds out whether the leader is gone.
    probing: tokio::sync::Mutex<()>,
    found_gone: Notify,
}

#[derive(Clone, Copy, Debug)]
struct LastContact {
    /// When a leader last sent something, or when this node started.
    at: Instant,
    has_heard: bool,
    /// When this node found that the leader is gone.
    gone_at: Option<Instant>,
    /// When this node first supported another candidate.
    yielded_at: Option<Instant>,
}

impl LastContact {
    fn new(at: Instant, has_heard: bool) -> Self {
        Self {
            at,
            has_heard,
            gone_at: None,
            yielded_at: None,
        }
    }

    /// Until when this node believes in its leader. `None` if it has none.
    fn loyal_until(&self, timing: Timing) -> Option<Instant> {
        (self.has_heard && self.gone_at.is_none()).then(|| self.at + timing.loyalty())
    }

    /// When this node first runs for election. `turn` is its place among the followers, and `patience` is random.
    fn election_at(&self, timing: Timing, turn: u32, patience: Duration) -> Instant {
        let own_turn = match self.gone_at {
            Some(gone_at) => gone_at + FIRST_TURN + turn * timing.election_stagger(),
            None => {
                let stagger = turn * timing.allow_round_trip(Duration::ZERO);
                self.loyal_until(timing).unwrap_or(self.at) + patience + stagger
            }
        };
        // The other candidate asks for the vote only after its own sync. Yielding again could keep everybody waiting for
        // a candidate that cannot win.
        let after_other = self.yielded_at.map(|at| at + 2 * timing.delay());
        own_turn.max(after_other.unwrap_or(own_turn))
    }
}

impl Default for LeaderContact {
    fn default() -> Self {
        Self {
            last: Mutex::new(LastContact::new(Instant::now(), false)),
            probing: tokio::sync::Mutex::default(),
            found_gone: Notify::new(),
        }
    }
}

impl LeaderContact {
    /// For how long no leader has sent anything.
    pub fn silent_for(&self) -> Duration {
        self.last().at.elapsed()
    }

    fn last(&self) -> LastContact {
        *self.last.lock()
    }
}

impl MembershipCoordinator {
    /// Records a message from the leader with `vote`, unless that leader has been replaced.
    pub(super) fn record_leader(&self, vote: Vote) {
        if vote.leader_id().term >= self.router.metrics.borrow_watched().current_term {
            *self.leader_contact.last.lock() = LastContact::new(Instant::now(), true);
        }
    }

    /// Runs until openraft has stopped.
    pub async fn run_elections(self: Arc<Self>) {
        let (mut probed, mut ran_at) = (None, None);
        let mut patience = self.random_patience();
        loop {
            let (timing, contact) = (self.timing(), self.leader_contact.last());
            let mut wake_at = Instant::now() + timing.heartbeat_interval;
            if let Some((turn, is_alone)) = self.turn() {
                if contact.at.elapsed() >= timing.suspicion() && probed != Some(contact.at) {
                    // Once for each silence.
                    probed = Some(contact.at);
                    self.check_leader_is_there(None).await;
                    continue;
                }
                let first = (!is_alone).then(|| contact.election_at(timing, turn, patience));
                let again = ran_at.filter(|at| *at > contact.at);
                let again = again.map(|at| at + timing.allow_round_trip(patience));
                // After split votes, the candidates try again in turns. On slow machines, chance alone is too little.
                let lasts = timing.allow(patience) + 2 * turn * timing.delay();
                match first.max(again).filter(|due| *due > Instant::now()) {
                    Some(due) => wake_at = wake_at.min(due),
                    None => match self.run_for_election(contact, is_alone, lasts).await {
                        Ok(true) => {
                            (ran_at, patience) = (Some(Instant::now()), self.random_patience())
                        }
                        Ok(false) => {}
                        Err(_) => return,
                    },
                }
            }
            let suspected_at =
                Some(contact.at + timing.suspicion()).filter(|at| *at > Instant::now());
            let wake_at = wake_at.min(suspected_at.unwrap_or(wake_at));
            // Either way, it is time to decide again.
            let _ = timeout_at(wake_at, self.leader_contact.found_gone.notified()).await;
        }
    }

    fn random_patience(&self) -> Duration {
        let (shortest, longest) = self.timing().election_timeout;
        random(|source| source.random_range(shortest..=longest))
    }

    /// This node's place among the voters that do not lead, and whether it is the only voter. `None` if it leads, or
    /// has no vote.
    fn turn(&self) -> Option<(u32, bool)> {
        let metrics = self.router.metrics.borrow_watched();
        let me = self.identity.node;
        let voters = || metrics.membership_config.membership().voter_ids();
        let mut followers = voters().filter(|it| *it == me || Some(*it) != metrics.current_leader);
        // A voter whose removal is not committed may be the only one with the longest log.
        let mut committed = metrics.committed_membership_config.membership().voter_ids();
        let turn = followers.position(|voter| voter == me);
        let turn = turn.or_else(|| committed.any(|voter| voter == me).then(|| voters().count()))?;
        (!metrics.state.is_leader()).then(|| (turn as u32, voters().eq([me])))
    }

    /// Asks for pre-votes, and returns `true`. Returns `false` if a leader has spoken, or an election is still running.
    /// `lasts` is how long that may take.
    async fn run_for_election(
        &self,
        contact: LastContact,
        is_alone: bool,
        lasts: Duration,
    ) -> Result<bool, Fatal<TypeConfig>> {
        // The metrics are not updated while openraft stores a vote. This call waits for that.
        let read = self.raft.with_raft_state(|state| {
            let age = state.vote_last_modified().map(|at| at.elapsed());
            (*state.vote_ref(), age, state.server_state)
        });
        let (vote, age, role) = read.await?;
        let is_recent = age.is_some_and(|age| age < lasts);
        let may_be_running = !vote.is_committed() && (!is_alone || role == ServerState::Candidate);
        if (may_be_running && is_recent) || self.leader_contact.last().at != contact.at {
            return Ok(false);
        }
        let leader = vote.leader_id().voted_for;
        if vote.is_committed() && leader != self.identity.node {
            // Tell openraft that the old leader has given up. Otherwise it would wait for its own long timeout.
            let released = TransferLeaderRequest::new(vote, leader, None);
            if let Err(error) = self.raft.handle_transfer_leader(released).await? {
                tracing::debug!(%error, "another election has begun");
            }
        }
        self.raft.trigger().elect(true).await?;
        Ok(true)
    }

    /// Finds out whether the leader's process has ended or its machine is silent. If `only` is set, this is done only
    /// if that member leads.
    pub(super) async fn check_leader_is_there(&self, only: Option<NodeId>) {
        // A leader has several connections to each follower, and each may end in this call. One check is enough.
        let Ok(_probing) = self.leader_contact.probing.try_lock() else {
            return;
        };
        let found = {
            let metrics = self.router.metrics.borrow_watched();
            let leader = metrics
                .current_leader
                .filter(|it| *it != self.identity.node);
            let leader = leader.filter(|leader| only.is_none_or(|only| only == *leader));
            let membership = metrics.membership_config.membership();
            leader.and_then(|it| Some((it, membership.get_node(&it)?.peer_address.clone())))
        };
        let before = self.leader_contact.last();
        let Some((leader, address)) = found.filter(|_| before.gone_at.is_none()) else {
            return;
        };
        let answer = probe(&self.dialer.names, &address, self.timing().probe()).await;
        let is_same_leader = self.router.metrics.borrow_watched().current_leader == Some(leader);
        let mut last = self.leader_contact.last.lock();
        let is_gone = match answer {
            Probe::Listener | Probe::Unknown => false,
            Probe::NoListener => true,
            // Perhaps only the probe was lost. Then the leader has sent something in the meantime.
            Probe::Silence => last.at == before.at,
        };
        if is_gone && is_same_leader {
            tracing::info!(%leader, "the leader's process or machine is gone; this node no longer waits for it");
            last.gone_at = Some(Instant::now());
            self.leader_contact.found_gone.notify_one();
        }
    }

    /// Whether this node leads with a quorum, or has just heard from its leader.
    fn is_loyal(&self) -> bool {
        let (timing, metrics) = (self.timing(), self.router.metrics.borrow_watched());
        if metrics.state.is_leader() {
            let acknowledged = metrics.last_quorum_acked;
            acknowledged.is_some_and(|at| at.elapsed() < timing.loyalty())
        } else {
            let until = self.leader_contact.last().loyal_until(timing);
            until.is_some_and(|until| Instant::now() < until)
        }
    }

    /// Says whether this node would vote for a candidate. That binds nobody. `last_log_id` is this node's.
    pub(super) async fn answer_pre_vote(
        &self,
        request: VoteRequest,
        last_log_id: Option<LogId>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let vote = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
        let is_granted =
            !self.is_loyal() && request.last_log_id >= last_log_id && request.vote >= vote;
        if is_granted {
            let mut last = self.leader_contact.last.lock();
            last.yielded_at.get_or_insert_with(Instant::now);
        }
        Ok(VoteResponse::new(vote, last_log_id, is_granted))
    }

    pub(super) async fn answer_vote(
        &self,
        request: VoteRequest,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        if !request.is_transfer && self.is_loyal() {
            let vote = self.router.metrics.borrow_watched().vote;
            return Ok(VoteResponse::new(vote, None, false));
        }
        self.vote_by_term_and_log(request.vote, request.last_log_id)
            .await
    }

    /// Lets openraft decide a vote without its own, much longer loyalty.
    pub(super) async fn vote_by_term_and_log(
        &self,
        vote: Vote,
        last_log_id: Option<LogId>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        // openraft makes this exception only for a transfer by the leader that this node has voted for. If this node's
        // vote changes meanwhile, the candidate may be refused, and tries again.
        let own = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
        let request = openraft::raft::VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from: Some(own),
        };
        self.raft.vote(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::Delay;

    #[test]
    fn election_at_follows_the_contact_the_turn_and_the_delay() {
        let (ms, start) = (Duration::from_millis, Instant::now());
        let heard = LastContact::new(start, true);
        let gone_at = Some(start + ms(20));
        let gone = LastContact { gone_at, ..heard };
        let yielded_at = Some(start + ms(30));
        let yielded = LastContact { yielded_at, ..gone };
        for (case, contact, turn, sync_ms, round_trip_ms, expected_ms) in [
            ("just started", LastContact::new(start, false), 0, 0, 0, 300),
            ("busy leader", heard, 1, 0, 0, 700),
            ("busy leader, slow disks", heard, 1, 300, 0, 1_900),
            ("busy leader, far away", heard, 1, 0, 500, 3_700),
            ("gone", gone, 0, 1_000, 1_000, 30),
            ("gone, second turn", gone, 1, 1_000, 0, 90),
            ("gone, second turn, far away", gone, 1, 0, 500, 1_090),
            ("another candidate", yielded, 1, 0, 0, 90),
            ("another candidate, slow disks", yielded, 1, 300, 0, 630),
        ] {
            let (sync, round_trip) = (ms(sync_ms), ms(round_trip_ms));
            let timing = Timing::default().with_delay(Delay { sync, round_trip });
            let due = contact.election_at(timing, turn, ms(300));
            assert_eq!(due - start, ms(expected_ms), "{case}");
        }
    }
}
