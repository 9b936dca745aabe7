//! Proves that the cluster commits, and finds out which members take part in it.
//!
//! A read proves only that a majority answers heartbeats. So the check commits a tick, which changes nothing but the
//! cluster time, and then asks all members whether they have stored and applied it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use lock_model::Command;
use raft_core::{NodeId, NodeProgress, RaftNode, Sickness};
use tokio::sync::Mutex;
use tokio::time::{sleep, sleep_until, timeout_at};

use crate::service::Service;
use crate::status::member_reports::{ANSWER_TIMEOUT, Report, leaders_health};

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
    /// The reports of the members that answer, this node included.
    pub reports: BTreeMap<NodeId, Report>,
}

impl CommitCheck {
    pub async fn run(&self, service: &Service, deadline: Instant) -> Checked {
        let time_left = || deadline.saturating_duration_since(Instant::now());
        let commit_by = Instant::now() + COMMIT_TIMEOUT.min(time_left() / 2);
        let ticked = timeout_at(commit_by.into(), self.tick(service, commit_by)).await;
        let index = ticked.ok().flatten();
        let store_by = Instant::now() + STORE_TIMEOUT.min(time_left() / 2);
        loop {
            let reports = ask_members(service.node(), ANSWER_TIMEOUT.min(time_left())).await;
            let checked = Checked { index, reports };
            let leader = leaders_health(&service.node().status(), &checked.reports);
            let is_late = |(node, report): (&NodeId, &Report)| {
                checked.lateness(*node, &report.progress, &leader).is_some()
            };
            if !checked.reports.iter().any(is_late) || Instant::now() >= store_by {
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
        let ticked = service.propose(&Command::Tick, deadline).await;
        *index = ticked.ok().map(|outcome| outcome.position.index);
        *index
    }
}

impl Checked {
    /// What `node`, which has reported `progress`, has failed to do with the entry.
    pub fn lateness(
        &self,
        node: NodeId,
        progress: &NodeProgress,
        leader: &raft_core::Health,
    ) -> Option<Sickness> {
        // A member's log also has entries that are not synced yet. Older leaders report nothing better.
        let stored_index = leader.member(node).map(|seen| seen.stored_index);
        if stored_index.unwrap_or(progress.last_log_index) < self.index {
            Some(Sickness::Behind)
        } else {
            (progress.applied_index < self.index).then_some(Sickness::Stuck)
        }
    }
}

async fn ask_members(node: &RaftNode, limit: Duration) -> BTreeMap<NodeId, Report> {
    let members = node.membership().members;
    let answers = join_all(members.keys().map(async |&member| {
        let progress = node.progress_of(member, limit).await?;
        let at = Instant::now();
        Some((member, Report { progress, at }))
    }));
    answers.await.into_iter().flatten().collect()
}
