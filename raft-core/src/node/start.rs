//! Starts the parts of a node, in the order in which they need each other: [`open`] prepares its data and identity, then
//! openraft starts, and then the [`Tasks`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::storage::RaftStateMachine;
use openraft::{ConfigError, Raft};
use tokio::sync::{Mutex, mpsc, watch};

use super::RaftNode;
use super::open::open;
use super::tasks::Tasks;
use crate::cluster::comparisons::Comparisons;
use crate::cluster::divergence::Divergence;
use crate::cluster::membership_coordinator::MembershipCoordinator;
use crate::cluster::self_membership::{SelfMembership, State};
use crate::config::Config;
use crate::consensus::admission::Admission;
use crate::consensus::apply::{Applier, Machine};
use crate::consensus::log_retention::interruptions::{Interruptible, Interruptions};
use crate::consensus::proposal_router::ProposalRouter;
use crate::error::{DataFault, corrupt_data};
use crate::failure::{NodeFailure, StartError};
use crate::liveness::health::HealthWatch;
use crate::liveness::task::News;
use crate::liveness::{Liveness, turn_off_timer};
use crate::machine::Stamper;
use crate::metrics::{describe, register_outcomes};
use crate::network::{Listener, NetworkFactory, PeerLinks, Silence, SnapshotTransfers};
use crate::storage::log::LogStore;
use crate::storage::snapshots::SnapshotData;
use crate::types::{Member, NodeId, NodeIdentity, TypeConfig};

const READ_QUEUE: usize = 4096;
/// If more commits wait for the state machine, openraft's main loop waits too, and the node neither stores entries
/// nor votes nor sends heartbeats. On a leader, `Config::max_in_flight_proposals` keeps the number far below this.
const COMMITS_DURING_A_SLOW_BATCH: u64 = 1 << 20;
/// How often a restored node checks whether the membership has its addresses.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl RaftNode {
    pub(crate) fn start(
        config: Config,
        listener: Listener,
        machine: Machine,
        stamper: Box<dyn Stamper>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let node = start_parts(config, listener, machine, stamper).await?;
            let mut joined = node.join_cluster().await;
            // The leader's first message can stop openraft before the start is over. Report the real reason.
            if joined.is_err() && node.divergence.is_found() {
                joined = Err(match node.wait_for_failure().await {
                    failure @ NodeFailure::Diverged(_) => {
                        DataFault::Diverged(failure.to_string()).into_error().into()
                    }
                    failure @ NodeFailure::Machine(_) => StartError::Failed(failure),
                    failure => corrupt_data(failure.to_string()).into(),
                });
            }
            if joined.is_err()
                && let Err(error) = node.stop().await
            {
                tracing::warn!(%error, "a node that could not start did not stop cleanly either");
            }
            joined.map(|()| node)
        })
    }

    async fn join_cluster(&self) -> Result<(), StartError> {
        self.bootstrap.initialise(&self.raft).await?;
        let mut state = self.self_membership.clone();
        let joined = async {
            let settled = state.wait_for(|state| *state != State::Joining).await;
            match settled.map(|state| state.clone()) {
                Ok(State::Refused(why)) => Err(StartError::NotAMember(why)),
                Ok(State::Rejected(why)) => Err(StartError::Rejected(why)),
                Ok(State::ClusterReplaced) => Err(StartError::ClusterReplaced),
                // A removed node also starts successfully. `failed` reports the removal immediately afterwards.
                Ok(_) => {
                    self.wait_for_own_address().await;
                    if self.divergence.recheck().await? {
                        return Err(StartError::Failed(self.wait_for_failure().await));
                    }
                    Ok(())
                }
                // The `SelfMembership` task has ended too early. `failed` below returns the reason.
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            joined = joined => joined,
            why = self.wait_for_failure() => Err(StartError::Failed(why)),
        }
    }

    /// Waits until the membership has an address for this node. The address is missing only in a restored cluster,
    /// because a backup cannot know where the new node will run.
    async fn wait_for_own_address(&self) {
        let lacks_address = |member: &Member| member.peer_address.is_empty();
        let member = || self.membership().members.remove(&self.id());
        while member().as_ref().is_some_and(lacks_address) {
            tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        }
    }
}

