//! One simulated process: the real parts of a node on a simulated disk and network.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::WatchSenderOf;
use openraft::{Instant, Raft};
use parking_lot::RwLock;
use tokio::sync::mpsc;

use super::memory_log::MemoryLog;
use super::network::Wire;
use super::world::{Endpoint, Place, World};
use super::{C, Simulated, Subject};
use crate::config::{Config, Start};
use crate::consensus::admission::Admission;
use crate::consensus::apply::Applier;
use crate::consensus::leader_proposer::Proposer;
use crate::consensus::pending::{Applied, Pending};
use crate::consensus::proposal_router::ProposalRouter;
use crate::error::ProposeError;
use crate::machine::{EntryContext, MachineError, Priority, SnapshotWriter, Stamper, StateMachine};
use crate::runtime::InstantOf;
use crate::storage::snapshots::SnapshotStore;
use crate::trace::Trace;
use crate::types::{Member, NodeId};

/// The state machine of one process. It records every command, and passes every response to [`Subject::judge`].
pub(super) struct Witness<S: Subject> {
    /// The place, the stamp and the number of each applied command.
    pub seen: Vec<(Place, u64, u64)>,
    pub machine: S::Machine,
    world: Arc<World<S>>,
    at: Endpoint,
}

impl<S: Subject> Witness<S> {
    /// Returns the state of the machine, encoded as in a snapshot.
    pub fn state(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machine.freeze()(&mut bytes).unwrap();
        bytes
    }
}

impl<S: Subject> StateMachine for Witness<S> {
    /// A unique number, and the command of the subject.
    type Command = (u64, <S::Machine as StateMachine>::Command);
    type Response = u64;

    fn apply(
        &mut self,
        entry: EntryContext,
        (number, command): Self::Command,
    ) -> Result<u64, MachineError> {
        let place = (entry.index, entry.ordinal);
        let is_new = self.seen.last().is_none_or(|last| last.0 < place);
        self.seen.push((place, entry.stamp, number));
        let response = self.machine.apply(entry, command.clone())?;
        if !self.world.is_running(self.at) {
            // The tasks of a crashed process may continue for a moment. That has no effect.
            return Ok(number);
        }
        self.world.record_applied(self.at, entry, number);
        if !is_new {
            let again = format!("{} applies {place:?} again", self.at);
            self.world.violation(again);
        }
        let judged = self.world.subject.lock().judge(entry, &command, &response);
        if let Err(wrong) = judged {
            self.world.violation(format!("{}: {wrong}", self.at));
        }
        Ok(number)
    }

    fn priority((_, command): &Self::Command) -> Priority {
        S::Machine::priority(command)
    }

    fn freeze(&self) -> SnapshotWriter {
        self.world.note(format_args!("{} freezes", self.at));
        let (seen, machine) = (self.seen.clone(), self.machine.freeze());
        Box::new(move |out| {
            let seen = postcard::to_allocvec(&seen).map_err(io::Error::other)?;
            out.write_all(&seen)?;
            machine(out)
        })
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let (seen, mut machine): (Vec<(Place, u64, u64)>, &[u8]) =
            postcard::take_from_bytes(&bytes).map_err(io::Error::other)?;
        self.world
            .note(format_args!("{} restores {} commands", self.at, seen.len()));
        self.world.state().snapshots_installed += 1;
        Ok(Self {
            seen,
            machine: self.machine.restore(&mut machine)?,
            world: self.world.clone(),
            at: self.at,
        })
    }
}

/// Stamps with microseconds, which rise from entry to entry.
struct Clock<S: Subject> {
    last: u64,
    /// The stamp and the time of the last rebase.
    base: (u64, InstantOf<Simulated>),
    machine: Arc<RwLock<Witness<S>>>,
    world: Arc<World<S>>,
    at: Endpoint,
}

impl<S: Subject> Stamper for Clock<S> {
    fn rebase(&mut self) {
        let machine = self.machine.read();
        let applied = machine.seen.last().map_or(0, |seen| seen.1);
        self.last = self.last.max(applied);
        self.base = (self.last, C::now());
        self.world
            .note(format_args!("{} rebases to {}", self.at, self.last));
    }

    fn stamp(&mut self) -> u64 {
        let (base, since) = self.base;
        let now = base + since.elapsed().as_micros() as u64;
        self.last = now.max(self.last + 1);
        self.world
            .note(format_args!("{} stamps {}", self.at, self.last));
        self.last
    }
}

