//! The tasks that run beside openraft. They end with the node, and the node fails if one of them panics.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{mpsc, watch};

use super::RaftNode;
use super::watchdog::watch_main_loop;
use crate::cluster::failed_copies::watch_copies;
use crate::cluster::free_space::watch_free_space;
use crate::cluster::moved_members::follow_moved_members;
use crate::cluster::peer_requests::PeerRequests;
use crate::cluster::rolled_back_follower::watch_for_rollbacks;
use crate::cluster::self_membership::{SelfMembership, State};
use crate::config::Config;
use crate::consensus::apply::SnapshotEstimate;
use crate::consensus::gauges::update_gauges;
use crate::consensus::leader_proposer::{Proposer, QueuedProposal};
use crate::consensus::log_retention::LogRetention;
use crate::consensus::log_retention::interruptions::Interruptions;
use crate::consensus::log_retention::space::SpaceGauge;
use crate::consensus::reads::{Ask, answer_reads};
use crate::liveness::task::LivenessTask;
use crate::machine::Stamper;
use crate::network::{Acceptor, NetworkFactory, Silence, SpareKeeper, serve_peers};
use crate::storage::erased_store::ErasedStore;
use crate::storage::snapshots::SnapshotStore;

/// A task, and the name by which its panic is reported.
type Task = (&'static str, BoxFuture<'static, ()>);

/// What only the tasks need. They share the rest with the node.
pub(super) struct Tasks {
    pub stamper: Box<dyn Stamper>,
    pub proposals: mpsc::Receiver<QueuedProposal>,
    pub read_queue: mpsc::Receiver<Ask>,
    pub applied_bytes: Arc<AtomicU64>,
    pub snapshots: SnapshotStore,
    /// The machine, if it is on disk.
    pub store: Option<Arc<dyn ErasedStore>>,
    pub snapshot_estimate: SnapshotEstimate,
    pub acceptor: Acceptor,
    pub network: NetworkFactory,
    pub interruptions: Interruptions,
    pub member: SelfMembership,
    pub leading_term: watch::Sender<Option<u64>>,
    pub is_empty: bool,
}

impl Tasks {
    pub fn list(self, node: &RaftNode, config: Config) -> Vec<Task> {
        let (raft, coordinator) = (|| node.raft.clone(), || node.coordinator.clone());
        let (divergence, bootstrap) = (|| node.divergence.clone(), || node.bootstrap.clone());
        let (dialer, network) = (node.coordinator.dialer.clone(), self.network);
        let (keeper, spares) = SpareKeeper::new(&self.acceptor, dialer.clone());
        let requests = peer_requests(node, self.snapshots, self.store.clone());
        let serve = move |member| requests.clone().serve(member);
        let viewer = coordinator();
        let retention = LogRetention {
            raft: raft(),
            log: node.log.clone(),
            applied_bytes: self.applied_bytes,
            transfers: network.transfers,
            interruptions: self.interruptions,
            gauge: SpaceGauge {
                directory: config.data_directory.clone(),
                floor_bytes: config.free_space_floor_bytes,
                next_snapshot_bytes: self.snapshot_estimate.clone(),
            },
            is_on_disk: self.store.is_some(),
            snapshot_after_bytes: config.snapshot_after_bytes,
            keep_entries: config.keep_entries,
        };

        let mut tasks = vec![
            // On the leader, turns the proposals into log entries.
            task(
                "proposer",
                proposer(node, self.proposals, self.stamper).run(),
            ),
            // Gets the read index for linearizable reads.
            task(
                "read index",
                answer_reads(raft(), network.links, self.read_queue),
            ),
            // Starts snapshots, and purges the log.
            task("log retention", retention.run()),
            // Keeps a spare connection to each member.
            task("spare connections", keeper.run()),
            // Accepts the connections of peers, and serves their requests.
            task(
                "peer server",
                serve_peers(self.acceptor, dialer, bootstrap(), spares, serve),
            ),
            // Begins a new term when a follower has lost entries.
            task(
                "rollback detection",
                watch_for_rollbacks(coordinator(), network.lost_entries),
            ),
            // Hashes the state at each comparison entry.
            task(
                "state hashing",
                node.coordinator.comparisons.hashes.clone().hash_states(),
            ),
            // On the leader, appends the comparison entries.
            task(
                "comparison entries",
                divergence().append_comparison_entries(),
            ),
            // Compares each hash with those of the other members.
            task("hash check", divergence().check_hashes()),
            // Stops this node if it has diverged.
            task("divergence stop", divergence().stop_when_found(bootstrap())),
            // Exports the results of the comparisons.
            task("divergence gauge", divergence().update_gauge()),
            // Collects the health and the delay of each member.
            task("health", node.coordinator.health.clone().run()),
            // Fails this node if openraft's main loop hangs.
            task("watchdog", watchdog(node)),
            // Joins the cluster, updates this node's addresses, and detects its removal.
            task("own membership", self.member.run()),
            // Finds members that have moved while there is no leader.
            task(
                "moved members",
                follow_moved_members(coordinator(), bootstrap()),
            ),
            // Rejects proposals while the disks are nearly full.
            task(
                "free space",
                watch_free_space(
                    coordinator(),
                    config.data_directory,
                    config.free_space_floor_bytes,
                    self.snapshot_estimate,
                    self.store.clone(),
                ),
            ),
            // Hands over the leadership while this node is slow to apply its entries.
            task("backlog", coordinator().hand_over_with_backlog()),
            // Exports the node's state as metrics, and logs its changes.
            task(
                "gauges",
                update_gauges(node.router.clone(), node.log.backlog(), move || {
                    viewer.view()
                }),
            ),
            // Starts elections, and lets an unhealthy leader step down.
            task(
                "liveness",
                liveness(node, network.silence, self.leading_term).run(),
            ),
        ];
        if let Some(store) = self.store {
            // Hands over the leadership while the machine cannot copy its state.
            tasks.push(task("failed copies", watch_copies(coordinator(), store)));
        }
        if self.is_empty && node.bootstrap.identity().joined.is_none() {
            // Lets a new cluster begin with the command version of its members, and then ends.
            let raise = coordinator().raise_version_of_new_cluster();
            tasks.push(task("first command version", raise));
        }
        tasks
    }
}

