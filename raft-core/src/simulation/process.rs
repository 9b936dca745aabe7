//! One simulated process: the real parts of a node on a simulated disk and network.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::Raft;
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::WatchSenderOf;
use parking_lot::RwLock;
use tokio::sync::mpsc;

use super::memory_log::MemoryLog;
use super::network::{Host, Wire};
use super::replica::{Command, Replica};
use super::virtual_time::{C, Simulated};
use super::witness::{Clock, Witness};
use super::world::World;
use crate::config::{Config, Start};
use crate::consensus::admission::Admission;
use crate::consensus::apply::Applier;
use crate::consensus::leader_proposer::Proposer;
use crate::consensus::pending::{Applied, Pending};
use crate::consensus::proposal_router::ProposalRouter;
use crate::error::ProposeError;
use crate::storage::snapshots::SnapshotStore;
use crate::timing::SharedTiming;
use crate::trace::Trace;
use crate::types::Member;

pub(super) struct Process {
    host: Arc<Host>,
    wire: Wire,
    pub machine: Arc<RwLock<Witness>>,
    pub log: MemoryLog,
    /// Whether the disk hangs: then nothing is synced.
    pub disk_hangs: AtomicBool,
    /// This is a channel of the simulated runtime, because that kind always wakes its receivers in the same order.
    has_crashed: WatchSenderOf<C, bool>,
}

impl Deref for Process {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

const KEEP_ENTRIES: u64 = 20;

impl Process {
    /// Starts a process on the contents of `log` and `folder`.
    pub async fn start(
        wire: Wire,
        replica: Box<dyn Replica>,
        log: MemoryLog,
        folder: &Path,
    ) -> Arc<Self> {
        let (world, endpoint) = (wire.world.clone(), wire.from);
        let mut config = Config::new("", Member::default(), Start::Existing);
        config.snapshot_after_entries = 150;
        let pending = Arc::new(Pending::new(endpoint.node, world.number(0..u64::MAX)));
        let machine = Arc::new(RwLock::new(Witness {
            seen: Vec::new(),
            replica,
            world: world.clone(),
            at: endpoint,
        }));
        let opened = SnapshotStore::open(folder).and_then(|snapshots| {
            Applier::<Simulated>::open(machine.clone(), pending.clone(), snapshots, log.clone())
        });
        let applier = world.or_fail("starting a node", opened).await;
        let applied = applier.applied.clone();
        let settings = Arc::new(config.to_openraft("simulation").unwrap());
        let raft = Raft::new(endpoint.node, settings, wire.clone(), log.clone(), applier).await;
        let raft = world.or_fail("starting a node", raft).await;
        let admission = Arc::new(Admission::new(&config).unwrap());
        let (proposals, queue) = mpsc::channel(admission.most_proposals());
        let proposer = Proposer {
            raft: raft.clone(),
            queue,
            log: Arc::default(),
            timing: SharedTiming::default(),
            applied: applied.clone(),
            stamper: Box::new(Clock::new(machine.clone())),
            leading_term: None,
            election: None,
            stalls: 0,
            machine: machine.clone(),
            opened_term: Arc::default(),
            failure: Arc::default(),
        };
        C::spawn(proposer.run());
        let router = ProposalRouter {
            metrics: raft.metrics(),
            applied,
            admission,
            pending,
            queue: proposals,
            peers: wire.clone(),
        };
        let host = Arc::new(Host {
            endpoint,
            raft,
            router,
        });
        wire.hosts.lock().insert(endpoint.node, host.clone());
        let process = Arc::new(Self {
            host,
            wire,
            machine,
            log,
            disk_hangs: AtomicBool::new(false),
            has_crashed: C::watch_channel(false).0,
        });
        world.note(format_args!("{endpoint} starts"));
        world.state().running.insert(endpoint);
        C::spawn(sync_periodically(world.clone(), process.clone()));
        C::spawn(purge_periodically(world.clone(), process.clone()));
        C::spawn(watch_state(world.clone(), process.clone()));
        process
    }

