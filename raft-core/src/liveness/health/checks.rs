//! Checks four times a second whether this node's disk, its apply task and its replication make progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::metrics::gauge;
use openraft::async_runtime::watch::WatchReceiver;

use super::HealthWatch;
use super::stall::Stall;
use crate::consensus::gauges::set;
use crate::membership::CAUGHT_UP_ENTRIES;
use crate::metrics as names;
use crate::status::{ClusterView, Health, MemberHealth, Metrics, Role, Status, stored_index};
use crate::storage::snapshots::SnapshotStore;
use crate::timing::{Delay, Timing};
use crate::types::{LogId, NodeId};

/// Each check counts as this long. So the time in which the whole process was paused is not taken for a stall.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// A slow command is slow on all nodes. So a machine on disk counts as stuck only if one batch takes longer than this.
const LONGEST_BATCH: Duration = Duration::from_secs(60);

pub(super) struct Checks<'a> {
    watch: &'a HealthWatch,
    /// The limits for the current check.
    timing: Timing,
    log: Stall<u64>,
    snapshot: Stall<u64>,
    apply: Stall<(Option<LogId>, u64, Option<u64>)>,
    unapplied: Stall<()>,
    commit: Stall<(u64, Option<u64>)>,
    slow_frames: Stall<u64>,
    /// On the leader: whether a voter that lags has recently stored entries, or is getting a snapshot.
    voter_catches_up: bool,
    members: BTreeMap<NodeId, Stall<(u64, Option<u64>)>>,
    /// The members about whose sickness the log has a line.
    reported_members: BTreeSet<NodeId>,
}

impl<'a> Checks<'a> {
    pub fn new(watch: &'a HealthWatch) -> Self {
        Self {
            watch,
            timing: watch.timing.get(),
            log: Stall::default(),
            snapshot: Stall::default(),
            apply: Stall::default(),
            unapplied: Stall::default(),
            commit: Stall::default(),
            slow_frames: Stall::default(),
            voter_catches_up: false,
            members: BTreeMap::new(),
            reported_members: BTreeSet::new(),
        }
    }

    pub fn check(&mut self) {
        self.timing = self.watch.timing.get();
        let metrics = self.watch.metrics.borrow_watched().clone();
        let before = self.watch.view(self.watch.status());
        let status = &before.status;
        let leads = status.progress.leader == Some(status.node);
        let (log_hangs, snapshot_hangs) = self.check_disk();
        let has_backlog = self.check_backlog(&metrics, &before, leads);
        let health = Health {
            log_hangs,
            snapshot_hangs: snapshot_hangs || self.watch.snapshots.has_failed_copy(),
            is_stuck: self.check_apply(&metrics) || has_backlog,
            commits_nothing: self.check_commits(&metrics, status, leads),
            sync_ms: status.progress.health.sync_ms,
            needed_election_timeout_ms: self.check_delay(status),
            members: self.check_members(&metrics, &before),
        };
        log_changes(
            &health,
            has_backlog,
            status,
            &self.watch.snapshots,
            self.voter_catches_up,
        );
        self.watch.findings.lock().health = health;
        let view = self.watch.view(self.watch.status());
        self.watch.update_distance(&view.status);
        set_voter_gauges(&view);
        if self.watch.counts_spare_voters.load(Ordering::Relaxed) {
            set_spare_voters(&view);
        }
    }

    /// Returns a longer election timeout, if this node's syncs, or its round trips to the nearest majority, are slower than
    /// the time limits follow.
    fn check_delay(&self, status: &Status) -> Option<u64> {
        let round_trips = self
            .watch
            .findings
            .lock()
            .peers
            .usual_round_trips(status.node);
        let usual = Delay {
            sync: self.watch.log.usual_sync(),
            ..round_trips.of_fastest_majority(&status.membership.voters, None)
        };
        let needed_ms = self.timing.needed_election_timeout_ms(usual);
        if needed_ms.is_some() && status.progress.health.needed_election_timeout_ms.is_none() {
            tracing::warn!(
                "this node is slow: a sync takes {} ms, and a round trip to a majority {} ms. Above {} ms, elections and \
                 requests that need this node can fail. Check its disk and its network",
                usual.sync.as_millis(),
                usual.round_trip.as_millis(),
                self.timing.delay_cap.as_millis()
            );
        }
        needed_ms
    }