pub(super) struct Process<S: Subject> {
    pub endpoint: Endpoint,
    pub raft: Raft<C, Applier<Simulated>>,
    pub machine: Arc<RwLock<Witness<S>>>,
    pub router: ProposalRouter<Wire<S>, Simulated>,
    pub log: MemoryLog,
    /// Whether the disk hangs: then nothing is synced.
    pub disk_hangs: AtomicBool,
    /// This is a channel of the simulated runtime, because that kind always wakes its receivers in the same order.
    has_crashed: WatchSenderOf<C, bool>,
}

const KEEP_ENTRIES: u64 = 20;

impl<S: Subject> Process<S> {
    /// Starts a process on the contents of `log` and `folder`.
    pub async fn start(
        world: &Arc<World<S>>,
        endpoint: Endpoint,
        log: MemoryLog,
        folder: &Path,
    ) -> Arc<Self> {
        let mut config = Config::new("", Member::default(), Start::Existing);
        config.snapshot_after_entries = 150;
        let pending = Arc::new(Pending::new(endpoint.node, world.number(0..u64::MAX)));
        let machine = Arc::new(RwLock::new(Witness {
            seen: Vec::new(),
            machine: world.subject.lock().machine(endpoint.node),
            world: world.clone(),
            at: endpoint,
        }));
        let snapshots = SnapshotStore::open(folder).unwrap();
        let applier =
            Applier::<Simulated>::open(machine.clone(), pending.clone(), snapshots, log.clone())
                .unwrap();
        let applied = applier.applied.clone();
        let wire = Wire {
            world: world.clone(),
            from: endpoint,
        };
        let settings = Arc::new(config.to_openraft("simulation").unwrap());
        let raft = Raft::new(endpoint.node, settings, wire.clone(), log.clone(), applier).await;
        let raft = raft.unwrap();
        let admission = Arc::new(Admission::new(&config).unwrap());
        let (proposals, queue) = mpsc::channel(admission.most_proposals());
        let proposer = Proposer {
            raft: raft.clone(),
            queue,
            log: Arc::default(),
            applied: applied.clone(),
            stamper: Box::new(Clock {
                last: 0,
                base: (0, C::now()),
                machine: machine.clone(),
                world: world.clone(),
                at: endpoint,
            }),
            leading_term: None,
            election: None,
            stalls: 0,
            machine: machine.clone(),
            opened_term: Arc::default(),
        };
        C::spawn(proposer.run());
        let router = ProposalRouter {
            metrics: raft.metrics(),
            applied,
            admission,
            pending,
            queue: proposals,
            peers: wire,
        };
        let process = Arc::new(Self {
            endpoint,
            raft,
            machine,
            router,
            log,
            disk_hangs: AtomicBool::new(false),
            has_crashed: C::watch_channel(false).0,
        });
        world.note(format_args!("{endpoint} starts"));
        world.state().running.insert(endpoint.node, process.clone());
        C::spawn(sync_periodically(world.clone(), process.clone()));
        C::spawn(purge_periodically(world.clone(), process.clone()));
        C::spawn(watch_state(world.clone(), process.clone()));
        process
    }

    /// Ends the process like a power cut: it loses what was not synced. Returns the log for the
    /// next process, and the number of lost entries.
    pub async fn crash(&self, world: &World<S>) -> (MemoryLog, usize) {
        world.state().running.remove(&self.endpoint.node);
        let (log, lost) = self.log.crash();
        let crashed = self.endpoint;
        world.note(format_args!("{crashed} crashes, {lost} entries lost"));
        self.has_crashed
            .send_if_modified(|crashed| !std::mem::replace(crashed, true));
        // Its tasks must be gone before the next process opens the same folder.
        self.raft.shutdown().await.unwrap();
        (log, lost)
    }

    /// Asks the subject for a command that fits the state of this process, and proposes it like
    /// [`Node::propose`](crate::Node::propose). A crash leaves the outcome unknown.
    pub async fn propose(
        &self,
        number: u64,
        limit: Duration,
    ) -> Result<Applied<u64>, ProposeError> {
        let command = {
            let machine = self.machine.read();
            let command = machine.world.subject.lock().command(&machine.machine);
            (number, command)
        };
        let priority = Witness::<S>::priority(&command);
        let command = postcard::to_allocvec(&command).unwrap();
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
async fn sync_periodically<S: Subject>(world: Arc<World<S>>, process: Arc<Process<S>>) {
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
async fn purge_periodically<S: Subject>(world: Arc<World<S>>, process: Arc<Process<S>>) {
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
async fn watch_state<S: Subject>(world: Arc<World<S>>, process: Arc<Process<S>>) {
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

pub(super) fn nodes() -> [NodeId; 3] {
    [1, 2, 3].map(NodeId)
}
