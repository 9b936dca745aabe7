//! Applies committed entries to the state machine, and builds and installs snapshots.
//!
//! The [`Applier`] also answers the proposals of this node, and publishes how far it has applied the log. It never
//! writes to the log.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use ::metrics::histogram;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{WatchReceiverOf, WatchSenderOf};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::free_space::SnapshotEstimate;
use crate::consensus::pending::{Applied, Pending};
use crate::consensus::state_hashes::StateHashes;
use crate::error::ProposeError;
use crate::machine::{ErasedMachine, MachineFailure, SnapshotWriter, for_each_command};
use crate::metrics::APPLY_SECONDS;
use crate::runtime::blocking;
use crate::storage::log::{LogStore, check_follows};
use crate::storage::snapshots::{SnapshotData, SnapshotStore};
use crate::timing::SharedTiming;
use crate::types::{
    FIRST_COMMAND_VERSION, LogId, Proposal, SnapshotMeta, StoredMembership, TypeConfig,
};

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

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

pub(crate) struct Applier {
    machine: Arc<dyn ErasedMachine>,
    pending: Arc<Pending>,
    /// In a mutex because openraft requires state machines to be `Sync`.
    publisher: Mutex<AppliedSender>,
    pub applied: AppliedReceiver,
    membership: StoredMembership,
    command_version: u32,
    /// Why this applier has stopped, if the machine is the cause. openraft keeps only a text.
    pub failure: Arc<OnceLock<MachineFailure>>,
    snapshots: SnapshotStore,
    /// The log is synced before a snapshot file gets its final name.
    log: LogStore,
    /// Bytes of commands applied since the state was last frozen.
    pub applied_bytes: Arc<AtomicU64>,
    pub hashes: Arc<StateHashes>,
    pub timing: SharedTiming,
}

impl Applier {
    /// Loads the current snapshot, if any, into `machine`. Blocking.
    pub fn open(
        machine: Arc<dyn ErasedMachine>,
        pending: Arc<Pending>,
        snapshots: SnapshotStore,
        log: LogStore,
    ) -> io::Result<Self> {
        let mut last = None;
        let mut membership = StoredMembership::default();
        let mut command_version = FIRST_COMMAND_VERSION;
        if let Some((meta, file)) = snapshots.current() {
            command_version = file.command_version()?;
            MachineFailure::check_version(command_version, machine.command_version())?;
            last = meta.last_log_id;
            membership = meta.last_membership;
            let replace = machine.clone().restore(&mut file.body()?)?;
            drop(replace());
        }
        let (publisher, applied) = TypeConfig::watch_channel(AppliedProgress {
            last,
            at: Instant::now(),
            stalls: 0,
            command_version,
        });
        Ok(Self {
            machine,
            pending,
            publisher: Mutex::new(publisher),
            applied,
            membership,
            command_version,
            failure: Arc::default(),
            timing: SharedTiming::default(),
            snapshots,
            log,
            applied_bytes: Arc::default(),
            hashes: Arc::default(),
        })
    }

    /// Returns the current state and its metadata. They match only if `apply` does not run at the same time.
    pub fn freeze(&self) -> (SnapshotWriter, SnapshotMeta) {
        let meta = SnapshotMeta {
            last_log_id: self.applied.borrow_watched().last,
            last_membership: self.membership.clone(),
        };
        (self.machine.freeze(), meta)
    }

    pub fn snapshot_estimate(&self) -> SnapshotEstimate {
        let parts = [&self.snapshots.expected_bytes, &self.applied_bytes].map(Arc::clone);
        Arc::new(move || Ok(parts.iter().map(|it| it.load(Ordering::Relaxed)).sum()))
    }

    fn record(&self, failure: MachineFailure) -> io::Error {
        self.failure.get_or_init(|| failure).clone().into()
    }

    fn check_version(&self, version: u32) -> io::Result<()> {
        MachineFailure::check_version(version, self.machine.command_version())
            .map_err(|failure| self.record(failure))
    }

