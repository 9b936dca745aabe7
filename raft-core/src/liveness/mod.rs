//! Decides who should lead, and who is lost.
//!
//! - `rules` has all decisions, and [`Timing`] all time limits.
//! - `task` gathers the facts for the rules, and does what they decide.
//! - `health` finds out which members answer and work, and `leader_probe` whether a silent leader is gone.
//! - `votes` answers other candidates.
//!
//! openraft's timeouts are fixed while it runs, and no value suits both fast and slow machines. So its timer is off, and
//! its timeouts are long.

pub(crate) mod health;
mod leader_probe;
mod rules;
pub(crate) mod task;
#[cfg(test)]
mod tests;
pub(crate) mod votes;

use std::time::Duration;

use openraft::Instant as _;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::rules::{Quorum, Rules};
use crate::status::{Metrics, Status};
use crate::timing::{SharedTiming, Timing};
use crate::types::{NodeId, Vote};

/// Lets openraft wait for the slowest cluster that `timing` allows.
pub(crate) fn turn_off_timer(config: &mut openraft::Config, timing: Timing) {
    let (shortest, longest) = timing.openraft_election_timeout;
    config.election_timeout_min = shortest.as_millis() as u64;
    config.election_timeout_max = longest.as_millis() as u64;
    // openraft logs a reply that takes longer than this as a failure. A follower gets its next heartbeat after it has
    // answered, or after its connection was given up.
    config.heartbeat_interval = config.election_timeout_min - 1;
    // openraft would let a removed leader stay for that interval, and hand over without our checks.
    config.removed_leader_step_down = openraft::StepDownPolicy::Never;
    // With these timeouts, openraft would silence a leader without a quorum for far too long.
    config.quorum_loss_probe_interval = None;
    (config.enable_tick, config.enable_elect) = (false, false);
}

/// Lets the other parts of a node tell the [`Rules`] what happens, and ask them.
pub(crate) struct Liveness {
    pub timing: SharedTiming,
    rules: Mutex<Rules>,
    /// Wakes the task.
    has_news: Notify,
}

impl Liveness {
    pub fn new(timing: SharedTiming) -> Self {
        Self {
            timing,
            rules: Mutex::new(Rules::new(Instant::now())),
            has_news: Notify::new(),
        }
    }

    /// Records a message from the leader with `vote`, unless that leader has been replaced.
    pub fn record_message(&self, vote: Vote, metrics: &Metrics) {
        if vote.leader_id().term >= metrics.current_term {
            self.rules.lock().record_leaders_message(Instant::now());
        }
    }

    /// Records the end of a connection on which `member` has sent appends.
    pub fn record_closed_connection(&self, member: NodeId, metrics: &Metrics) {
        if metrics.current_leader == Some(member) {
            self.rules.lock().record_closed_connection();
            self.has_news.notify_one();
        }
    }

    /// Records that the leader hands over to `successor`. It sends no more heartbeats.
    pub fn record_handover(&self, successor: NodeId) {
        let timing = self.timing.for_member(successor);
        self.rules.lock().record_handover(Instant::now(), timing);
    }

    /// For how long no leader has sent anything.
    pub fn leader_silent_for(&self) -> Duration {
        self.rules.lock().heard_at().elapsed()
    }

    /// Whether a leader has just sent something to this node, or this node has just started.
    pub fn hears_leader(&self) -> bool {
        self.rules
            .lock()
            .has_leader(Instant::now(), self.timing.get(), None)
    }

    /// See [`Rules::has_leader`].
    pub fn has_leader(&self, metrics: &Metrics) -> bool {
        self.rules
            .lock()
            .has_leader(Instant::now(), self.timing.get(), quorum(metrics))
    }

    /// The leader, as far as this node knows. `None` on a leader that no quorum has answered recently, because the
    /// others may have elected a new one.
    pub fn leader(&self, metrics: &Metrics) -> Option<NodeId> {
        let is_unanswered = metrics.state.is_leader() && !self.has_leader(metrics);
        metrics.current_leader.filter(|_| !is_unanswered)
    }

    /// What openraft knows, without this node's health.
    pub fn status(&self, metrics: &Metrics) -> Status {
        Status::new(metrics, self.leader(metrics), &self.timing)
    }

    /// Whether this is a leader that should propose nothing, so that its callers know their outcome and try another node.
    pub fn has_lost_quorum(&self, metrics: &Metrics) -> bool {
        let answered_at = quorum(metrics).and_then(|quorum| quorum.answered_at);
        answered_at.is_some_and(|at| at.elapsed() > self.timing.get().lease_on_leader)
    }

    /// See [`Rules::is_in_lease`].
    fn is_in_lease(&self, metrics: &Metrics) -> bool {
        self.rules
            .lock()
            .is_in_lease(Instant::now(), self.timing.get(), quorum(metrics))
    }
}

/// `None` unless this node leads.
fn quorum(metrics: &Metrics) -> Option<Quorum> {
    let now = Instant::now();
    let is_alone = metrics.membership_config.membership().voter_ids().count() == 1;
    let answered_at = metrics.last_quorum_acked.map(|at| now - at.elapsed());
    metrics.state.is_leader().then_some(Quorum {
        term: metrics.current_term,
        answered_at: if is_alone { Some(now) } else { answered_at },
    })
}
