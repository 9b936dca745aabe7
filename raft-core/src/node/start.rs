//! Starts the parts of a node, in the order in which they need each other.

use std::fs::File;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::storage::RaftStateMachine;
use openraft::{ConfigError, Raft};
use rand::RngExt;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::RaftNode;
use super::watchdog::watch_main_loop;
use crate::cluster::bootstrap::BootstrapState;
use crate::cluster::bootstrap_permission::BootstrapPermission;
use crate::cluster::checkpoints::Checkpoints;
use crate::cluster::clone_marker::CloneMarker;
use crate::cluster::divergence::Divergence;
use crate::cluster::duplicate_node::{other_address, refuse_duplicate};
use crate::cluster::free_space::{reserve_bytes, watch_free_space};
use crate::cluster::membership_coordinator::MembershipCoordinator;
use crate::cluster::moved_members::follow_moved_members;
use crate::cluster::peer_requests::PeerRequests;
use crate::cluster::questions::Questions;
use crate::cluster::rolled_back_follower::watch_for_rollbacks;
use crate::cluster::self_membership::{SelfMembership, State};
use crate::config::Config;
use crate::consensus::admission::Admission;
use crate::consensus::apply::{Applier, Machine, load_snapshot};
use crate::consensus::gauges::update_gauges;
use crate::consensus::leader_proposer::Proposer;
use crate::consensus::log_retention::limit_log;
use crate::consensus::pending::Pending;
use crate::consensus::proposal_router::ProposalRouter;
use crate::consensus::reads::answer_reads;
use crate::error::{DataFault, corrupt_data, with_context};
use crate::failure::{NodeFailure, StartError, divergence_message, run_blocking};
use crate::liveness::health::HealthWatch;
use crate::liveness::task::{LivenessTask, News};
use crate::liveness::{Liveness, turn_off_timer};
use crate::machine::{AnyMachine, Build, MachineFailure, Stamper};
use crate::membership::Membership;
use crate::metrics::{describe, register_outcomes};
use crate::network::{
    Acceptor, AddressResolver, Channel, Dialer, Listener, LostEntries, NetworkFactory, PeerLinks,
    Silence, SnapshotTransfers, SpareKeeper, serve_peers,
};
use crate::simulated_host::random;
use crate::storage::data_directory::{DataDirectory, LOG, SNAPSHOTS};
use crate::storage::diverged_builds;
use crate::storage::log::{LogStore, with_remedy};
use crate::storage::presence::Presence;
use crate::storage::snapshots::{SnapshotData, SnapshotStore};
use crate::timing::{SharedTiming, Timing};
use crate::types::{Member, NodeId, NodeIdentity, StoredMembership, TypeConfig};

