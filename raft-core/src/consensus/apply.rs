//! Applies committed entries to the state machine, and installs snapshots.
//!
//! The [`Applier`] also answers the proposals of this node, and publishes how far it has applied the log. It never
//! writes to the log. A machine in memory applies each command right here. A machine on disk applies a batch of entries
//! on another thread first, and the applier then handles each entry with the results.

use std::future::ready;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use ::metrics::histogram;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchSender;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{WatchReceiverOf, WatchSenderOf};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::pending::{Applied, Pending};
use super::snapshot_builder::{Builder, Snapshot, Source};
use super::state_hashes::StateHashes;
use crate::error::ProposeError;
use crate::machine::{
    AnyMachine, EntryContext, ErasedMachine, ErasedResponse, MachineFailure, SnapshotWriter,
    for_each_command,
};
use crate::metrics::APPLY_SECONDS;
use crate::runtime::blocking;
use crate::simulated_host;
use crate::storage::erased_store::ErasedStore;
use crate::storage::log::LogStore;
use crate::storage::position::{Position, Work};
use crate::storage::snapshots::{PartialSnapshot, SnapshotData, SnapshotStore};
use crate::storage::unfinished_writes::UnfinishedWrites;
use crate::timing::SharedTiming;
use crate::types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// A batch for a machine on disk ends with the entry that reaches this size.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// Estimates the size of the next snapshot. `None` while one is being made, because it has taken some of the space
/// already. Blocking.
pub(crate) type SnapshotEstimate = Arc<dyn Fn() -> io::Result<Option<u64>> + Send + Sync>;

type Item = io::Result<EntryResponder<TypeConfig>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppliedProgress {
    pub last: Option<LogId>,
    /// The time at which the last entry was applied. The proposer uses this time to detect stalls.
    pub at: Instant,
    /// How often the pause between two entries was too long to count as cluster time.
    pub stalls: u64,
    /// The highest version of commands that may be proposed: see `cluster::command_version`.
    pub command_version: u32,
}

pub(crate) type AppliedReceiver = WatchReceiverOf<TypeConfig, AppliedProgress>;
type AppliedSender = WatchSenderOf<TypeConfig, AppliedProgress>;

impl AppliedProgress {
    pub fn index(&self) -> Option<u64> {
        self.last.map(|last| last.index)
    }

    pub fn term(&self) -> u64 {
        self.last.map_or(0, |last| last.leader_id.term)
    }
}

/// The two kinds of state machine.
#[derive(Clone)]
pub(crate) enum Machine {
    InMemory(Arc<dyn ErasedMachine>),
    OnDisk(Arc<dyn ErasedStore>),
}

impl Machine {
    pub fn any(&self) -> Arc<dyn AnyMachine> {
        match self {
            Self::InMemory(machine) => machine.clone(),
            Self::OnDisk(store) => store.clone(),
        }
    }
}

pub(crate) struct Applier {
    machine: Machine,
    /// The machine's version of commands.
    understood: u32,
    pending: Arc<Pending>,
    /// In a mutex because openraft requires state machines to be `Sync`.
    publisher: Mutex<AppliedSender>,
    pub applied: AppliedReceiver,
    pub position: Position,
    /// Why this applier has stopped, if the machine is the cause. openraft keeps only a text.
    pub failure: Arc<OnceLock<MachineFailure>>,
    snapshots: SnapshotStore,
    /// The log is synced before a snapshot file gets its final name.
    log: LogStore,
    /// Bytes of commands applied since the state was last frozen.
    pub applied_bytes: Arc<AtomicU64>,
    /// The batch that a machine on disk is applying.
    pub batches: UnfinishedWrites,
    pub hashes: Arc<StateHashes>,
    pub timing: SharedTiming,
    /// openraft would apply its whole backlog after the node has stopped, and keep the directory locked meanwhile.
    pub node_stops: CancellationToken,
}

/// Loads the current snapshot, if any, into `machine`. Blocking.
pub(crate) fn load_snapshot(
    machine: Arc<dyn ErasedMachine>,
    snapshots: &SnapshotStore,
) -> io::Result<Position> {
    let Some((_, file)) = snapshots.current() else {
        return Ok(Position::default());
    };
    let position = file.position()?;
    MachineFailure::check_version(position.command_version, machine.command_version())?;
    let replace = machine.restore(&mut file.body()?)?;
    drop(replace());
    Ok(position)
}

impl Applier {
    /// `machine` has applied the log up to `position`.
    pub fn new(
        machine: Machine,
        position: Position,
        pending: Arc<Pending>,
        snapshots: SnapshotStore,
        log: LogStore,
    ) -> Self {
        let (publisher, applied) = TypeConfig::watch_channel(AppliedProgress {
            last: position.meta.last_log_id,
            at: Instant::now(),
            stalls: 0,
            command_version: position.command_version,
        });
        Self {
            understood: machine.any().command_version(),
            machine,
            pending,
            publisher: Mutex::new(publisher),
            applied,
            position,
            failure: Arc::default(),
            timing: SharedTiming::default(),
            node_stops: CancellationToken::new(),
            snapshots,
            log,
            applied_bytes: Arc::default(),
            batches: UnfinishedWrites::default(),
            hashes: Arc::default(),
        }
    }