async fn start_parts(
    config: Config,
    listener: Listener,
    machine: Machine,
    stamper: Box<dyn Stamper>,
) -> Result<RaftNode, StartError> {
    describe();
    register_outcomes();
    let admission = Arc::new(Admission::new(&config)?);
    let opened = open(&config, listener, machine).await?;
    let (log, dialer, applier) = (opened.log, opened.dialer, opened.applier);

    // Start openraft, which replicates and applies from now on.
    let (applied, applied_bytes) = (applier.applied.clone(), applier.applied_bytes.clone());
    let (hashes, machine_failure) = (applier.hashes.clone(), applier.failure.clone());
    let (snapshot_estimate, batches) = (applier.snapshot_estimate(), applier.batches.clone());
    let store = applier.store();
    let links = Arc::new(PeerLinks::new(dialer.clone()));
    let stops = applier.node_stops.clone().drop_guard();
    let liveness = Arc::new(Liveness::new(applier.timing.clone()));
    let contact = liveness.clone();
    let network = NetworkFactory {
        links: links.clone(),
        transfers: SnapshotTransfers::default(),
        unanswered: Arc::default(),
        lost_entries: Arc::default(),
        silence: Silence::default(),
        node_stops: stops.token().clone(),
        leader_silent_for: Arc::new(move || contact.leader_silent_for()),
    };
    let interruptions = Interruptions::default();
    let interruptible = Interruptible {
        network: network.clone(),
        interruptions: interruptions.clone(),
    };
    let raft = start_raft(&config, opened.identity, interruptible, &log, applier).await?;
    dialer.addresses.follow(raft.metrics());
    let (contact, metrics) = (liveness.clone(), raft.metrics());
    let leads_without = move |node| {
        contact
            .status(&metrics.borrow_watched())
            .leads_without(node)
    };
    dialer.processes.follow_leadership(leads_without);

    // Create what the node and its tasks share.
    let (queue, proposals) = mpsc::channel(admission.most_proposals());
    let (reads, read_queue) = mpsc::channel(READ_QUEUE);
    let router = Arc::new(ProposalRouter {
        metrics: raft.metrics(),
        applied,
        admission,
        pending: opened.pending,
        queue,
        reads,
        peers: links.clone(),
    });
    let health = Arc::new(HealthWatch::new(
        liveness.clone(),
        raft.metrics(),
        links.clone(),
        log.backlog(),
        opened.snapshots.clone(),
        batches,
    ));
    let comparisons = Comparisons {
        raft: raft.clone(),
        machine: opened.machine.clone(),
        links,
        liveness: liveness.clone(),
        build: opened.build,
        hashes,
    };
    let coordinator = Arc::new(MembershipCoordinator {
        raft: raft.clone(),
        router: router.clone(),
        dialer,
        identity: opened.identity,
        machine: opened.machine,
        health,
        changing: Arc::default(),
        refused_version: Mutex::default(),
        raising_version: Arc::default(),
        comparisons,
        liveness: liveness.clone(),
    });
    let divergence = Divergence::new(coordinator.clone(), config.data_directory.clone());
    let bootstrap = opened.bootstrap;
    let member = SelfMembership::new(
        coordinator.clone(),
        bootstrap.clone(),
        config.member.clone(),
    );
    let (leading_term, leadership) = watch::channel(None);
    let mut node = RaftNode {
        raft,
        router,
        tracer: config.tracer.clone(),
        log,
        coordinator,
        self_membership: member.state.subscribe(),
        leadership,
        machine_failure,
        task_failure: Arc::default(),
        liveness,
        news: News::default(),
        divergence: Arc::new(divergence),
        bootstrap,
        questions: Arc::default(),
        files: opened.files,
        stops,
        tasks: opened.tasks.into(),
    };

    let tasks = Tasks {
        stamper,
        proposals,
        read_queue,
        applied_bytes,
        snapshots: opened.snapshots,
        store,
        snapshot_estimate,
        acceptor: opened.acceptor,
        network,
        interruptions,
        member,
        leading_term,
        is_empty: opened.is_empty,
    };
    for (name, task) in tasks.list(&node, config) {
        node.tasks.get_mut().spawn(name, task);
    }
    Ok(node)
}

async fn start_raft(
    config: &Config,
    identity: NodeIdentity,
    network: Interruptible,
    log: &LogStore,
    applier: Applier,
) -> Result<Raft<TypeConfig, Applier>, StartError> {
    let mut config = config.to_openraft(&identity.cluster.to_string())?;
    turn_off_timer(&mut config, applier.timing.get());
    let mut log = log.clone();
    log.omits_commands_to_apply = applier.store().is_some();
    config.state_machine_channel_size = Some(COMMITS_DURING_A_SLOW_BATCH);
    let machine_failure = applier.failure.clone();
    let explain = |error: RaftError<TypeConfig, ConfigError>| match machine_failure.get() {
        Some(failure) => StartError::Failed(NodeFailure::Machine(failure.clone())),
        None => StartError::Raft(error.to_string()),
    };
    let raft = new_raft(identity.node, config, network, log, applier)
        .await
        .map_err(explain)?;
    // Until openraft has handled a message, its metrics do not show what this node has committed.
    let started = raft.with_raft_state(|_| ()).await;
    started.map_err(|fatal| explain(fatal.into()))?;
    Ok(raft)
}

/// Generic only so that the future is `Send`. The compiler believes the trait, but cannot prove it for [`Applier`].
fn new_raft<A: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>>(
    node: NodeId,
    config: openraft::Config,
    network: Interruptible,
    log: LogStore,
    applier: A,
) -> BoxFuture<'static, Result<Raft<TypeConfig, A>, RaftError<TypeConfig, ConfigError>>> {
    Box::pin(Raft::new(node, config.into(), network, log, applier))
}
