//! Simulates a power cut from outside the process under test.

use crate::disk::{Disk, Fsync};
use crate::durable::{DirectoryId, Durable, DurableFile, Entry, EntryKind, Inode, files_among};
use crate::error::{Error, Result};
use crate::hard_links::{HardLinks, directory_id};
use crate::report::{Report, compare, survey};
use crate::watch::watch;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long the watching thread may take to notice that a program has ended.
const END_LIMIT: Duration = Duration::from_secs(1);

/// A disk writes a sector whole or not at all.
const SECTOR_BYTES: u64 = 512;

/// Says how many of a file's unsynced bytes reached the disk before the cut. The unsynced bytes are counted in this
/// order: first the bytes that overwrote synced bytes, in the order of the writes, then the appended bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tear {
    /// The number of unsynced bytes that are kept, counted from the first. Overwrites are kept in whole sectors only.
    pub kept_bytes: u64,
    /// This many of the last kept bytes were not written after all. Where the file has grown, they are zeros.
    pub zeroed_bytes: u64,
}

/// A directory that will lose power. The crate's documentation says what survives.
#[derive(Debug, Clone)]
pub struct Cut {
    pub(crate) disk: Arc<Disk>,
    /// How syncs behave after each cut.
    fsync: Fsync,
}

impl Cut {
    /// Watches a directory, and creates it if necessary. Its present content counts as durable. Later changes by
    /// processes that are not watched count as not synced. `kept` is a new folder for hard links to the durable files.
    ///
    /// # Errors
    /// If `kept` exists already, is inside the directory or on another file system, or if something under the
    /// directory is on another file system.
    pub fn begin(directory: impl AsRef<Path>, kept: impl AsRef<Path>) -> Result<Cut> {
        let directory = directory.as_ref();
        fs::create_dir_all(directory).map_err(Error::io("creating", directory))?;
        let resolved = |path: &Path| path.canonicalize().map_err(Error::io("resolving", path));
        let directory = resolved(directory)?;
        let kept =
            std::path::absolute(kept.as_ref()).map_err(Error::io("resolving", &directory))?;
        let folder = resolved(kept.parent().unwrap_or(Path::new("/")))?;
        let device = |path: &Path| {
            let metadata = fs::metadata(path).map_err(Error::io("reading", path));
            metadata.map(|metadata| metadata.dev())
        };
        let on = device(&directory)?;
        if folder.starts_with(&directory) || device(&folder)? != on {
            return Err(Error::Misplaced { kept, directory });
        }
        Ok(Cut {
            disk: Arc::new(Disk::new(directory, on, HardLinks { folder: kept })?),
            fsync: Fsync::Honest,
        })
    }

    /// Sets how syncs behave from now on, also after a cut.
    pub fn with_fsync(self, fsync: Fsync) -> Cut {
        self.set_fsync(fsync);
        Cut { fsync, ..self }
    }

    /// Makes the sync of a file also make its name durable, and the names of the directories above it. POSIX does not
    /// promise that, but ext4, XFS and Btrfs do it, and many programs rely on it.
    pub fn keeping_names(self) -> Cut {
        self.disk.keeps_names.store(true, Ordering::Relaxed);
        self
    }

    /// Changes how syncs behave in running and later processes, until the next [`apply`](Cut::apply).
    pub fn set_fsync(&self, fsync: Fsync) {
        *self.disk.fsync.lock() = fsync;
    }