    fn apply_commands(&self, log_id: LogId, proposal: &Proposal) -> io::Result<()> {
        let began = Instant::now();
        for_each_command(log_id, proposal, |entry, id, command| {
            let response = self.machine.apply(entry, command);
            let index = entry.index;
            let result = match response.map_err(|failure| self.record(failure))? {
                Some(response) => Ok(Applied { index, response }),
                None => Err(ProposeError::Unknown),
            };
            self.pending.end_submission(id, result);
            Ok(())
        })?;
        histogram!(APPLY_SECONDS).record(began.elapsed());
        let bytes = proposal.command.len() as u64;
        self.applied_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn publish_progress(&mut self, last: Option<LogId>) {
        let at = Instant::now();
        self.publisher.get_mut().send_if_modified(|applied| {
            let stalled = at - applied.at > self.timing.get().commit_timeout;
            *applied = AppliedProgress {
                last,
                at,
                stalls: applied.stalls + u64::from(stalled),
                command_version: self.command_version,
            };
            true
        });
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.pending.fail_all_unknown();
    }
}

/// Notes the reason of an error in `failure`, if the machine is to blame.
fn note_machine_failure(failure: &OnceLock<MachineFailure>, error: &io::Error) {
    if let Some(of_machine) = MachineFailure::of(error) {
        failure.get_or_init(|| of_machine.clone());
    }
}

/// A frozen state and its metadata, to be written on a blocking thread.
pub(crate) struct Builder {
    // In a mutex because openraft requires builders to be `Sync`.
    writer: Mutex<Option<SnapshotWriter>>,
    meta: SnapshotMeta,
    command_version: u32,
    snapshots: SnapshotStore,
    log: LogStore,
    failure: Arc<OnceLock<MachineFailure>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let writer = self
            .writer
            .get_mut()
            .take()
            .ok_or_else(|| io::Error::other("this frozen state was built already"))?;
        let (snapshots, meta) = (self.snapshots.clone(), self.meta.clone());
        let version = self.command_version;
        let partial = match blocking(move || snapshots.build(&meta, version, writer)).await {
            // An error would stop the node, and again after each restart.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::error!(%error, "no snapshot was taken, so the log is not purged; free space");
                let meta = self.snapshots.current().map(|(meta, _)| meta);
                return Ok(Snapshot {
                    meta: meta.unwrap_or_default(),
                    snapshot: SnapshotData::Absent,
                });
            }
            built => built.inspect_err(|error| note_machine_failure(&self.failure, error))?,
        };
        self.log.sync().await?;
        let (snapshots, meta) = (self.snapshots.clone(), self.meta.clone());
        let file = blocking(move || snapshots.adopt(partial, &meta)).await?;
        tracing::info!(snapshot = %self.meta, "snapshot built");
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData::Whole(file),
        })
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.borrow_watched().last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let log_id = entry.log_id;
            check_follows(self.applied.borrow_watched().last, log_id)?;
            self.pending.reached_term(log_id.leader_id.term);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(log_id), membership);
                }
                EntryPayload::Normal(proposal) if proposal.is_checkpoint() => {
                    if let Some(state) = self.machine.freeze_for_comparison() {
                        self.hashes.add(log_id.index, state);
                    }
                }
                EntryPayload::Normal(proposal) => match proposal.raised_version() {
                    Some(version) => {
                        self.check_version(version)?;
                        self.command_version = self.command_version.max(version);
                    }
                    None => self.apply_commands(log_id, &proposal)?,
                },
            }
            self.publish_progress(Some(log_id));
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let added = self.applied_bytes.swap(0, Ordering::Relaxed);
        self.snapshots
            .expected_bytes
            .fetch_add(added, Ordering::Relaxed);
        // `apply` cannot run at the same time, so the state matches its metadata.
        let (writer, meta) = self.freeze();
        Builder {
            writer: Mutex::new(Some(writer)),
            meta,
            command_version: self.command_version,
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
        let snapshots = self.snapshots.clone();
        let received = match snapshot {
            SnapshotData::Received(received) => received,
            // Only tests pass a complete file of another node.
            SnapshotData::Whole(file) => blocking(move || snapshots.copy(&file)).await?,
            _ => return Err(io::Error::other("this snapshot has no file")),
        };
        let source = received.file()?;
        let command_version = blocking(move || source.command_version()).await?;
        self.check_version(command_version)?;
        let (machine, source) = (self.machine.clone(), received.file()?);
        let replace = blocking(move || machine.restore(&mut source.body()?))
            .await
            .inspect_err(|error| note_machine_failure(&self.failure, error))?;
        self.log.sync().await?;
        let (snapshots, adopted) = (self.snapshots.clone(), meta.clone());
        blocking(move || snapshots.adopt(received, &adopted)).await?;
        let replaced = replace();
        // Dropping a large state takes time.
        blocking(move || {
            drop(replaced);
            Ok(())
        })
        .await?;
        self.applied_bytes.store(0, Ordering::Relaxed);
        self.membership = meta.last_membership.clone();
        self.command_version = self.command_version.max(command_version);
        // The snapshot may include proposals of this node. Their responses are lost.
        self.pending.fail_all_unknown();
        if let Some(last) = meta.last_log_id {
            self.pending.reached_term(last.leader_id.term);
        }
        self.publish_progress(meta.last_log_id);
        tracing::info!(snapshot = %meta, "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        // The file is not verified here, because `apply` waits for this call. The file was verified when it was
        // written, received or found at the start, and the receiver verifies it again.
        Ok(self.snapshots.current().map(|(meta, file)| Snapshot {
            meta,
            snapshot: SnapshotData::Whole(file),
        }))
    }
}
