//! Checks four times a second whether this node's disk, its apply task and its replication make progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ::metrics::gauge;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use super::stall::Stall;
use super::step_down::StepDown;
use super::{Findings, HealthWatch};
use crate::cluster::membership_rules::CAUGHT_UP_ENTRIES;
use crate::consensus::gauges::set;
use crate::metrics as names;
use crate::status::{Health, MemberHealth, Metrics, Role, Status, stored_index};
use crate::types::{LogId, NodeId};

/// Each check counts as this long. So the time in which the whole process was paused is not taken for a stall.
const INTERVAL: Duration = Duration::from_millis(250);
/// Snapshots are synced in much larger pieces than the log, so they get this many times as long.
const SNAPSHOT_PATIENCE: u32 = 3;

pub(super) struct Checks<'a> {
    watch: &'a HealthWatch,
    /// The duration of a stall that counts as a sickness.
    limit: Duration,
    step_down: StepDown,
    log: Stall<u64>,
    snapshot: Stall<u64>,
    apply: Stall<(Option<LogId>, u64)>,
    commit: Stall<(u64, Option<u64>)>,
    members: BTreeMap<NodeId, Stall<(u64, Option<u64>)>>,
    /// The members about whose sickness the log has a line.
    reported_members: BTreeSet<NodeId>,
}

impl<'a> Checks<'a> {
    pub fn new(watch: &'a HealthWatch, limit: Duration, step_down: StepDown) -> Self {
        Self {
            watch,
            limit,
            step_down,
            log: Stall::default(),
            snapshot: Stall::default(),
            apply: Stall::default(),
            commit: Stall::default(),
            members: BTreeMap::new(),
            reported_members: BTreeSet::new(),
        }
    }

    pub async fn run(mut self, hears_leader: impl Fn() -> bool) {
        loop {
            self.check(hears_leader());
            sleep(INTERVAL).await;
        }
    }

    fn check(&mut self, hears_leader: bool) {
        let metrics = self.watch.metrics.borrow_watched().clone();
        let status = Status::new(&metrics);
        let leads = status.progress.leader == Some(status.node);
        let findings = self.watch.findings.lock().clone();
        let (log_hangs, snapshot_hangs) = self.check_disk();
        let health = Health {
            log_hangs,
            snapshot_hangs,
            is_stuck: self.check_apply(&metrics, hears_leader),
            commits_nothing: self.check_commits(&status, leads),
            sync_ms: self.watch.log.usual_sync().as_millis() as u64,
            needed_election_timeout_ms: findings.health.needed_election_timeout_ms,
            members: self.check_members(&metrics, &status, &findings),
        };
        log_changes(&findings.health, &health, &status);
        set_voter_gauges(&status, &health, &findings);
        if leads && let Some(sickness) = health.sickness() {
            self.step_down
                .consider(sickness, &status, &findings.reports);
        }
        self.watch.findings.lock().health = health;
    }

    /// Returns whether the log hangs, and whether a snapshot hangs.
    fn check_disk(&mut self) -> (bool, bool) {
        let (log, snapshot) = (&self.watch.log.writes, &self.watch.snapshot_writes);
        let (log_age, snapshot_age) = (log.oldest_age(), snapshot.oldest_age());
        gauge!(names::OLDEST_WRITE_SECONDS).set(log_age.max(snapshot_age));
        let log_stall = self.log.check(!log_age.is_zero(), log.finished(), INTERVAL);
        // Several snapshots can be written at once, so the end of one write says nothing about the others.
        let snapshot_stall = self.snapshot.check(snapshot_age > INTERVAL, 0, INTERVAL);
        (
            log_stall >= self.limit,
            snapshot_stall.min(snapshot_age) >= SNAPSHOT_PATIENCE * self.limit,
        )
    }

