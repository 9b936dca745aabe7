//! Opens and replaces the files of a running node's machine, and lets one call at a time use them.

use std::any::type_name;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use openraft::{EntryPayload, LogIdOptionExt};
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

use super::copy_size::CopySize;
use super::directory::{self, STATE};
use super::opened::{Opened, Origin};
use super::{DiskError, DiskStateMachine, received};
use crate::error::corrupt_data;
use crate::failure::StartError;
use crate::machine::{AnyMachine, Build, SnapshotWriter};
use crate::storage::directory_lock::open_locked;
use crate::storage::erased_store::{ErasedStore, Responses, RestoredCopy};
use crate::storage::log::LogStore;
use crate::storage::partial_directory::{self, PartialDirectory};
use crate::storage::position::Position;
use crate::storage::snapshots::SnapshotStore;
use crate::types::{Entry, NodeId, SnapshotMeta};

type BoxedOpen<M> = Box<dyn Fn(&Path) -> Result<M, DiskError> + Send + Sync>;

pub(super) struct Store<M> {
    open: BoxedOpen<M>,
    state: PathBuf,
    /// Set at the start.
    snapshots: OnceLock<SnapshotStore>,
    /// `None` before the start, and after a failure.
    opened: Mutex<Option<Opened<M>>>,
    /// The machine for reads. An installation holds this lock, because it deletes the machine's files.
    pub readable: Arc<RwLock<Option<Arc<M>>>>,
    synced: Mutex<SnapshotMeta>,
    is_comparable: AtomicBool,
    /// The last measurement, if it was completed.
    copy_size: Mutex<Option<CopySize>>,
    /// A batch or a read can outlive its node, and must keep the next node from the files. This is the last field, so that
    /// the machine is closed first.
    lock: OnceLock<File>,
}

impl<M: DiskStateMachine> Store<M> {
    pub fn new(data_directory: &Path, open: BoxedOpen<M>) -> Self {
        Self {
            open,
            state: data_directory.join(STATE),
            snapshots: OnceLock::new(),
            opened: Mutex::default(),
            readable: Arc::default(),
            synced: Mutex::default(),
            is_comparable: AtomicBool::default(),
            copy_size: Mutex::default(),
            lock: OnceLock::new(),
        }
    }

    fn open_files(
        &self,
        node: NodeId,
        log: &LogStore,
        snapshots: &SnapshotStore,
    ) -> io::Result<Opened<M>> {
        if let Some((_, snapshot)) = snapshots.current() {
            // 0.7.0 stored the leader's snapshot as a file, after the leader's vote.
            let origin = if log.is_blank() {
                Origin::Backup
            } else {
                Origin::Leader
            };
            let index = snapshot.position()?.index().unwrap_or(0);
            let directory = directory::renew(&self.state, index)?;
            let opened = Opened::install(&self.open, directory, node, (&snapshot, origin))?;
            snapshots.clear()?;
            return Ok(opened);
        }
        // Nothing was applied yet. A crash may have left some files half created.
        if log.is_blank() && !directory::is_restored(&self.state)? {
            return Opened::create(&self.open, directory::renew(&self.state, 0)?, node);
        }
        let directory = directory::current(&self.state)?;
        let opened = Opened::resume(&self.open, directory.clone(), &directory, node)?;
        check_matches_log(&opened.ledger.position, log, &directory)?;
        // After a crash of the process, the newest batches may be only in the page cache.
        opened.sync()?;
        directory::remove_replaced(&self.state)?;
        Ok(opened)
    }

    /// Lets `work` use the machine. If it fails, so do all later calls.
    fn with_machine<T>(&self, work: impl FnOnce(&mut Opened<M>) -> io::Result<T>) -> io::Result<T> {
        let mut slot = self.opened.lock();
        let mut opened = slot.take().ok_or_else(has_failed)?;
        let result = work(&mut opened)?;
        *slot = Some(opened);
        Ok(result)
    }
}

/// Blocking.
pub(super) fn build_of<M: DiskStateMachine>() -> Build {
    Build::new(type_name::<M>(), M::COMMAND_VERSION, M::BUILDS_AGREE)
}

fn has_failed() -> io::Error {
    io::Error::other("the state machine has failed earlier")
}

/// The state may be ahead of the log, because a node applies committed entries before it has synced them itself.
fn check_matches_log(position: &Position, log: &LogStore, directory: &Path) -> io::Result<()> {
    let last = position.meta.last_log_id;
    let voted_term = log.vote().map_or(0, |vote| vote.leader_id().term);
    let why = if log.is_purged(last.next_index()) {
        "older than the first entry of the log, so they were rolled back, or `sync` has not made them durable"
    } else if last.is_some_and(|last| last.leader_id.term > voted_term) {
        "from a later term than the node's last vote, so the log was rolled back"
    } else {
        return Ok(());
    };
    let directory = directory.display();
    Err(corrupt_data(format!("{directory}: these files are {why}")))
}

impl<M: DiskStateMachine> AnyMachine for Store<M> {
    fn command_version(&self) -> u32 {
        M::COMMAND_VERSION
    }

    fn build(&self) -> Build {
        build_of::<M>()
    }