const READ_QUEUE: usize = 4096;
/// If more commits wait for the state machine, openraft's main loop waits too, and sends no heartbeats. On a leader,
/// `Config::max_in_flight_proposals` keeps the number far below this.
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
    let mut tasks = JoinSet::new();

    // Find out which node this is, and to which cluster it belongs. An empty node begins a cluster or joins one.
    let (directory, permission, channel) = open_directory(&config).await?;
    let build = check_build(&config, machine.any()).await?;
    if let Channel::Tls(tls) = &channel {
        tasks.spawn(tls.clone().watch_files());
    }
    let acceptor = Acceptor::new(listener, channel.clone());
    let node = directory.identity().node;
    let directory_lock = directory.share_lock()?;
    let bootstrap = Arc::new(BootstrapState::new(
        directory,
        permission,
        &config,
        channel.clone(),
    ));
    let mut cluster = bootstrap.run(&acceptor).await?;

    // Open what the node has stored, and make sure that no second cluster or process uses the same identity.
    let pending = Arc::new(Pending::new(node, random(RngExt::random)));
    let storage = open_storage(
        &config,
        node,
        directory_lock,
        machine.clone(),
        pending.clone(),
    );
    let (log, snapshots, mut applier) = storage.await?;
    let machine = machine.any();
    let path = config.data_directory.clone();
    let presence = Arc::new(run_blocking(move || Ok(Presence::new(path)?)).await?);
    let timing = SharedTiming::new(Timing::new(
        config.heartbeat_interval,
        config.election_timeout,
    ));
    applier.timing = timing.clone();
    bootstrap
        .change_identity(|identity| identity.log_made = true)
        .await?;
    let restored = applier.position.meta.clone();
    let in_snapshot = restored.last_log_id.map(|_| restored.last_membership);
    let is_empty = log.is_blank() && in_snapshot.is_none();
    if is_empty {
        cluster = bootstrap.follow_peers(&acceptor).await?.unwrap_or(cluster);
    }
    let identity = NodeIdentity { node, cluster };
    let memberships = [log.found_membership(), in_snapshot];
    if !has_other_members(&memberships, node) {
        bootstrap.refuse_second_cluster(&acceptor).await?;
    }
    let dialer = Dialer::with_timing(node, Some(cluster), channel, timing.clone());
    tasks.spawn(
        check_for_original(&config, &dialer, node, memberships)
            .await?
            .run(),
    );

    // Start openraft, which replicates and applies from now on.
    let (applied, applied_bytes) = (applier.applied.clone(), applier.applied_bytes.clone());
    let (hashes, machine_failure) = (applier.hashes.clone(), applier.failure.clone());
    let (snapshot_estimate, batches) = (applier.snapshot_estimate(), applier.batches.clone());
    let transfers = SnapshotTransfers::default();
    let lost_entries = Arc::<LostEntries>::default();
    let addresses = AddressResolver::default();
    let links = Arc::new(PeerLinks::new(dialer.clone(), addresses.clone()));
    let silence = Silence::default();
    let stops = CancellationToken::new().drop_guard();
    let liveness = Arc::new(Liveness::new(timing));
    let contact = liveness.clone();
    let network = NetworkFactory {
        links: links.clone(),
        transfers: transfers.clone(),
        unanswered: Arc::default(),
        lost_entries: lost_entries.clone(),
        silence: silence.clone(),
        node_stops: stops.token().clone(),
        leader_silent_for: Arc::new(move || contact.leader_silent_for()),
    };
    let raft = start_raft(&config, identity, network, &log, applier).await?;
    addresses.follow(raft.metrics());
    let (contact, metrics) = (liveness.clone(), raft.metrics());
    let leads_without = move |node| {
        contact
            .status(&metrics.borrow_watched())
            .leads_without(node)
    };
    dialer.processes.follow_leadership(leads_without);

    // Create what the tasks share.
    let (queue, queued) = mpsc::channel(admission.most_proposals());
    let router = Arc::new(ProposalRouter {
        metrics: raft.metrics(),
        applied: applied.clone(),
        admission,
        pending,
        queue,
        peers: links.clone(),
    });
    let health = Arc::new(HealthWatch::new(
        liveness.clone(),
        raft.metrics(),
        links.clone(),
        log.backlog(),
        snapshots.writes.clone(),
        batches,
    ));
    let checkpoints = Checkpoints {
        raft: raft.clone(),
        machine: machine.clone(),
        links: links.clone(),
        liveness: liveness.clone(),
        build,
        hashes: hashes.clone(),
    };
    let coordinator = Arc::new(MembershipCoordinator {
        raft: raft.clone(),
        router: router.clone(),
        dialer: dialer.clone(),
        identity,
        machine: machine.clone(),
        health: health.clone(),
        changing: Arc::default(),
        refused_version: Mutex::default(),
        raising_version: Arc::default(),
        checkpoints,
        liveness: liveness.clone(),
    });
    let divergence = Arc::new(Divergence::new(
        coordinator.clone(),
        config.data_directory.clone(),
    ));

    // Start the tasks. They end with the node.
    let (contact, metrics) = (liveness.clone(), raft.metrics());
    let proposer = Proposer {
        raft: raft.clone(),
        queue: queued,
        log: log.backlog(),
        timing: liveness.timing.clone(),
        has_quorum: Box::new(move || !contact.has_lost_quorum(&metrics.borrow_watched())),
        applied,
        stamper,
        leading_term: None,
        election: None,
        stalls: 0,
        machine,
        opened_term: Arc::default(),
        failure: machine_failure.clone(),
    };
    tasks.spawn(proposer.run());
    let (reads, read_queue) = mpsc::channel(READ_QUEUE);
    tasks.spawn(answer_reads(raft.clone(), links, read_queue));
    tasks.spawn(limit_log(
        raft.clone(),
        log.clone(),
        applied_bytes,
        transfers,
        config.snapshot_after_bytes,
        config.keep_entries,
    ));
    let questions = Arc::<Questions>::default();
    let requests = Arc::new(PeerRequests {
        coordinator: coordinator.clone(),
        snapshots,
        tracer: config.tracer.clone(),
        log: log.clone(),
        divergence: divergence.clone(),
        questions: questions.clone(),
    });
    let serve = move |member| requests.clone().serve(member);
    let (keeper, users) = SpareKeeper::new(&acceptor, dialer.clone(), addresses);
    tasks.spawn(keeper.run());
    tasks.spawn(serve_peers(
        acceptor,
        dialer,
        bootstrap.clone(),
        users,
        serve,
    ));
    tasks.spawn(watch_for_rollbacks(coordinator.clone(), lost_entries));
    tasks.spawn(hashes.hash_states());
    tasks.spawn(divergence.clone().append_checkpoints());
    tasks.spawn(divergence.clone().check_hashes());
    tasks.spawn(divergence.clone().stop_when_found(bootstrap.clone()));
    tasks.spawn(divergence.clone().update_gauge());
    tasks.spawn(health.clone().run());
    let (asked, task_failure) = (raft.clone(), Arc::<OnceLock<String>>::default());
    let ask = move || {
        let raft = asked.clone();
        async move { raft.with_raft_state(|_| ()).await }
    };
    tasks.spawn(watch_main_loop(
        ask,
        move || health.is_writing(),
        task_failure.clone(),
    ));
    let member = SelfMembership::new(coordinator.clone(), bootstrap.clone(), config.member);
    let self_membership = member.state.subscribe();
    tasks.spawn(member.run());
    tasks.spawn(follow_moved_members(coordinator.clone(), bootstrap.clone()));
    tasks.spawn(watch_free_space(
        coordinator.clone(),
        config.data_directory,
        config.free_space_floor_bytes,
        snapshot_estimate,
    ));
    let viewer = coordinator.clone();
    let view = move || viewer.view();
    tasks.spawn(update_gauges(router.clone(), log.backlog(), view.clone()));
    let ((leading_term, leadership), news) = (watch::channel(None), News::default());
    let state = self_membership.clone();
    let liveness_task = LivenessTask {
        raft: raft.clone(),
        liveness: liveness.clone(),
        health: coordinator.health.clone(),
        view: Box::new(view),
        is_removed: Box::new(move || matches!(*state.borrow(), State::Removed(_))),
        names: coordinator.dialer.names.clone(),
        silence,
        leading_term,
        news: news.clone(),
    };
    tasks.spawn(liveness_task.run());
    if is_empty && bootstrap.identity().joined.is_none() {
        tasks.spawn(coordinator.clone().raise_version_of_new_cluster());
    }

    Ok(RaftNode {
        raft,
        router,
        tracer: config.tracer,
        reads,
        log,
        coordinator,
        self_membership,
        leadership,
        machine_failure,
        task_failure,
        liveness,
        news,
        divergence,
        bootstrap,
        questions,
        presence,
        stops,
        tasks: tasks.into(),
    })
}

