//! The start of a node before openraft runs: opens its data, finds its cluster, and makes sure that no second cluster or
//! process uses the same identity.

use std::fs::File;
use std::sync::Arc;

use rand::RngExt;

use crate::cluster::bootstrap::BootstrapState;
use crate::cluster::bootstrap_permission::BootstrapPermission;
use crate::cluster::duplicate_node::{check_for_original, other_members};
use crate::cluster::free_space::reserve_bytes;
use crate::config::Config;
use crate::consensus::apply::{Applier, Machine, load_snapshot};
use crate::consensus::pending::Pending;
use crate::error::{DataFault, with_context};
use crate::failure::{NodeFailure, StartError, divergence_message, run_blocking};
use crate::machine::{AnyMachine, Build, MachineFailure};
use crate::network::{Acceptor, Channel, Dialer, Listener};
use crate::runtime::NamedTasks;
use crate::simulated_host::random;
use crate::storage::data_directory::{DataDirectory, LOG, SNAPSHOTS};
use crate::storage::diverged_builds;
use crate::storage::file_check::FileCheck;
use crate::storage::log::{LogStore, with_remedy};
use crate::storage::snapshots::SnapshotStore;
use crate::timing::{SharedTiming, Timing};
use crate::types::{NodeId, NodeIdentity};

pub(super) struct Opened {
    pub identity: NodeIdentity,
    pub bootstrap: Arc<BootstrapState>,
    pub acceptor: Acceptor,
    pub dialer: Dialer,
    pub log: LogStore,
    pub snapshots: SnapshotStore,
    pub files: Arc<FileCheck>,
    /// Whether the node has neither a log nor a snapshot.
    pub is_empty: bool,
    pub machine: Arc<dyn AnyMachine>,
    pub build: Build,
    pub applier: Applier,
    pub pending: Arc<Pending>,
    /// The two tasks that must run during the rest of the start: they reload the certificates, and persist that this
    /// node is a clone.
    pub tasks: NamedTasks,
}

pub(super) async fn open(
    config: &Config,
    listener: Listener,
    machine: Machine,
) -> Result<Opened, StartError> {
    if let Listener::Tcp(listener) = &listener {
        config.check_exposure(listener.local_addr()?)?;
    }
    let mut tasks = NamedTasks::default();

    // Find out which node this is, and to which cluster it belongs. An empty node begins a cluster or joins one.
    let (directory, permission, channel) = open_directory(config).await?;
    let build = check_build(config, machine.any()).await?;
    if let Channel::Tls(tls) = &channel {
        tasks.spawn("certificate reload", tls.clone().watch_files());
    }
    let acceptor = Acceptor::new(listener, channel.clone());
    let node = directory.identity().node;
    let directory_lock = directory.share_lock()?;
    let bootstrap = BootstrapState::new(directory, permission, config, channel.clone());
    let bootstrap = Arc::new(bootstrap);
    let mut cluster = bootstrap.run(&acceptor).await?;

    // Open what the node has stored.
    let pending = Arc::new(Pending::new(node, random(RngExt::random)));
    let storage = open_storage(
        config,
        node,
        directory_lock,
        machine.clone(),
        pending.clone(),
    );
    let (log, snapshots, mut applier) = storage.await?;
    let path = config.data_directory.clone();
    let files = Arc::new(run_blocking(move || Ok(FileCheck::new(path)?)).await?);
    let timing = Timing::new(config.heartbeat_interval, config.election_timeout);
    applier.timing = SharedTiming::new(timing);
    bootstrap
        .change_identity(|identity| identity.log_made = true)
        .await?;

    // Look for a second cluster, and for a second process.
    let restored = applier.position.meta.clone();
    let in_snapshot = restored.last_log_id.map(|_| restored.last_membership);
    let is_empty = log.is_blank() && in_snapshot.is_none();
    if is_empty {
        cluster = bootstrap.follow_peers(&acceptor).await?.unwrap_or(cluster);
    }
    let memberships = Vec::from_iter(log.found_membership().into_iter().chain(in_snapshot));
    if other_members(&memberships, node).is_empty() {
        bootstrap.refuse_second_cluster(&acceptor).await?;
    }
    let dialer = Dialer::with_timing(node, Some(cluster), channel, applier.timing.clone());
    let marker = check_for_original(config, &dialer, node, &memberships).await?;
    tasks.spawn("clone marker", marker.run());
    bootstrap.record_if_alone(cluster).await?;

    Ok(Opened {
        identity: NodeIdentity { node, cluster },
        bootstrap,
        acceptor,
        dialer,
        log,
        snapshots,
        files,
        is_empty,
        machine: machine.any(),
        build,
        applier,
        pending,
        tasks,
    })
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
