//! Writes, verifies and replaces the snapshot files of a node.
//!
//! A file is written under a temporary name, checksummed, synced and renamed. Then the folder is synced. So a file with
//! the name of a snapshot is always complete. Only the newest snapshot is kept. An older snapshot that is being sent
//! remains readable, because its file is still open.
//!
//! A snapshot is a [checksummed file](crate::storage::checksummed_file). Its header is the metadata, followed by the
//! cluster's version of commands if that has been raised. Its body is the state of the state machine.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufWriter, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::error::with_context;
use crate::machine::MachineFailure;
use crate::metrics::SnapshotProgress;
use crate::storage::checksummed_file;
use crate::storage::durable_fs;
use crate::storage::erased_store::{ErasedStore, RestoredCopy};
use crate::storage::position::Position;
use crate::storage::unfinished_writes::{UnfinishedWrite, UnfinishedWrites};
use crate::types::format::default_if_absent;
use crate::types::{FIRST_COMMAND_VERSION, SnapshotMeta, format};

const MAGIC: &checksummed_file::Magic = b"PALISNAP";
const SUFFIX: &str = "snapshot";
/// A growing file is synced each time it has grown by this many bytes. A single sync at the end would block the syncs
/// of the log for seconds.
const SYNC_BYTES: u64 = 8 << 20;

#[derive(Serialize, Deserialize)]
struct Header {
    #[serde(with = "format")]
    meta: SnapshotMeta,
    // Older builds neither write nor read this field.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "default_if_absent"
    )]
    command_version: Option<u32>,
}

impl From<Header> for Position {
    fn from(header: Header) -> Self {
        Self {
            meta: header.meta,
            command_version: header.command_version.unwrap_or(FIRST_COMMAND_VERSION),
        }
    }
}

/// A complete snapshot file. It remains readable after a newer snapshot has replaced it.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub path: PathBuf,
    file: Arc<File>,
}

/// A snapshot, as openraft passes it around. The boxes keep it small, because each commit in openraft's queue has room for one.
pub(crate) enum SnapshotData {
    /// A file in the snapshot folder.
    Whole(SnapshotFile),
    /// A file that was received and verified, but does not have its final name yet.
    Received(Box<PartialSnapshot>),
    /// The files that a machine on disk has made of a received snapshot.
    Restored(Box<RestoredCopy>),
    /// A machine on disk, which is copied when a follower is ready. The copy may be newer than the metadata.
    OnDemand(Arc<dyn ErasedStore>),
    /// No data. openraft uses only the metadata of a snapshot that it has asked to build.
    Absent,
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    folder: PathBuf,
    current: Arc<Mutex<Option<(SnapshotMeta, SnapshotFile)>>>,
    pub writes: UnfinishedWrites,
    /// The size of the newest snapshot, plus that of the commands in later snapshots that are not complete.
    pub expected_bytes: Arc<AtomicU64>,
    /// The snapshots that are being built, received, installed, or copied from a machine on disk.
    pub in_progress: UnfinishedWrites,
    /// The snapshots that a machine on disk is restoring while they arrive.
    pub restoring: UnfinishedWrites,
    has_failed_copy: Arc<AtomicBool>,
    /// Free space that a large snapshot must leave to the log. With 0, nothing is checked.
    pub reserve_bytes: u64,
}

/// A snapshot file under a temporary name. Dropping it before [`SnapshotStore::adopt`] removes the file.
#[derive(Debug)]
pub(crate) struct PartialSnapshot {
    file: NamedTempFile,
    unsynced: u64,
    progress: SnapshotProgress,
    store: SnapshotStore,
    _in_progress: UnfinishedWrite,
}

/// Writes the contents of a snapshot file. Blocking.
pub(crate) fn write_snapshot(
    out: &mut dyn Write,
    meta: &SnapshotMeta,
    command_version: u32,
    state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let header = Header {
        meta: meta.clone(),
        command_version: (command_version > FIRST_COMMAND_VERSION).then_some(command_version),
    };
    checksummed_file::write(out, MAGIC, &header, state)
}

