//! Proves that the cluster commits, and finds out which members take part in it.
//!
//! A read proves only that a majority answers heartbeats. So the check commits a tick, which changes nothing but the
//! cluster time, and then asks all members whether they have stored and applied it.

use std::time::{Duration, Instant};

use lock_model::Operation;
use raft_core::{ClusterView, NodeId, Sickness};
use tokio::sync::Mutex;
use tokio::time::{sleep, sleep_until, timeout_at};

use crate::service::Service;

/// A member that does not answer within this time is unreachable. Slow machines get longer than these three limits.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
/// The longest wait for the commit.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// After the commit, the other members have this long to store and apply the entry.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_PAUSE: Duration = Duration::from_millis(20);
/// The time between two ticks. Callers that may only read must not be able to fill the log.
const MIN_TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Concurrent checks share one tick.
#[derive(Default)]
pub struct CommitCheck {
    /// When the last tick was proposed, and its log index if it was committed.
    last_tick: Mutex<Option<(Instant, Option<u64>)>>,
}

pub struct Checked {
    /// The index of an entry that was proposed after the check began. `None` if it was not committed in time.
    pub index: Option<u64>,
    pub view: ClusterView,
}

impl CommitCheck {
    pub async fn run(&self, service: &Service, deadline: Instant) -> Checked {
        let node = service.node();
        // Each step leaves some time for the next.
        let end_of_step = |began: Instant, limit: Duration| {
            let time_left = deadline.saturating_duration_since(began);
            began + limit.min(time_left * 3 / 4)
        };
        let commit_by = end_of_step(Instant::now(), node.time_limit(COMMIT_TIMEOUT));
        let ticked = timeout_at(commit_by.into(), self.tick(service, commit_by)).await;
        let (index, ticked_at) = (ticked.ok().flatten(), Instant::now());
        loop {
            let mut view = node.fresh_view(ANSWER_TIMEOUT, deadline).await;
            if Instant::now() >= deadline {
                // Distant members had no time to answer.
                view = node.view();
            }
            // The limit grows if the node learns meanwhile that a disk is slow.
            let store_by = end_of_step(ticked_at, node.time_limit_for_all(STORE_TIMEOUT));
            let checked = Checked { index, view };
            let is_late = |node: &NodeId| checked.lateness(*node).is_some();
            if !checked.view.reports.keys().any(is_late) || Instant::now() >= store_by {
                return checked;
            }
            sleep(ASK_PAUSE).await;
        }
    }

    async fn tick(&self, service: &Service, deadline: Instant) -> Option<u64> {
        let called_at = Instant::now();
        let mut last_tick = self.last_tick.lock().await;
        match *last_tick {
            Some((proposed_at, Some(index))) if proposed_at > called_at => return Some(index),
            Some((proposed_at, _)) => sleep_until((proposed_at + MIN_TICK_INTERVAL).into()).await,
            None => {}
        }
        let (_, index) = last_tick.insert((Instant::now(), None));
        let ticked = service.propose(Operation::Tick, deadline).await;
        *index = ticked.ok().map(|outcome| outcome.position.index);
        *index
    }
}

impl Checked {
    /// Why the cluster cannot rely on `node`, although it answers.
    pub fn sickness(&self, node: NodeId) -> Option<Sickness> {
        self.view.sickness(node).or_else(|| self.lateness(node))
    }

    /// Whether `node` stores and applies entries now, whatever else is wrong with it.
    pub fn is_replicating(&self, node: NodeId) -> bool {
        let seen = self.view.leaders_health().and_then(|it| it.member(node));
        let report = self.view.reports.get(&node);
        report.is_some_and(|it| it.progress.health.can_serve())
            && seen.is_none_or(|it| !it.is_behind)
            && self.lateness(node).is_none()
    }

    /// What `node` has failed to do with the entry.
    fn lateness(&self, node: NodeId) -> Option<Sickness> {
        let progress = &self.view.reports.get(&node)?.progress;
        // A member's log also has entries that are not synced yet. Without the leader's report, there is nothing better.
        let seen = self
            .view
            .leaders_health()
            .and_then(|leader| leader.member(node));
        let stored_index = seen.map(|seen| seen.stored_index);
        if stored_index.unwrap_or(progress.last_log_index) < self.index {
            Some(Sickness::Behind)
        } else {
            (progress.applied_index < self.index).then_some(Sickness::Stuck)
        }
    }
}
