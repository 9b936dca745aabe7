//! Keeps this node's one view of the members, and finds out whether any of them is alive but useless. The view decides
//! the node's time limits, its [`Health`], its metrics, and what it logs.
//!
//! - One loop asks the other members for their reports, and `peers` remembers the answers.
//! - `checks` watches this node's disk and its progress. On the leader, it also watches the progress of the members.
//! - `distances` measures how far this node is from a majority, and `backlogs` how far each member is behind the others.
//! - `large_packets` finds links that pass only small messages.
//!
//! None of this waits for the disk or for openraft's main loop, because these may be what hangs.

mod backlogs;
mod checks;
mod distances;
mod large_packets;
mod peers;
mod stall;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use self::backlogs::Backlogs;
use self::checks::{Checks, INTERVAL};
use self::distances::Distances;
use self::peers::Peers;
use super::Liveness;
use crate::network::{PeerLinks, Reply, Request};
use crate::status::ranking::Standing;
use crate::status::{ClusterView, Health, MetricsReceiver, Status, other_members};
use crate::storage::log::Backlog;
use crate::storage::snapshots::SnapshotStore;
use crate::storage::unfinished_writes::UnfinishedWrites;
use crate::timing::{Delay, SharedTiming};
use crate::types::NodeId;

pub(crate) struct HealthWatch {
    metrics: MetricsReceiver,
    links: Arc<PeerLinks>,
    log: Arc<Backlog>,
    snapshots: SnapshotStore,
    /// The batch that a machine on disk is applying.
    batches: UnfinishedWrites,
    timing: SharedTiming,
    liveness: Arc<Liveness>,
    findings: Mutex<Findings>,
    counts_spare_voters: AtomicBool,
}

#[derive(Default)]
struct Findings {
    health: Health,
    peers: Peers,
    distances: Distances,
    backlogs: Backlogs,
    /// The result of the last check.
    distance: Option<Duration>,
    /// On the leader: the members whose link drops large packets.
    small_links: BTreeSet<NodeId>,
}

impl Findings {
    fn keep_members(&mut self, members: &BTreeSet<NodeId>) {
        self.peers.keep_members(|node| members.contains(&node));
        self.distances.keep_members(|node| members.contains(&node));
        self.backlogs.keep_members(|node| members.contains(&node));
    }
}

impl HealthWatch {
    pub fn new(
        liveness: Arc<Liveness>,
        metrics: MetricsReceiver,
        links: Arc<PeerLinks>,
        log: Arc<Backlog>,
        snapshots: SnapshotStore,
        batches: UnfinishedWrites,
    ) -> Self {
        Self {
            metrics,
            links,
            log,
            snapshots,
            batches,
            timing: liveness.timing.clone(),
            liveness,
            findings: Mutex::default(),
            counts_spare_voters: AtomicBool::new(true),
        }
    }

    pub fn stop_counting_spare_voters(&self) {
        self.counts_spare_voters.store(false, Ordering::Relaxed);
    }

    /// The result of the last check, with the newest time for a sync.
    pub fn health(&self) -> Health {
        let mut health = self.findings.lock().health.clone();
        health.sync_ms = self.log.slowest_sync().as_millis() as u64;
        health
    }

    /// See [`Health::can_serve`].
    pub fn can_serve(&self) -> bool {
        self.findings.lock().health.can_serve()
    }

    /// See [`Report::distance`](crate::Report::distance).
    pub fn distance(&self) -> Option<Duration> {
        self.findings.lock().distance
    }

    /// Whether this node waits for its disk, or for a machine on disk.
    pub fn is_writing(&self) -> bool {
        let writes = [&self.log.writes, &self.snapshots.writes, &self.batches];
        writes.iter().any(|it| !it.oldest_age().is_zero())
    }

    /// What openraft knows, with this node's health.
    pub fn status(&self) -> Status {
        let mut status = self.liveness.status(&self.metrics.borrow_watched());
        status.progress.health = self.health();
        status
    }

    /// Adds the last reports of the members that answer to this node's `status`.
    pub fn view(&self, status: Status) -> ClusterView {
        let (now, max_age) = (Instant::now(), |node| {
            self.timing.for_member(node).report_lifetime
        });
        let reports = self.findings.lock().peers.reports(now, max_age);
        let mut view = ClusterView::new(status, self.distance(), reports, now.into_std());
        let (me, applied) = (view.status.node, view.status.progress.applied_index);
        let is_voter = view.status.membership.is_voter(me);
        let leader = view.status.progress.leader;
        let mut findings = self.findings.lock();
        findings
            .backlogs
            .record(me, is_voter, applied, Duration::ZERO);
        if let Some(report) = leader.and_then(|it| view.reports.get(&it)) {
            findings
                .backlogs
                .forget_after(report.progress.last_log_index);
        }
        drop(findings);
        for (node, report) in &mut view.reports {
            report.backlog = self.backlog(*node, true);
        }
        view
    }