/// Reads a snapshot while it arrives: see [`checksummed_file::stream`]. Blocking.
pub(crate) fn stream_snapshot(input: impl BufRead) -> io::Result<(Position, impl Read)> {
    let (header, body) = checksummed_file::stream::<Header, _>(input, MAGIC, "its header")?;
    Ok((header.into(), body))
}

impl SnapshotStore {
    /// Opens or creates the folder and removes incomplete files.
    pub fn open(folder: &Path) -> io::Result<Self> {
        durable_fs::create_private(folder, durable_fs::OWNER_AND_GROUP)?;
        for partial in durable_fs::files(folder, "partial")? {
            fs::remove_file(partial)?;
        }
        Ok(Self::existing(folder))
    }

    /// Opens the folder for inspection, without creating or removing anything.
    pub fn existing(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            current: Arc::default(),
            writes: UnfinishedWrites::default(),
            expected_bytes: Arc::default(),
            in_progress: UnfinishedWrites::default(),
            restoring: UnfinishedWrites::default(),
            has_failed_copy: Arc::default(),
            reserve_bytes: 0,
        }
    }

    /// Verifies the newest snapshot and returns it with its metadata. Fails if the newest file is damaged. An older
    /// snapshot cannot replace it, because the log entries after the older snapshot may have been purged.
    pub fn newest(&self) -> io::Result<Option<(SnapshotMeta, SnapshotFile)>> {
        let Some(path) = self.files()?.pop() else {
            return Ok(None);
        };
        let snapshot = SnapshotFile::open(&path)?;
        self.expected_bytes
            .store(snapshot.bytes()?, Ordering::Relaxed);
        let found = (snapshot.verify()?, snapshot);
        *self.current.lock() = Some(found.clone());
        Ok(Some(found))
    }

    /// The newest snapshot, without verifying it again.
    pub fn current(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.current.lock().clone()
    }

    /// Whether the last copy of a machine on disk has failed.
    pub fn has_failed_copy(&self) -> bool {
        self.has_failed_copy.load(Ordering::Relaxed)
    }

    /// Records how a copy of a machine on disk has ended. An error of its destination, such as a lost connection, says nothing
    /// about the machine.
    pub fn note_copy(&self, result: Result<(), &io::Error>) {
        match result {
            Ok(()) => self.has_failed_copy.store(false, Ordering::Relaxed),
            Err(error) if MachineFailure::of(error).is_some() => {
                self.has_failed_copy.store(true, Ordering::Relaxed);
                tracing::error!(
                    %error,
                    "this node cannot copy its state for a follower or a backup, and is unhealthy until it can. If its \
                     files are corrupt, replace the node"
                );
            }
            Err(_) => {}
        }
    }

    /// Deletes all snapshots, durably. Blocking.
    pub fn clear(&self) -> io::Result<()> {
        *self.current.lock() = None;
        for file in self.files()? {
            fs::remove_file(file)?;
        }
        durable_fs::sync(&self.folder)
    }

    /// Returns the snapshot files, sorted by log index. Each name begins with the zero-padded index.
    fn files(&self) -> io::Result<Vec<PathBuf>> {
        durable_fs::files(&self.folder, SUFFIX)
    }

    /// Fails with `StorageFull` unless `missing_bytes` can be written without using the reserve. `used_bytes` measures what
    /// the snapshot has taken already. Blocking.
    pub fn check_space(
        &self,
        missing_bytes: u64,
        used_bytes: impl FnOnce() -> io::Result<u64>,
    ) -> io::Result<()> {
        if self.reserve_bytes == 0 {
            return Ok(());
        }
        let free = durable_fs::free_bytes(&self.folder)?;
        let needed = missing_bytes.saturating_add(self.reserve_bytes);
        if free < needed {
            let used = used_bytes()?;
            let why = format!(
                "the disk has too little space for a snapshot: it needs at least {} MiB, and {} MiB are free",
                needed.saturating_add(used).div_ceil(1 << 20),
                (free + used) >> 20
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        Ok(())
    }

    /// Like [`check_space`](Self::check_space), for a snapshot of about `bytes` that is about to arrive. Blocking.
    pub fn check_space_to_receive(&self, bytes: u64) -> io::Result<()> {
        if bytes < SYNC_BYTES {
            return Ok(());
        }
        self.check_space(bytes, || Ok(0))
    }

    /// Creates a file for a snapshot of about `bytes` that is about to arrive. Blocking.
    pub fn receive(&self, bytes: u64) -> io::Result<PartialSnapshot> {
        self.check_space_to_receive(bytes)?;
        self.begin(SnapshotProgress::begin("receive", None, bytes))
    }

    fn begin(&self, progress: SnapshotProgress) -> io::Result<PartialSnapshot> {
        let mut file = tempfile::Builder::new();
        // Whoever may read the directory may read this file, too.
        let file = file
            .suffix(".partial")
            .permissions(Permissions::from_mode(0o644));
        Ok(PartialSnapshot {
            file: file.tempfile_in(&self.folder)?,
            unsynced: 0,
            progress,
            store: self.clone(),
            _in_progress: self.in_progress.begin(),
        })
    }

    /// Copies a snapshot from another folder. Blocking.
    pub fn copy(&self, source: &SnapshotFile) -> io::Result<PartialSnapshot> {
        let mut partial = self.receive(source.bytes()?)?;
        let mut source = checksummed_file::read_from(&source.file, 0);
        io::copy(&mut source, &mut partial)?;
        Ok(partial)
    }

    /// Writes a snapshot, ready to [`adopt`](Self::adopt). Blocking.
    pub fn build(
        &self,
        meta: &SnapshotMeta,
        command_version: u32,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<PartialSnapshot> {
        let mut partial = self.begin(SnapshotProgress::begin("build", None, 0))?;
        let mut out = BufWriter::with_capacity(1 << 20, &mut partial);
        write_snapshot(&mut out, meta, command_version, write)?;
        out.flush()?;
        drop(out);
        Ok(partial)
    }

    /// Gives a complete, verified file its final name, durably, and removes older snapshots. Blocking.
    ///
    /// The caller must have synced the log. Otherwise, a crash could leave a snapshot that contradicts the log.
    pub fn adopt(&self, partial: PartialSnapshot, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        let _write = self.writes.begin();
        partial.file.as_file().sync_all()?;
        let (index, term) = meta
            .last_log_id
            .map_or((0, 0), |log_id| (log_id.index, log_id.leader_id.term));
        let path = self.folder.join(format!("{index:020}-{term}.{SUFFIX}"));
        partial.file.persist(&path)?;
        durable_fs::sync(&self.folder)?;
        let adopted = SnapshotFile::open(&path)?;
        let (files, bytes) = (self.files()?, adopted.bytes()?);
        {
            let mut current = self.current.lock();
            let newer = |(current, _): &(SnapshotMeta, _)| current.last_log_id > meta.last_log_id;
            // While this snapshot was being built, the node may have received a newer snapshot.
            if !current.as_ref().is_some_and(newer) {
                *current = Some((meta.clone(), adopted.clone()));
                self.expected_bytes.store(bytes, Ordering::Relaxed);
            }
        }
        for older in files.iter().filter(|file| **file < path) {
            fs::remove_file(older)?;
        }
        partial.progress.finish();
        Ok(adopted)
    }
}

impl PartialSnapshot {
    /// Appends received bytes. Blocking.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let _write = self.store.writes.begin();
        self.file.write_all(bytes)?;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_BYTES {
            self.file.as_file().sync_data()?;
            self.unsynced = 0;
            let used_bytes = || Ok(self.file.as_file().metadata()?.len());
            self.store.check_space(0, used_bytes)?;
        }
        self.progress.add(bytes.len());
        Ok(())
    }

    /// Verifies the file and returns its metadata. Blocking.
    pub fn verify(&self) -> io::Result<SnapshotMeta> {
        self.file()?.verify()
    }

    /// The file, readable under its temporary name.
    pub fn file(&self) -> io::Result<SnapshotFile> {
        Ok(SnapshotFile {
            path: self.file.path().to_owned(),
            file: Arc::new(self.file.as_file().try_clone()?),
        })
    }
}

impl Write for PartialSnapshot {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.append(buffer)?;
        Ok(buffer.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            file: Arc::new(File::open(path)?),
        })
    }

    fn with_path(&self, error: io::Error) -> io::Error {
        with_context(format_args!("snapshot {}", self.path.display()), error)
    }

    pub fn bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Reads up to `buffer.len()` bytes at `offset`. Blocking.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        std::os::unix::fs::FileExt::read_at(&*self.file, buffer, offset)
    }

    /// Returns a reader for the state of the state machine. Blocking.
    pub fn body(&self) -> io::Result<impl Read + use<>> {
        checksummed_file::body(&self.file, MAGIC).map_err(|error| self.with_path(error))
    }

    /// The position at which the snapshot was taken. The file must have been verified. Blocking.
    pub fn position(&self) -> io::Result<Position> {
        let header = checksummed_file::header::<Header>(&self.file, MAGIC, "its header");
        Ok(header.map_err(|error| self.with_path(error))?.into())
    }

    /// Verifies length and checksum and returns the metadata. Blocking.
    pub fn verify(&self) -> io::Result<SnapshotMeta> {
        let header: Header = checksummed_file::verify(&self.file, MAGIC, "its header")
            .map_err(|error| self.with_path(error))?;
        Ok(header.meta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    #[test]
    fn header_has_the_bytes_of_released_builds() {
        let bytes = [
            1, 2, 7, 1, 1, 4, 1, 1, 5, 1, 5, 1, b'n', 1, b'a', 0, 0, 1, 3,
        ];
        let header: Header = postcard::from_bytes(&bytes).unwrap();
        let members = &header.meta.last_membership;
        assert_eq!(header.meta.last_log_id.unwrap().index, 7);
        assert_eq!(members.log_id().unwrap().index, 4);
        assert_eq!(members.nodes().next().unwrap().1.to_string(), "n@a");
        assert_eq!(header.command_version, Some(3));
        assert_eq!(postcard::to_vec(&header).unwrap(), bytes);
    }

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: Some(LogId::new(2.into(), index)),
            last_membership: Default::default(),
        }
    }

    fn build(store: &SnapshotStore, index: u64, body: &[u8]) -> SnapshotFile {
        let partial = store
            .build(&meta(index), FIRST_COMMAND_VERSION, |out| {
                out.write_all(body)
            })
            .unwrap();
        assert_eq!(partial.verify().unwrap(), meta(index));
        store.adopt(partial, &meta(index)).unwrap()
    }

    #[test]
    fn receive_says_how_much_space_it_needs() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = SnapshotStore::open(folder.path()).unwrap();
        store.reserve_bytes = 1 << 20;
        store.receive(SYNC_BYTES).unwrap();
        let error = store.receive(1 << 50).unwrap_err().to_string();
        assert!(error.contains("at least 1073741825 MiB"), "{error}");
    }

    #[test]
    fn adopt_keeps_only_the_newest_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(folder.path()).unwrap();
        let older = build(&store, 9, b"nine");
        build(&store, 10, b"ten");
        older.verify().unwrap();
        // Left by a process that was killed.
        fs::write(folder.path().join("0.partial"), b"half").unwrap();
        let (found, file) = SnapshotStore::open(folder.path())
            .unwrap()
            .newest()
            .unwrap()
            .unwrap();
        assert_eq!(found, meta(10));
        let mut body = Vec::new();
        file.body().unwrap().read_to_end(&mut body).unwrap();
        assert_eq!(body, b"ten");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