    /// Ends the process like a power cut: it loses what was not synced. Returns the log for the
    /// next process, and the number of lost entries.
    pub async fn crash(&self) -> (MemoryLog, usize) {
        let world = &self.wire.world;
        world.state().running.remove(&self.endpoint);
        self.wire.hosts.lock().remove(&self.endpoint.node);
        let (log, lost) = self.log.crash();
        let crashed = self.endpoint;
        world.note(format_args!("{crashed} crashes, {lost} entries lost"));
        self.has_crashed
            .send_if_modified(|crashed| !std::mem::replace(crashed, true));
        // Its tasks must be gone before the next process opens the same folder.
        let stopped = self.raft.shutdown().await;
        world.or_fail("stopping a node", stopped).await;
        (log, lost)
    }

    /// Proposes the next command of a client that has seen the state of this process.
    pub async fn propose(
        &self,
        number: u64,
        limit: Duration,
    ) -> Result<Applied<u64>, ProposeError> {
        let command = self.machine.read().replica.next_command();
        match command {
            Ok(command) => self.propose_command(number, command, limit).await,
            Err(wrong) => self.wire.world.fail(wrong).await,
        }
    }

    /// Proposes like [`Node::propose`](crate::Node::propose). A crash leaves the outcome unknown.
    pub async fn propose_command(
        &self,
        number: u64,
        Command {
            bytes,
            priority,
            version,
        }: Command,
        limit: Duration,
    ) -> Result<Applied<u64>, ProposeError> {
        if !self.wire.world.allows(version) {
            return Err(ProposeError::NotProposed);
        }
        let command = postcard::to_allocvec(&(number, Bytes::from(bytes))).unwrap();
        let deadline = C::now() + limit;
        let proposed = self
            .router
            .propose(priority, command.into(), deadline, Trace::default());
        let mut has_crashed = self.has_crashed.subscribe();
        tokio::select! {
            biased;
            _ = has_crashed.wait_until(|crashed| *crashed) => Err(ProposeError::Unknown),
            result = proposed => result.map(Applied::into_typed),
        }
    }
}

/// Simulates the disk: syncs the writes in batches, unless the disk hangs.
async fn sync_periodically(world: Arc<World>, process: Arc<Process>) {
    while world.is_running(process.endpoint) {
        C::sleep(world.micros(200..3_000)).await;
        if process.log.is_dirty()
            && !process.disk_hangs.load(Ordering::Relaxed)
            && process.log.sync().is_err()
        {
            return;
        }
    }
}

/// Purges entries that a snapshot covers, except the last [`KEEP_ENTRIES`], like `consensus::log_retention`.
async fn purge_periodically(world: Arc<World>, process: Arc<Process>) {
    loop {
        C::sleep(world.millis(200..1_000)).await;
        if !world.is_running(process.endpoint) {
            return;
        }
        let snapshot = process.raft.metrics().borrow_watched().snapshot;
        let upto = snapshot.and_then(|last| last.index.checked_sub(KEEP_ENTRIES));
        if let Some(upto) = upto
            && process.raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
    }
}

/// Writes changes of this node's role to the trace, and checks that each term has one leader.
async fn watch_state(world: Arc<World>, process: Arc<Process>) {
    let mut metrics = process.raft.metrics();
    let mut before = None;
    loop {
        {
            let now = metrics.borrow_and_update();
            if !world.is_running(process.endpoint) {
                return;
            }
            let state = (now.current_term, now.state, now.current_leader);
            if before != Some(state) {
                before = Some(state);
                let leader = state.2.map_or(0, |leader| leader.0);
                world.note(format_args!(
                    "{} is {:?} in term {}, leader n{leader}",
                    process.endpoint, state.1, state.0
                ));
            }
            if state.1.is_leader() {
                world.record_leader(state.0, process.endpoint.node);
            }
            if let Err(fatal) = &now.running_state {
                world.violation(format!("{} stops: {fatal}", process.endpoint));
                return;
            }
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