    /// Returns whether this node has stalled in receiving or applying committed entries.
    fn check_apply(&mut self, metrics: &Metrics, hears_leader: bool) -> bool {
        // Without a leader, nobody can send the entries that are missing. That is not the fault of this node.
        let expected = metrics.cluster_committed.filter(|_| hears_leader);
        let has_work = expected.max(metrics.local_committed) > metrics.last_applied;
        // A node that receives a snapshot applies nothing, but makes progress.
        let progress = (metrics.last_applied, self.watch.snapshot_writes.finished());
        let stall = self.apply.check(has_work, progress, INTERVAL);
        gauge!(names::APPLY_STALL_SECONDS).set(stall);
        stall >= self.limit
    }

    /// Returns whether this node leads with a quorum, and has stalled in committing its entries.
    fn check_commits(&mut self, status: &Status, leads: bool) -> bool {
        let own = &status.progress;
        let has_work = leads && own.last_log_index > own.committed_index;
        let progress = (own.term, own.committed_index);
        let stall = self.commit.check(has_work, progress, INTERVAL);
        gauge!(names::COMMIT_STALL_SECONDS).set(stall);
        stall >= self.limit
    }

    /// On the leader, returns what it sees of each member.
    fn check_members(
        &mut self,
        metrics: &Metrics,
        status: &Status,
        findings: &Findings,
    ) -> Vec<MemberHealth> {
        let own = &status.progress;
        let mut stalls = std::mem::take(&mut self.members);
        let reported_members = std::mem::take(&mut self.reported_members);
        let mut members = Vec::new();
        for member in status.members.iter().filter(|_| own.role == Role::Leader) {
            let node = member.node;
            let stored_index = stored_index(metrics, node);
            let mut stall = stalls.remove(&node).unwrap_or_default();
            let has_work = stored_index < own.last_log_index;
            let lasted = stall.check(has_work, (own.term, stored_index), INTERVAL);
            self.members.insert(node, stall);
            let has_stalled = lasted >= self.limit;
            let report = findings.reports.get(&node);
            let sickness = report.and_then(|report| report.health.sickness());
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
                drops_large_packets: findings.small_links.contains(&node),
            });
        }
        members
    }
}

/// Writes one line when a sickness begins, and one when the last has ended.
fn log_changes(before: &Health, now: &Health, status: &Status) {
    if now.log_hangs && !before.log_hangs {
        tracing::error!(
            "the disk hangs: a write to the log does not end. This node refuses requests until it does; check the disk"
        );
    }
    if now.snapshot_hangs && !before.snapshot_hangs {
        tracing::error!("the disk hangs: a write of a snapshot does not end; check the disk");
    }
    if now.commits_nothing && !before.commits_nothing && !now.log_hangs {
        tracing::error!(
            "this leader commits nothing, although a majority answers its heartbeats; check whether the network drops \
             large packets (MTU), and the disks of the other nodes"
        );
    }
    if now.is_stuck && !before.is_stuck && !now.log_hangs {
        if status.progress.committed_index > status.progress.applied_index {
            tracing::warn!(
                "this node does not apply the committed entries that it has, and refuses requests until it does. \
                 Unless it is loading a large snapshot, check its disk and restart it"
            );
        } else {
            tracing::warn!(
                "this node gets the leader's heartbeats but not its entries, and refuses requests until it does; check \
                 whether the network drops large packets (MTU)"
            );
        }
    }
    // A leader that has fallen silent no longer knows whether it would commit.
    let was_sick = !before.can_serve() || before.snapshot_hangs;
    if was_sick && now.sickness().is_none() {
        tracing::info!("this node is no longer stalled");
    }
}

fn set_voter_gauges(status: &Status, health: &Health, findings: &Findings) {
    let mut own = status.progress.clone();
    own.health = health.clone();
    let working = findings
        .reports
        .iter()
        .chain([(&status.node, &own)])
        .filter(|(node, report)| report.sickness(**node, health).is_none())
        .map(|(node, _)| *node)
        .collect();
    let spare = status.membership.spare_voters(&working).unwrap_or(0);
    if own.leader == Some(status.node) {
        set(names::SPARE_VOTERS, spare as u64);
    } else {
        gauge!(names::SPARE_VOTERS).set(f64::NAN);
    }
    set(names::VOTERS, status.membership.goal().len() as u64);
}