    /// `None` if the member is behind by less than a commit may take.
    fn backlog(&self, node: NodeId, is_responding: bool) -> Option<Duration> {
        let backlog = self.findings.lock().backlogs.of(node, is_responding);
        (backlog > self.timing.for_member(node).commit_timeout).then_some(backlog)
    }

    /// Like [`ClusterView::standing`], also for a candidate that has returned, and has not sent a report yet.
    pub fn standing(&self, view: &ClusterView, candidate: NodeId) -> Standing {
        let backlog = self.backlog(candidate, view.reports.contains_key(&candidate));
        backlog.map_or_else(|| view.standing(candidate), Standing::Backlogged)
    }

    /// Like [`Self::view`], but asks all members first. Those that do not answer within `limit` are left out.
    pub async fn fresh_view(&self, limit: Duration, status: impl Fn() -> Status) -> ClusterView {
        let began = Instant::now();
        let questions = other_members(&self.metrics.borrow_watched()).into_iter();
        join_all(questions.map(|node| timeout(limit, self.ask(node)))).await;
        let mut view = self.view(status());
        view.reports
            .retain(|_, report| report.at >= began.into_std());
        view
    }

    /// Asks a member for its report, and records the outcome. Returns `node`, and whether it has responded.
    async fn ask(&self, node: NodeId) -> (NodeId, bool) {
        let began = Instant::now();
        let answer = async {
            // The time to connect is no round trip.
            let connection = self.links.link_to(node)?.connection().await.ok()?;
            let (asked_at, limit) = (Instant::now(), self.timing.get().report_timeout);
            match connection.call(&Request::Status, limit).await {
                Ok(Reply::Status { progress, distance }) => Some((progress, distance, asked_at)),
                _ => None,
            }
        };
        let answer = answer.await;
        let has_responded = answer.is_some();
        let membership = self.metrics.borrow_watched().membership_config.clone();
        let is_voter = membership.voter_ids().any(|it| it == node);
        let (mut findings, now) = (self.findings.lock(), Instant::now());
        match answer {
            Some((progress, distance, asked_at)) => {
                let round_trip = now - asked_at;
                findings.distances.record(node, round_trip);
                findings
                    .backlogs
                    .record(node, is_voter, progress.applied_index, round_trip);
                findings
                    .peers
                    .record_answer(node, progress, distance, asked_at, now);
            }
            None => findings.peers.record_failure(node, began),
        }
        (node, has_responded)
    }

    fn update_distance(&self, status: &Status) {
        let mut findings = self.findings.lock();
        findings.distance = findings
            .distances
            .to_majority(status.node, &status.membership.goal());
    }

    /// Runs for the life of the node.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_view(), self.send_large_requests());
    }

    /// Each member has one question at a time, so one that is silent does not delay the reports of the others.
    async fn keep_view(&self) {
        let (mut checks, mut leader) = (Checks::new(self), None);
        let (mut questions, mut asked) = (FuturesUnordered::new(), BTreeSet::new());
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some((node, has_responded)) = questions.next() => {
                    // The first round trips follow each other at once, because the leader can fail soon after a start.
                    if has_responded && self.findings.lock().distances.needs_samples(node) {
                        self.update_distance(&self.status());
                        questions.push(self.ask(node));
                    } else {
                        asked.remove(&node);
                    }
                }
                _ = ticks.tick() => {
                    let others = other_members(&self.metrics.borrow_watched());
                    self.findings.lock().keep_members(&others);
                    let idle = others.into_iter().filter(|node| asked.insert(*node));
                    questions.extend(idle.map(|node| self.ask(node)));
                    checks.check();
                }
            }
            // During an election, the last leader is the one who cannot be counted on.
            leader = self.metrics.borrow_watched().current_leader.or(leader);
            self.follow_delays(leader);
        }
    }

    fn follow_delays(&self, leader: Option<NodeId>) {
        let (me, voters) = {
            let metrics = self.metrics.borrow_watched();
            (
                metrics.id,
                metrics
                    .membership_config
                    .membership()
                    .get_joint_config()
                    .clone(),
            )
        };
        let health = self.health();
        let delays = self.findings.lock().peers.delays(me, &health);
        // Whatever the others can do, this node needs its own disk, and its link to the leader.
        let own = Delay {
            sync: delays.of(me).sync,
            round_trip: delays.of(leader.unwrap_or(me)).round_trip,
        };
        let delay = delays.of_fastest_majority(&voters, leader).or_slower(own);
        self.timing.follow(delay, delays);
    }
}