    /// Makes the disk full, or gives it space again, for running and later processes, until the
    /// next [`apply`](Cut::apply). See the crate's documentation.
    pub fn set_full(&self, is_full: bool) {
        self.disk.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Prepares a command, so that the programs that it starts, and their children, are watched and use this disk.
    pub fn env_for(&self, command: &mut Command) {
        watch(command, self.disk.clone());
    }

    /// Checks whether a running program has a file mapping whose changes cannot be tracked. If so,
    /// [`apply`](Cut::apply) will fail. Call this before the program is killed.
    pub fn check_mappings(&self, process: u32) {
        self.disk.check_mappings(process);
    }

    /// How many syncs so far were slow, hung, failed or lied because the test asked for it.
    pub fn disturbed_syncs(&self) -> u64 {
        self.disk.disturbed_syncs.load(Ordering::Relaxed)
    }

    /// How many writes and reservations the full disk refused so far.
    pub fn refused_writes(&self) -> u64 {
        self.disk.refused_writes.load(Ordering::Relaxed)
    }

    /// Whether a program tried to use `io_uring` or `io_submit`, which this disk refuses.
    pub fn refused_asynchronous_io(&self) -> bool {
        self.disk.refused_asynchronous_io.load(Ordering::Relaxed)
    }

    /// The directory, with symbolic links resolved.
    pub fn directory(&self) -> &Path {
        &self.disk.directory
    }

    /// Cuts the power: restores the directory to what was synced. The next process finds it as after a reboot. All
    /// watched processes must have ended.
    ///
    /// # Errors
    /// If no process was watched, one still runs, or the disk gave up. The directory is then
    /// unchanged. After an IO error it may be partly restored.
    pub fn apply(&self) -> Result<Report> {
        self.apply_torn(|_| Tear::default())
    }

    /// Like [`apply`](Cut::apply), but each file keeps a part of its unsynced bytes, as on a real disk. `tear` gets the
    /// number of a file's unsynced bytes, and returns how many to keep. A file whose sync failed keeps none. A new file that
    /// keeps some also keeps its name.
    ///
    /// # Errors
    /// As for [`apply`](Cut::apply).
    pub fn apply_torn(&self, mut tear: impl FnMut(u64) -> Tear) -> Result<Report> {
        let directory = self.directory();
        let deadline = Instant::now() + END_LIMIT;
        while self.disk.is_in_use() {
            if Instant::now() >= deadline {
                return Err(Error::StillRunning(directory.to_owned()));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut durable = self.disk.durable.lock();
        if let Some(reason) = &durable.gave_up {
            return Err(Error::GaveUp(reason.clone()));
        }
        if durable.report.processes == 0 {
            return Err(Error::NeverLoaded(directory.to_owned()));
        }
        let before = survey(directory)?;
        let mut report = std::mem::take(&mut durable.report);
        let new_files = self.track_new_files(&mut durable, before.keys());
        let new_files = new_files.map_err(Error::io("reading everything in", directory))?;
        // The inodes of the files whose synced bytes had been overwritten, and of those that keep unsynced bytes.
        let (mut reverted, mut torn) = (BTreeSet::new(), BTreeSet::new());
        for (&file, known) in &durable.files {
            let path = self.disk.hard_links.path(file);
            let kept_before = report.unsynced_bytes - report.lost_bytes;
            let restored = restore_file(&path, known, &mut tear, &mut report);
            if restored.map_err(Error::io("restoring", &path))? {
                reverted.insert(file.0);
            }
            if report.unsynced_bytes - report.lost_bytes > kept_before {
                torn.insert(file);
            }
        }
        for (file, parent, name) in new_files {
            let entries = &mut durable.directories.entry(parent).or_default().entries;
            if torn.contains(&file) && entries.iter().all(|entry| entry.name != name) {
                let kind = EntryKind::File(file);
                entries.push(Entry { name, kind });
            }
        }
        self.restore_names(&durable)?;
        report.changes = compare(&before, &survey(directory)?, &reverted);
        let kept = &self.disk.hard_links.folder;
        fs::remove_dir_all(kept).map_err(Error::io("removing", kept))?;
        *durable = self.disk.survey()?;
        self.set_full(false);
        self.set_fsync(self.fsync);
        Ok(report)
    }

    /// Returns the files at `paths` that have no durable name, each with its directory and its name there.
    fn track_new_files<'a>(
        &self,
        durable: &mut Durable,
        paths: impl Iterator<Item = &'a PathBuf>,
    ) -> io::Result<Vec<(Inode, DirectoryId, OsString)>> {
        let directories = durable.directories.values();
        let named: BTreeSet<Inode> = directories
            .flat_map(|it| files_among(&it.entries))
            .collect();
        let mut new_files = Vec::new();
        for path in paths.map(|path| self.directory().join(path)) {
            if let Some(EntryKind::File(file)) = self.disk.hard_links.entry(&path)?
                && !named.contains(&file)
                && let Some((parent, name)) = path.parent().zip(path.file_name())
            {
                durable.files.entry(file).or_default();
                new_files.push((file, directory_id(&fs::metadata(parent)?), name.to_owned()));
            }
        }
        Ok(new_files)
    }

    /// Builds the durable tree from the hard links, and moves it into the emptied directory.
    fn restore_names(&self, durable: &Durable) -> Result<()> {
        let directory = self.directory();
        let stage = self.disk.hard_links.folder.join("stage");
        fs::create_dir(&stage).map_err(Error::io("creating", &stage))?;
        let top = fs::metadata(directory).map_err(Error::io("reading", directory))?;
        build(&stage, durable, directory_id(&top), &self.disk.hard_links)?;
        for entry in children(directory)? {
            let removed = if entry.is_dir() && !entry.is_symlink() {
                fs::remove_dir_all(&entry)
            } else {
                fs::remove_file(&entry)
            };
            removed.map_err(Error::io("removing", &entry))?;
        }
        for entry in children(&stage)? {
            let to = directory.join(entry.file_name().unwrap_or_default());
            fs::rename(&entry, &to).map_err(Error::io("renaming to", &to))?;
        }
        Ok(())
    }
}

/// Compares two slices of the same length. Returns the range from the first differing byte to the last.
fn difference(one: &[u8], other: &[u8]) -> Range<usize> {
    let differs = |(one, other): (&u8, &u8)| one != other;
    let first = one.iter().zip(other).position(differs);
    let last = one.iter().zip(other).rposition(differs);
    let ends = first.zip(last);
    ends.map_or(0..0, |(first, last)| first..last + 1)
}

/// Restores a file to what was synced. Returns whether bytes within its synced length changed.
fn restore_file(
    path: &Path,
    known: &DurableFile,
    tear: &mut dyn FnMut(u64) -> Tear,
    report: &mut Report,
) -> io::Result<bool> {
    let content = OpenOptions::new().read(true).write(true).open(path)?;
    let mut reverted = false;
    // Collects the unsynced bytes that overwrote synced bytes, the last write first.
    let mut overwriting = Vec::new();
    let overwritten = known.overwritten.iter().rev();
    for (mut offset, mut bytes) in overwritten.flat_map(|range| known.find_lost_bytes(range)) {
        let mut now = vec![0; bytes.len()];
        if content.read_exact_at(&mut now, offset).is_err() {
            now.clear();
        } else if known.is_mapped {
            // The whole file was saved, because writes through `mmap` are invisible. Restore only the changed part.
            let changed = difference(&now, bytes);
            offset += changed.start as u64;
            (now, bytes) = (now[changed.clone()].to_vec(), &bytes[changed]);
        }
        if now != bytes {
            content.write_all_at(bytes, offset)?;
            reverted = true;
            overwriting.push((offset, now));
        }
    }
    let length_bytes = content.metadata()?.len();
    let durable_bytes = if known.written_through.is_empty() {
        known.length_bytes
    } else {
        // The program may have been killed before the kernel made the last synchronous write.
        known.length_bytes.min(length_bytes)
    };
    let appended_bytes = length_bytes.saturating_sub(durable_bytes);
    let overwriting_bytes: usize = overwriting.iter().map(|(_, bytes)| bytes.len()).sum();
    let unsynced_bytes = appended_bytes + overwriting_bytes as u64;
    let tear = match unsynced_bytes {
        0 => Tear::default(),
        _ if known.failed => Tear::default(),
        unsynced => tear(unsynced),
    };
    let mut kept_bytes = tear.kept_bytes.min(unsynced_bytes);
    report.unsynced_bytes += unsynced_bytes;
    report.lost_bytes += unsynced_bytes - kept_bytes;
    let zeroed_bytes = tear.zeroed_bytes.min(kept_bytes);
    let mut written_bytes = kept_bytes - zeroed_bytes;
    for (offset, bytes) in overwriting.iter().rev() {
        let all = bytes.len() as u64;
        let kept = if written_bytes < all {
            ((offset + written_bytes) / SECTOR_BYTES * SECTOR_BYTES).saturating_sub(*offset)
        } else {
            all
        };
        content.write_all_at(&bytes[..kept as usize], *offset)?;
        written_bytes = written_bytes.saturating_sub(all);
        kept_bytes = kept_bytes.saturating_sub(all);
    }
    let end_bytes = durable_bytes + kept_bytes;
    // Shorten the file and extend it again, which fills its end with zeros.
    content.set_len(end_bytes - zeroed_bytes.min(kept_bytes))?;
    content.set_len(end_bytes)?;
    Ok(reverted)
}

/// Builds the durable content of directory `id` in the empty directory `into`.
fn build(into: &Path, durable: &Durable, id: DirectoryId, hard_links: &HardLinks) -> Result<()> {
    // A directory that was never synced survives, but empty.
    let known = durable.directories.get(&id);
    for entry in known.iter().flat_map(|known| &known.entries) {
        let path = into.join(&entry.name);
        match &entry.kind {
            EntryKind::File(file) => {
                fs::hard_link(hard_links.path(*file), &path)
                    .map_err(Error::io("restoring", &path))?;
            }
            EntryKind::Directory { id, mode } => {
                fs::create_dir(&path).map_err(Error::io("creating", &path))?;
                build(&path, durable, *id, hard_links)?;
                fs::set_permissions(&path, Permissions::from_mode(*mode))
                    .map_err(Error::io("restoring the mode of", &path))?;
            }
            EntryKind::Symlink { target } => {
                symlink(target, &path).map_err(Error::io("restoring", &path))?;
            }
        }
    }
    Ok(())
}

fn children(directory: &Path) -> Result<Vec<PathBuf>> {
    let path = |entry: io::Result<fs::DirEntry>| Ok(entry?.path());
    let listed = fs::read_dir(directory).and_then(|entries| entries.map(path).collect());
    listed.map_err(Error::io("listing", directory))
}