    /// Returns whether the log hangs, and whether a snapshot hangs.
    fn check_disk(&mut self) -> (bool, bool) {
        let (log, snapshot) = (&self.watch.log.writes, &self.watch.snapshots.writes);
        let (log_age, snapshot_age) = (log.oldest_age(), snapshot.oldest_age());
        gauge!(names::OLDEST_WRITE_SECONDS).set(log_age.max(snapshot_age));
        let log_stall = self.log.check(!log_age.is_zero(), log.finished(), INTERVAL);
        // Several snapshots can be written at once, so the end of one write says nothing about the others.
        let snapshot_stall = self.snapshot.check(snapshot_age > INTERVAL, 0, INTERVAL);
        (
            log_stall >= self.timing.log_write_timeout,
            snapshot_stall.min(snapshot_age) >= self.timing.snapshot_write_timeout,
        )
    }

    /// Returns whether this node has stalled in receiving or applying committed entries.
    fn check_apply(&mut self, metrics: &Metrics) -> bool {
        // Without a leader, nobody can send the entries that are missing. That is not the fault of this node.
        let expected = metrics
            .cluster_committed
            .filter(|_| self.watch.liveness.hears_leader());
        let batch_age = self.watch.batches.oldest_age();
        let is_busy = !batch_age.is_zero() && batch_age < LONGEST_BATCH;
        let has_work = expected.max(metrics.local_committed) > metrics.last_applied && !is_busy;
        // A node that receives a snapshot or a large entry applies nothing, but makes progress.
        let has_applied_all = metrics.local_committed <= metrics.last_applied;
        let received = has_applied_all.then(|| self.watch.links.slow_frames().steps_received());
        let written = self.watch.snapshots.writes.finished();
        let progress = (metrics.last_applied, written, received);
        let stall = self.apply.check(has_work, progress, INTERVAL);
        gauge!(names::APPLY_STALL_SECONDS).set(stall);
        stall >= self.timing.replication_timeout
    }

    /// Returns whether this node has a long backlog because it is slow to apply the entries that it has. A leader's counts
    /// only if another voter would do better.
    fn check_backlog(&mut self, metrics: &Metrics, view: &ClusterView, leads: bool) -> bool {
        let committed_term = metrics.local_committed.map(|last| last.leader_id.term);
        let has_leader = if leads {
            committed_term == Some(metrics.current_term)
        } else {
            self.watch.liveness.leader_silent_for() < self.timing.heartbeat_timeout
        };
        if has_leader {
            self.watch.findings.lock().backlogs.advance_clock(INTERVAL);
        }
        let has_work = metrics.local_committed > metrics.last_applied;
        let busy_for = self.unapplied.check(has_work, (), INTERVAL);
        busy_for >= self.timing.commit_timeout
            && view.backlog(metrics.id) >= Some(self.timing.replication_timeout)
            && (!leads || view.is_outranked(metrics.id))
    }

    /// Returns whether this node leads with a quorum, and has stalled in committing its entries. While a large entry is
    /// on its way to a voter, it has not: the next leader would have to send it again.
    fn check_commits(&mut self, metrics: &Metrics, status: &Status, leads: bool) -> bool {
        let own = &status.progress;
        let has_work = leads && own.last_log_index > own.committed_index;
        let progress = (own.term, own.committed_index);
        let stall = self.commit.check(has_work, progress, INTERVAL);
        gauge!(names::COMMIT_STALL_SECONDS).set(stall);
        let voters = status.membership.voters.iter().flatten();
        let needed = voters.filter(|node| stored_index(metrics, **node) <= own.committed_index);
        let steps = needed.map(|node| self.watch.links.slow_frames().steps_sent_to(*node));
        let unmoved = self.slow_frames.check(has_work, steps.sum(), INTERVAL);
        stall.min(unmoved) >= self.timing.replication_timeout
    }