fn task(name: &'static str, run: impl Future<Output = ()> + Send + 'static) -> Task {
    (name, run.boxed())
}

fn proposer(
    node: &RaftNode,
    queue: mpsc::Receiver<QueuedProposal>,
    stamper: Box<dyn Stamper>,
) -> Proposer {
    let (liveness, metrics) = (node.liveness.clone(), node.raft.metrics());
    Proposer {
        raft: node.raft.clone(),
        queue,
        log: node.log.backlog(),
        timing: node.liveness.timing.clone(),
        has_quorum: Box::new(move || !liveness.has_lost_quorum(&metrics.borrow_watched())),
        applied: node.router.applied.clone(),
        stamper,
        leading_term: None,
        election: None,
        stalls: 0,
        machine: node.coordinator.machine.clone(),
        opened_term: Arc::default(),
        failure: node.machine_failure.clone(),
    }
}

fn peer_requests(
    node: &RaftNode,
    snapshots: SnapshotStore,
    store: Option<Arc<dyn ErasedStore>>,
) -> Arc<PeerRequests> {
    Arc::new(PeerRequests {
        coordinator: node.coordinator.clone(),
        snapshots,
        store,
        tracer: node.tracer.clone(),
        log: node.log.clone(),
        divergence: node.divergence.clone(),
        questions: node.questions.clone(),
    })
}

fn watchdog(node: &RaftNode) -> impl Future<Output = ()> + use<> {
    let (raft, health) = (node.raft.clone(), node.coordinator.health.clone());
    let ask = move || {
        let raft = raft.clone();
        async move { raft.with_raft_state(|_| ()).await }
    };
    watch_main_loop(ask, move || health.is_writing(), node.task_failure.clone())
}

fn liveness(
    node: &RaftNode,
    silence: Silence,
    leading_term: watch::Sender<Option<u64>>,
) -> LivenessTask {
    let (coordinator, state) = (node.coordinator.clone(), node.self_membership.clone());
    LivenessTask {
        raft: node.raft.clone(),
        liveness: node.liveness.clone(),
        health: node.coordinator.health.clone(),
        view: Box::new(move || coordinator.view()),
        is_removed: Box::new(move || matches!(*state.borrow(), State::Removed(_))),
        names: node.coordinator.dialer.names.clone(),
        silence,
        leading_term,
        news: node.news.clone(),
    }
}