    fn is_comparable(&self) -> bool {
        self.is_comparable.load(Ordering::Relaxed)
    }

    fn before_handover(&self, _: u32) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    fn after_election(&self, _: u32) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }
}

impl<M: DiskStateMachine> ErasedStore for Store<M> {
    fn open(
        &self,
        node: NodeId,
        log: &LogStore,
        snapshots: &SnapshotStore,
    ) -> Result<Position, StartError> {
        if !log.is_blank() && !self.state.try_exists()? {
            return Err(directory::missing(&self.state).into());
        }
        let lock = open_locked(&self.state)?;
        self.lock.get_or_init(|| lock);
        self.snapshots.get_or_init(|| snapshots.clone());
        partial_directory::remove_all(&self.state)?;
        let opened = self.open_files(node, log, snapshots)?;
        let is_comparable = opened.freeze_for_comparison().is_some();
        self.is_comparable.store(is_comparable, Ordering::Relaxed);
        let position = opened.ledger.position.clone();
        *self.synced.lock() = position.meta.clone();
        *self.readable.blocking_write() = Some(opened.machine.clone());
        *self.opened.lock() = Some(opened);
        Ok(position)
    }

    fn apply(&self, entries: &[Entry]) -> io::Result<(Responses, Option<SnapshotWriter>)> {
        self.with_machine(|opened| {
            let responses = opened.apply(entries)?;
            let frozen = match entries.last().map(|entry| &entry.payload) {
                Some(EntryPayload::Normal(it)) if it.is_comparison() => {
                    opened.freeze_for_comparison()
                }
                _ => None,
            };
            Ok((responses, frozen))
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with_machine(|opened| {
            opened.sync()?;
            *self.synced.lock() = opened.ledger.position.meta.clone();
            Ok(())
        })
    }

    fn synced(&self) -> SnapshotMeta {
        self.synced.lock().clone()
    }

    fn freeze(&self) -> io::Result<(SnapshotWriter, Position)> {
        let slot = self.opened.lock();
        let opened = slot.as_ref().ok_or_else(has_failed)?;
        let snapshots = self.snapshots.get().ok_or_else(has_failed)?;
        // The machine may need temporary files for the copy.
        let (in_progress, snapshots) = (snapshots.in_progress.begin(), snapshots.clone());
        let write = opened.freeze();
        let write = write.inspect_err(|error| snapshots.note_copy(Err(error)))?;
        let write: SnapshotWriter = Box::new(move |out| {
            let _in_progress = in_progress;
            let written = write(out);
            snapshots.note_copy(written.as_ref().copied());
            written
        });
        Ok((write, opened.ledger.position.clone()))
    }

    fn has_failed_to_copy(&self) -> bool {
        self.snapshots
            .get()
            .is_some_and(SnapshotStore::has_failed_copy)
    }

    fn restore(&self, chunks: &mut dyn Iterator<Item = Bytes>) -> io::Result<RestoredCopy> {
        let snapshots = self.snapshots.get().ok_or_else(has_failed)?;
        received::restore::<M>(snapshots, chunks, |position| {
            // Under this lock, no installation can make the directory for this index the current one.
            let slot = self.opened.lock();
            let applied = slot
                .as_ref()
                .ok_or_else(has_failed)?
                .ledger
                .position
                .index();
            let index = position.index().filter(|index| Some(*index) > applied);
            let create = |index: u64| PartialDirectory::create(self.state.join(index.to_string()));
            index.map(create).transpose()
        })
    }

    fn install(&self, copy: RestoredCopy) -> io::Result<()> {
        let files = copy.files?;
        let (mut slot, mut readable) = (self.opened.lock(), self.readable.blocking_write());
        let node = slot.take().ok_or_else(has_failed)?.ledger.node;
        *readable = None;
        *self.copy_size.lock() = None;
        let copy = (copy.position, Origin::Leader);
        let opened = Opened::adopt(&self.open, files.path().to_owned(), node, copy)?;
        files.complete()?;
        directory::remove_replaced(&self.state)?;
        *self.synced.lock() = opened.ledger.position.meta.clone();
        *readable = Some(opened.machine.clone());
        *slot = Some(opened);
        Ok(())
    }

    fn file_bytes(&self) -> io::Result<u64> {
        directory::bytes(&self.state)
    }

    fn copy_bytes(&self) -> io::Result<u64> {
        let (file_bytes, measured) = (self.file_bytes()?, *self.copy_size.lock());
        Ok(measured.map_or(file_bytes, |size| size.estimate(file_bytes)))
    }

    fn measure_copy(&self, floor_bytes: u64, cancelled: &CancellationToken) -> io::Result<()> {
        let snapshots = self.snapshots.get().ok_or_else(has_failed)?;
        let _in_progress = snapshots.in_progress.begin();
        // A copy from the leader needs the space more.
        let is_wanted = || !cancelled.is_cancelled() && snapshots.restoring.is_empty();
        let (frozen, _) = self.freeze()?;
        let measured = CopySize::measure::<M>(&self.state, frozen, floor_bytes, &is_wanted);
        *self.copy_size.lock() = measured.as_ref().ok().copied().flatten();
        measured.map(drop)
    }
}