    /// The machine, if it is on disk.
    pub fn store(&self) -> Option<Arc<dyn ErasedStore>> {
        match &self.machine {
            Machine::InMemory(_) => None,
            Machine::OnDisk(store) => Some(store.clone()),
        }
    }

    /// Captures the current state and its position. Call this while `apply` does not run.
    pub fn freeze(&self) -> BoxFuture<'static, io::Result<(SnapshotWriter, Position)>> {
        match self.machine.clone() {
            Machine::InMemory(machine) => {
                Box::pin(ready(Ok((machine.freeze(), self.position.clone()))))
            }
            Machine::OnDisk(store) => Box::pin(blocking(move || store.freeze())),
        }
    }

    pub fn snapshot_estimate(&self) -> SnapshotEstimate {
        let (machine, snapshots) = (self.machine.clone(), self.snapshots.clone());
        let applied_bytes = self.applied_bytes.clone();
        Arc::new(move || match &machine {
            _ if !snapshots.in_progress.is_empty() => Ok(None),
            Machine::OnDisk(store) => store.copy_bytes().map(Some),
            Machine::InMemory(_) => {
                let parts = [&snapshots.expected_bytes, &applied_bytes];
                Ok(Some(
                    parts.iter().map(|it| it.load(Ordering::Relaxed)).sum(),
                ))
            }
        })
    }

    async fn apply_entries(
        &mut self,
        mut entries: impl Stream<Item = Item> + Unpin,
    ) -> io::Result<()> {
        match self.machine.clone() {
            Machine::InMemory(machine) => {
                while let Some(item) = entries.next().await {
                    if let Some(host) = simulated_host::current() {
                        host.wait_for_apply().await;
                    }
                    let apply = |entry, command: &[u8]| machine.apply(entry, command);
                    let freeze = || machine.freeze_for_comparison();
                    self.apply_entry(item?, Instant::now(), apply, freeze)?;
                }
            }
            Machine::OnDisk(store) => {
                let mut entries = read_commands(&self.log, entries.try_collect().await?).fuse();
                while let Some(batch) = next_batch(&mut entries).await? {
                    if self.node_stops.is_cancelled() {
                        return Err(io::Error::other("the node has stopped"));
                    }
                    self.apply_batch(store.clone(), batch).await?;
                }
            }
        }
        Ok(())
    }

    /// Lets a machine on disk apply the entries together, and then handles each with the results.
    async fn apply_batch(
        &mut self,
        store: Arc<dyn ErasedStore>,
        batch: Vec<EntryResponder<TypeConfig>>,
    ) -> io::Result<()> {
        let (began, _running) = (Instant::now(), self.batches.begin());
        let entries: Vec<Entry> = batch.iter().map(|(entry, _)| entry.clone()).collect();
        let (responses, mut frozen) = blocking(move || store.apply(&entries)).await?;
        let mut responses = responses.into_iter();
        for item in batch {
            let respond = |_, _: &[u8]| Ok(responses.next().flatten());
            self.apply_entry(item, began, respond, || frozen.take())?;
        }
        Ok(())
    }

    /// Moves past an entry. `apply` returns the response to a command, or `None` if it is skipped.
    fn apply_entry(
        &mut self,
        (entry, responder): EntryResponder<TypeConfig>,
        began: Instant,
        mut apply: impl FnMut(EntryContext, &[u8]) -> Result<Option<ErasedResponse>, MachineFailure>,
        freeze_for_comparison: impl FnOnce() -> Option<SnapshotWriter>,
    ) -> io::Result<()> {
        let (log_id, index) = (entry.log_id, entry.log_id.index);
        let work = self.position.advance(&entry, self.understood)?;
        self.pending.reached_term(log_id.leader_id.term);
        match work {
            Work::Nothing => {}
            Work::Compare => {
                if let Some(state) = freeze_for_comparison() {
                    self.hashes.add(index, state);
                }
            }
            Work::Commands(proposal) => {
                for_each_command(log_id, proposal, |entry, id, command| {
                    let result = match apply(entry, command)? {
                        Some(response) => Ok(Applied { index, response }),
                        None => Err(ProposeError::Unknown),
                    };
                    self.pending.end_submission(id, result);
                    Ok(())
                })?;
                histogram!(APPLY_SECONDS).record(began.elapsed());
                let bytes = proposal.command.len() as u64;
                self.applied_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
        }
        self.publish_progress();
        if let Some(responder) = responder {
            responder.send(());
        }
        Ok(())
    }

    fn publish_progress(&mut self) {
        let at = Instant::now();
        self.publisher.get_mut().send_if_modified(|applied| {
            let stalled = at - applied.at > self.timing.get().commit_timeout;
            *applied = AppliedProgress {
                last: self.position.meta.last_log_id,
                at,
                stalls: applied.stalls + u64::from(stalled),
                command_version: self.position.command_version,
            };
            true
        });
    }

    async fn install(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let command_version = match (self.machine.clone(), snapshot) {
            (Machine::InMemory(machine), SnapshotData::Received(received)) => {
                self.install_file(machine, *received, meta).await?
            }
            // Only tests pass a complete file of another node.
            (Machine::InMemory(machine), SnapshotData::Whole(file)) => {
                let snapshots = self.snapshots.clone();
                let received = blocking(move || snapshots.copy(&file)).await?;
                self.install_file(machine, received, meta).await?
            }
            (Machine::OnDisk(store), SnapshotData::Restored(copy)) => {
                let command_version = copy.position.command_version;
                // Otherwise a crash could leave a state that contradicts the log.
                self.log.sync().await?;
                blocking(move || store.install(*copy)).await?;
                command_version
            }
            _ => {
                return Err(io::Error::other(
                    "this snapshot has no state for this machine",
                ));
            }
        };
        self.applied_bytes.store(0, Ordering::Relaxed);
        self.position = Position {
            meta: meta.clone(),
            command_version: self.position.command_version.max(command_version),
        };
        // The snapshot may include proposals of this node. Their responses are lost.
        self.pending.fail_all_unknown();
        if let Some(last) = meta.last_log_id {
            self.pending.reached_term(last.leader_id.term);
        }
        self.publish_progress();
        tracing::info!(snapshot = %meta, "snapshot installed");
        Ok(())
    }

    /// Returns the snapshot's version of commands.
    async fn install_file(
        &self,
        machine: Arc<dyn ErasedMachine>,
        received: PartialSnapshot,
        meta: &SnapshotMeta,
    ) -> io::Result<u32> {
        let source = received.file()?;
        let command_version = blocking(move || source.position()).await?.command_version;
        MachineFailure::check_version(command_version, self.understood)?;
        let source = received.file()?;
        let replace = blocking(move || machine.restore(&mut source.body()?)).await?;
        self.log.sync().await?;
        let (snapshots, meta) = (self.snapshots.clone(), meta.clone());
        blocking(move || snapshots.adopt(received, &meta)).await?;
        let replaced = replace();
        // Dropping a large state takes time.
        blocking(move || {
            drop(replaced);
            Ok(command_version)
        })
        .await
    }
}