/// Fails if this node is a copy of one that is running. Otherwise returns its marker, which is loaded.
async fn check_for_original(
    config: &Config,
    dialer: &Dialer,
    me: NodeId,
    memberships: [Option<StoredMembership>; 2],
) -> Result<CloneMarker, StartError> {
    let stored = memberships
        .iter()
        .flatten()
        .map(|stored| Membership::new(stored, false));
    let newest = stored.max_by_key(|membership| membership.version);
    let is_moving = newest.is_some_and(|it| other_address(me, &config.member, &it).is_some());
    let marker = CloneMarker {
        data_directory: config.data_directory.clone(),
        processes: dialer.processes.clone(),
    };
    marker.load().await?;
    let has_peers = has_other_members(&memberships, me);
    let checked = refuse_duplicate(&dialer.for_start_up(), me, &config.member, memberships).await;
    let is_clone = match checked {
        Err(StartError::DuplicateMachine { .. }) => true,
        // The error tells the operator of a moving node to stop the old process, and to start this one again.
        Err(StartError::DuplicateNode { .. }) => !is_moving,
        _ => false,
    };
    // No other node could clear the marker of a single node.
    if has_peers && is_clone {
        marker.store(true).await;
    }
    checked.map(|()| marker)
}

/// Whether any of these memberships has a member other than this node.
fn has_other_members(memberships: &[Option<StoredMembership>], me: NodeId) -> bool {
    memberships
        .iter()
        .flatten()
        .any(|stored| stored.membership().nodes().any(|(node, _)| *node != me))
}