    /// On the leader, returns what it sees of each member.
    fn check_members(&mut self, metrics: &Metrics, view: &ClusterView) -> Vec<MemberHealth> {
        let (status, small_links) = (&view.status, self.watch.findings.lock().small_links.clone());
        let own = &status.progress;
        let mut stalls = std::mem::take(&mut self.members);
        let reported_members = std::mem::take(&mut self.reported_members);
        let mut members = Vec::new();
        self.voter_catches_up = false;
        for member in status.members.iter().filter(|_| own.role == Role::Leader) {
            let node = member.node;
            let stored_index = stored_index(metrics, node);
            let mut stall = stalls.remove(&node).unwrap_or_default();
            let has_work = stored_index < own.last_log_index;
            let lasted = stall.check(has_work, (own.term, stored_index), INTERVAL);
            self.members.insert(node, stall);
            let has_stalled = lasted >= self.watch.timing.for_member(node).replication_timeout;
            let report = view.reports.get(&node).filter(|_| node != status.node);
            let gets_snapshot = report.is_some() && stored_index < own.purged_index;
            self.voter_catches_up |= stored_index < own.committed_index
                && (!has_stalled || gets_snapshot)
                && status.membership.goal().contains(&node);
            let sickness = report.and_then(|report| report.progress.health.sickness());
            if let Some(sickness) = sickness {
                self.reported_members.insert(node);
                if !reported_members.contains(&node) {
                    let name = &member.member.name;
                    tracing::warn!(%node, "{name} {sickness}; the cluster cannot rely on it. See its log");
                }
            }
            let lags = member.lag_entries > Some(CAUGHT_UP_ENTRIES);
            members.push(MemberHealth {
                node,
                stored_index,
                is_behind: has_stalled || lags,
                drops_large_packets: small_links.contains(&node),
            });
        }
        members
    }
}

/// Writes one line when a sickness begins, and one when the last has ended.
fn log_changes(
    now: &Health,
    has_backlog: bool,
    status: &Status,
    snapshots: &SnapshotStore,
    voter_catches_up: bool,
) {
    let before = &status.progress.health;
    if now.log_hangs && !before.log_hangs {
        tracing::error!(
            "the disk is stalled: a write to the log does not complete. This node rejects requests until it does; \
             check the disk"
        );
    }
    // A failed copy is logged where it happens.
    if now.snapshot_hangs && !before.snapshot_hangs && !snapshots.has_failed_copy() {
        tracing::error!(
            "the disk is stalled: a write of a snapshot does not complete; check the disk"
        );
    }
    if now.commits_nothing && !before.commits_nothing && !now.log_hangs {
        if voter_catches_up {
            tracing::warn!("this leader commits nothing until a voter that lags has caught up");
        } else {
            tracing::error!(
                "this leader commits nothing, although a quorum acknowledges its heartbeats; check whether the \
                 network drops large packets (MTU), and the disks of the other nodes"
            );
        }
    }
    if now.is_stuck && !before.is_stuck && !now.log_hangs {
        if !snapshots.restoring.is_empty() {
            tracing::info!(
                "this node rejects requests until it has restored the leader's snapshot"
            );
        } else if has_backlog {
            tracing::warn!(
                "this node applies the committed entries later than other members, and rejects requests until it has \
                 caught up. Unless it has just started, check its disk and its CPU"
            );
        } else if status.progress.committed_index > status.progress.applied_index {
            tracing::warn!(
                "this node does not apply the committed entries that it has, and rejects requests until it does. \
                 Unless it is loading a large snapshot, check its disk and restart it"
            );
        } else {
            tracing::warn!(
                "this node gets the leader's heartbeats but not its entries, and rejects requests until it does; check \
                 whether the network drops large packets (MTU)"
            );
        }
    }
    // A leader that has fallen silent no longer knows whether it would commit.
    let was_unhealthy = !before.can_serve() || before.snapshot_hangs;
    if was_unhealthy && now.sickness().is_none() {
        tracing::info!("this node is no longer stalled");
    }
}

fn set_spare_voters(view: &ClusterView) {
    let status = &view.status;
    let spare = status.membership.spare_voters(&view.working()).unwrap_or(0);
    if status.progress.leader == Some(status.node) {
        set(names::SPARE_VOTERS, spare as u64);
    } else {
        gauge!(names::SPARE_VOTERS).set(f64::NAN);
    }
}

fn set_voter_gauges(view: &ClusterView) {
    let needed_ms = view.needed_election_timeout_ms().unwrap_or(0);
    gauge!(names::NEEDED_ELECTION_TIMEOUT_SECONDS).set(Duration::from_millis(needed_ms));
    set(names::VOTERS, view.status.membership.goal().len() as u64);
}