/// Replaces openraft's entries by those in the log, one piece at a time: see [`LogStore::omits_commands_to_apply`].
fn read_commands(
    log: &LogStore,
    items: Vec<EntryResponder<TypeConfig>>,
) -> impl Stream<Item = Item> + use<> {
    let first = items.first().map_or(0, |(entry, _)| entry.log_id.index);
    let entries = log.entries(first..first + items.len() as u64);
    let pairs = entries.zip(stream::iter(items));
    pairs.map(|(entry, (_, responder))| Ok((entry?, responder)))
}

/// Takes the entries that a machine on disk applies together. A comparison ends a batch, because it needs the state at
/// its own entry.
async fn next_batch(
    entries: &mut (impl Stream<Item = Item> + Unpin),
) -> io::Result<Option<Vec<EntryResponder<TypeConfig>>>> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while let Some(item) = entries.next().await {
        let item = item?;
        let is_last = match &item.0.payload {
            EntryPayload::Normal(proposal) => {
                bytes += proposal.command.len();
                bytes >= MAX_BATCH_BYTES || proposal.is_comparison()
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => false,
        };
        batch.push(item);
        if is_last {
            break;
        }
    }
    Ok((!batch.is_empty()).then_some(batch))
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.pending.fail_all_unknown();
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let meta = self.position.meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = Item> + Unpin + Send,
    {
        let applied = self.apply_entries(entries).await;
        applied.inspect_err(|error| MachineFailure::note(&self.failure, error))
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let added = self.applied_bytes.swap(0, Ordering::Relaxed);
        // `apply` cannot run at the same time, so the state matches its position.
        let source = match &self.machine {
            Machine::InMemory(machine) => {
                let expected_bytes = &self.snapshots.expected_bytes;
                expected_bytes.fetch_add(added, Ordering::Relaxed);
                Source::Frozen(machine.freeze())
            }
            Machine::OnDisk(store) => Source::OnDisk(store.clone()),
        };
        Builder {
            source: Mutex::new(Some(source)),
            position: self.position.clone(),
            snapshots: self.snapshots.clone(),
            log: self.log.clone(),
            failure: self.failure.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let installed = self.install(meta, snapshot).await;
        installed.inspect_err(|error| MachineFailure::note(&self.failure, error))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(match &self.machine {
            // The file is not verified here, because `apply` waits for this call. The file was verified when it was
            // written, received or found at the start, and the receiver verifies it again.
            Machine::InMemory(_) => self.snapshots.current().map(|(meta, file)| Snapshot {
                meta,
                snapshot: SnapshotData::Whole(file),
            }),
            // openraft may purge the log up to this position, so it must be durable.
            Machine::OnDisk(store) => {
                let meta = store.synced();
                meta.last_log_id.map(|_| Snapshot {
                    meta,
                    snapshot: SnapshotData::OnDemand(store.clone()),
                })
            }
        })
    }
}