async fn open_directory(
    config: &Config,
) -> Result<(DataDirectory, BootstrapPermission, Channel), StartError> {
    let config = config.clone();
    run_blocking(move || {
        let directory = DataDirectory::open(&config.data_directory)?;
        let permission = BootstrapPermission::read(&config);
        let channel = Channel::open(&config.security, &config.member.peer_address)?;
        Ok((directory, permission, channel))
    })
    .await
}

/// Returns the machine's build, unless it has diverged with this data.
async fn check_build(config: &Config, machine: Arc<dyn AnyMachine>) -> Result<Build, StartError> {
    let directory = config.data_directory.clone();
    run_blocking(move || {
        let build = machine.build();
        let Some(why) = diverged_builds::reason(&directory, build.code)? else {
            return Ok(build);
        };
        let fault = DataFault::Diverged(divergence_message(&why)).into_error();
        Err(with_context(format!("data directory {}", directory.display()), fault).into())
    })
    .await
}

async fn open_storage(
    config: &Config,
    node: NodeId,
    directory_lock: File,
    machine: Machine,
    pending: Arc<Pending>,
) -> Result<(LogStore, SnapshotStore, Applier), StartError> {
    let (directory, sync) = (config.data_directory.clone(), config.sync);
    let reserve_bytes = reserve_bytes(config.free_space_floor_bytes);
    run_blocking(move || {
        let mut snapshots = SnapshotStore::open(&directory.join(SNAPSHOTS))?;
        snapshots.reserve_bytes = reserve_bytes;
        // Check the snapshot first: opening the log changes it, and a node that cannot start must not change its files.
        snapshots.newest().map_err(with_remedy)?;
        let log = LogStore::open(&directory.join(LOG), sync)?;
        log.hold_until_dropped(directory_lock);
        let position = match &machine {
            Machine::InMemory(machine) => {
                load_snapshot(machine.clone(), &snapshots).map_err(Into::into)
            }
            Machine::OnDisk(store) => store.open(node, &log, &snapshots),
        };
        let position = position.map_err(explain_storage_error)?;
        log.check_covered_by(position.index())
            .map_err(with_remedy)?;
        let applier = Applier::new(machine, position, pending, snapshots.clone(), log.clone());
        Ok((log, snapshots, applier))
    })
    .await
}

/// Tells a failure of the machine from corrupt data.
fn explain_storage_error(error: StartError) -> StartError {
    let StartError::Storage(error) = error else {
        return error;
    };
    match MachineFailure::of(&error) {
        Some(failure @ (MachineFailure::Restore(_) | MachineFailure::Disk { .. })) => {
            StartError::Failed(NodeFailure::Machine(failure.clone()))
        }
        _ => with_remedy(error).into(),
    }
}

async fn start_raft(
    config: &Config,
    identity: NodeIdentity,
    network: NetworkFactory,
    log: &LogStore,
    applier: Applier,
) -> Result<Raft<TypeConfig, Applier>, StartError> {
    let mut config = config.to_openraft(&identity.cluster.to_string())?;
    turn_off_timer(&mut config, applier.timing.get());
    if applier.is_on_disk() {
        config.state_machine_channel_size = Some(COMMITS_DURING_A_SLOW_BATCH);
    }
    let machine_failure = applier.failure.clone();
    let explain = |error: RaftError<TypeConfig, ConfigError>| match machine_failure.get() {
        Some(failure) => StartError::Failed(NodeFailure::Machine(failure.clone())),
        None => StartError::Raft(error.to_string()),
    };
    let raft = new_raft(identity.node, config, network, log.clone(), applier)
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
    network: NetworkFactory,
    log: LogStore,
    applier: A,
) -> BoxFuture<'static, Result<Raft<TypeConfig, A>, RaftError<TypeConfig, ConfigError>>> {
    Box::pin(Raft::new(node, config.into(), network, log, applier))
}
