//! The simulated disk of a program. It saves durable bytes before they change, and records what syncs make durable.
//!
//! The program gets no errors except those of its system calls, and the failing syncs or full disk that the test asked
//! for. If the model cannot continue, the disk gives up: it writes a line to stderr, and
//! [`Cut::apply`](crate::Cut::apply) fails with the reason.
//!
//! Open files are given by their paths in `/proc`, such as `/proc/7/fd/3`.
//!
//! # Order
//!
//! A change is recorded before the kernel makes it. If a sync of the same file begins between these two moments, the
//! cut may keep the change although it was not synced, as a real disk may. The order is always right for a change that
//! the program makes after a sync, and for all calls of one thread.

mod sync;

use crate::durable::{Durable, DurableFile, EntryKind, Inode, Overwritten};
use crate::error::{Error, Result};
use crate::hard_links::{HardLinks, directory_id};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use sync::Fsync;

/// The bytes of a file that a call will change.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Span {
    /// This many bytes, from the descriptor's position.
    Here(u64),
    /// An offset, and the number of bytes from there.
    At(u64, u64),
    /// All bytes from this offset to the end of the file.
    From(u64),
}

/// The disk of the programs that use a directory.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// The watched directory, with symbolic links resolved.
    pub(crate) directory: PathBuf,
    device: u64,
    pub(crate) hard_links: HardLinks,
    pub(crate) durable: Mutex<Durable>,
    /// Counts the running programs: each of them holds a clone of this `Arc`.
    programs: Arc<()>,
    pub(crate) fsync: Mutex<Fsync>,
    pub(crate) is_full: AtomicBool,
    pub(crate) keeps_names: AtomicBool,
    /// How many syncs and writes were affected by the faults that the test asked for.
    pub(crate) disturbed_syncs: AtomicU64,
    pub(crate) refused_writes: AtomicU64,
    /// A program has opened a file for synchronous writes.
    pub(crate) has_synchronous_files: AtomicBool,
    pub(crate) refused_asynchronous_io: AtomicBool,
}

/// The largest file whose changes through `mmap` can be undone. Each sync copies it.
const MAX_MAPPED_BYTES: u64 = 256 << 20;

/// A synchronous write may begin after the durable end of a file. The cut fills a gap of up to this size with zeros. A
/// larger gap counts as space that the program reserved.
const MAX_SKIPPED_BYTES: u64 = 16 << 20;

impl Disk {
    pub(crate) fn new(directory: PathBuf, device: u64, hard_links: HardLinks) -> Result<Disk> {
        let disk = Disk {
            directory,
            device,
            hard_links,
            ..Disk::default()
        };
        *disk.durable.lock() = disk.survey()?;
        Ok(disk)
    }

    /// Returns a state in which the whole present content of the directory is durable.
    pub(crate) fn survey(&self) -> Result<Durable> {
        let folder = &self.hard_links.folder;
        fs::create_dir(folder).map_err(Error::io("creating", folder))?;
        let mut durable = Durable::default();
        let noted = self.mark_all_durable(&mut durable, &self.directory);
        noted.map_err(Error::io("reading everything in", &self.directory))?;
        Ok(durable)
    }

    fn mark_all_durable(&self, durable: &mut Durable, directory: &Path) -> io::Result<()> {
        let entries = self.hard_links.list(directory)?;
        for entry in &entries {
            let path = directory.join(&entry.name);
            match entry.kind {
                EntryKind::File(file) => {
                    let length_bytes = fs::metadata(&path)?.len();
                    let known = DurableFile::with_length(length_bytes);
                    durable.files.insert(file, known);
                }
                EntryKind::Directory { .. } => self.mark_all_durable(durable, &path)?,
                EntryKind::Symlink { .. } => {}
            }
        }
        let id = directory_id(&fs::metadata(directory)?);
        durable.directories.entry(id).or_default().entries = entries;
        Ok(())
    }

    /// Registers a new program. The program counts as running until all clones of the returned `Arc` are dropped.
    pub(crate) fn attach(&self) -> Arc<()> {
        self.durable.lock().report.processes += 1;
        self.programs.clone()
    }

    pub(crate) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.programs) > 1
    }

    pub(crate) fn give_up(&self, reason: &str) {
        let mut durable = self.durable.lock();
        if durable.gave_up.is_none() {
            // Nothing can be done if stderr is closed.
            let _ = writeln!(io::stderr(), "power-cut: {reason}");
            durable.gave_up = Some(reason.to_owned());
        }
    }

    /// Returns the value of `result`. After an error, the disk gives up and this returns `None`.
    fn unwrap_or_give_up<T>(&self, doing: &str, result: io::Result<T>) -> Option<T> {
        let give_up = |error| self.give_up(&format!("{doing}: {error}"));
        result.map_err(give_up).ok()
    }

    /// Saves the durable bytes in `span`, which are about to change.
    pub(crate) fn before_change(&self, descriptor: &Path, span: Span) {
        if let Some(file) = self.regular_file(descriptor) {
            let kept = self.save_bytes(descriptor, file, span);
            self.unwrap_or_give_up("keeping what is about to be overwritten", kept);
        }
    }

    fn save_bytes(&self, descriptor: &Path, file: Inode, span: Span) -> io::Result<()> {
        let mut durable = self.durable.lock();
        let at = durable.next_moment();
        let known = durable.files.get_mut(&file);
        let Some(known) = known.filter(|known| known.protected_bytes > 0) else {
            return Ok(());
        };
        let (offset, end) = match span {
            Span::Here(count) => match cursor(descriptor) {
                Some(start) => (start, start.saturating_add(count)),
                None => return Ok(()), // it appends
            },
            Span::At(start, count) => (start, start.saturating_add(count)),
            Span::From(start) => (start, u64::MAX),
        };
        self.save_range(known, file, offset..end, at)
    }

    /// Saves a copy of the file's durable bytes in `range`, as they are at this moment.
    fn save_range(
        &self,
        known: &mut DurableFile,
        file: Inode,
        range: Range<u64>,
        at: u64,
    ) -> io::Result<()> {
        let (offset, end) = (range.start, range.end.min(known.protected_bytes));
        if offset < end {
            // Read through the hard link, because the program's own descriptor may be write-only.
            let mut content = File::open(self.hard_links.path(file))?;
            content.seek(SeekFrom::Start(offset))?;
            let mut bytes = Vec::new();
            // The file may be shorter than its durable part. The rest was saved when the file was truncated.
            content.take(end - offset).read_to_end(&mut bytes)?;
            known.overwritten.push(Overwritten { offset, bytes, at });
        }
        Ok(())
    }

    /// Prepares for writes through `mmap`. These are invisible, so the whole file is saved now and at every sync.
    pub(crate) fn before_mapping(&self, descriptor: &Path) -> io::Result<()> {
        let Some(file) = self.regular_file(descriptor) else {
            return Ok(());
        };
        let mut durable = self.durable.lock();
        let at = durable.next_moment();
        if let Some(known) = self.track_file(&mut durable, descriptor, file)?
            && !known.is_mapped
        {
            known.is_mapped = true;
            self.save_mapped(known, file, at)?;
        }
        Ok(())
    }

    /// Gives up if a program can write to a file through a mapping that only `mprotect` made writable. The earlier
    /// content of such a file was not saved.
    pub(crate) fn check_mappings(&self, process: u32) {
        // The process may have ended.
        let maps = fs::read_to_string(format!("/proc/{process}/maps")).unwrap_or_default();
        let durable = self.durable.lock();
        let is_unseen = |line: &str| {
            let path = line.find('/').map_or("", |at| &line[at..]);
            let mut fields = line.split_ascii_whitespace().skip(1);
            let access = fields.next().unwrap_or_default();
            let file = fields.nth(2).and_then(|inode| inode.parse().ok());
            let known = file.and_then(|inode| durable.files.get(&Inode(inode)));
            access.contains('w')
                && access.ends_with('s')
                && Path::new(path).starts_with(&self.directory)
                && !path.ends_with(" (deleted)")
                && known.is_none_or(|known| !known.is_mapped)
        };
        let has_unseen = maps.lines().any(is_unseen);
        drop(durable);
        if has_unseen {
            self.give_up(
                "the program writes through mmap, after mprotect, which cannot be followed",
            );
        }
    }

    /// Saves all durable bytes of a file that the program has mapped.
    fn save_mapped(&self, known: &mut DurableFile, file: Inode, at: u64) -> io::Result<()> {
        if known.protected_bytes > MAX_MAPPED_BYTES {
            return Err(io::Error::other(format!(
                "the program writes through mmap to a file of {} MiB, and {} can be followed",
                known.protected_bytes >> 20,
                MAX_MAPPED_BYTES >> 20
            )));
        }
        self.save_range(known, file, 0..u64::MAX, at)
    }

    /// Whether a write on this descriptor is durable when it ends.
    pub(crate) fn writes_through(&self, descriptor: &Path) -> bool {
        self.has_synchronous_files.load(Ordering::Relaxed)
            && self.is_in_directory(descriptor)
            && flags_and_position(descriptor).is_some_and(|(flags, _)| flags & libc::O_DSYNC != 0)
    }

    /// Notes a synchronous write, which is durable when it ends. Before that, a disk may have written any part of it.
    pub(crate) fn before_synchronous_write(&self, descriptor: &Path, span: Span) -> io::Result<()> {
        let Some(file) = self.regular_file(descriptor) else {
            return Ok(());
        };
        let length_bytes = fs::metadata(descriptor)?.len();
        let mut durable = self.durable.lock();
        let at = durable.next_moment();
        let Some(known) = self.track_file(&mut durable, descriptor, file)? else {
            return Ok(());
        };
        let (start, count) = match span {
            Span::At(start, count) => (Some(start), count),
            Span::Here(count) => (cursor(descriptor), count),
            Span::From(_) => return Ok(()),
        };
        // Several threads may append at once.
        let start = start.unwrap_or(length_bytes.max(known.length_bytes));
        let skipped = known.length_bytes..start.min(length_bytes);
        if !skipped.is_empty() && skipped.end - skipped.start <= MAX_SKIPPED_BYTES {
            // The gap was written but not synced. After a cut, it is part of the file but contains only zeros.
            let bytes = vec![0; (skipped.end - skipped.start) as usize];
            let offset = skipped.start;
            known.overwritten.push(Overwritten { offset, bytes, at });
        }
        let at = durable.next_moment();
        if let Some(known) = durable.files.get_mut(&file) {
            known.write_through(start, start.saturating_add(count), at);
        }
        durable.report.syncs += 1;
        if self.keeps_names.load(Ordering::Relaxed) {
            self.keep_names(&mut durable, descriptor)?;
        }
        Ok(())
    }

    /// Whether an open file is a regular file on the directory's file system. A cut affects no other files.
    pub(crate) fn may_matter(&self, descriptor: &Path) -> bool {
        self.regular_file(descriptor).is_some()
    }

    /// Whether the disk is full and an open file is under the directory. Then a call that needs space fails.
    pub(crate) fn refuses_space(&self, descriptor: &Path) -> bool {
        let refuses = self.is_full.load(Ordering::Relaxed) && self.is_in_directory(descriptor);
        let count = refuses.into();
        self.refused_writes.fetch_add(count, Ordering::Relaxed);
        refuses
    }

    /// Whether the disk is full and a change of `span` writes something.
    pub(crate) fn refuses_write(&self, descriptor: &Path, span: Span) -> bool {
        let writes = !matches!(span, Span::Here(0) | Span::At(_, 0) | Span::From(_));
        writes && self.refuses_space(descriptor)
    }

    /// Whether an open file is under the directory, or was before it was unlinked.
    pub(crate) fn is_in_directory(&self, descriptor: &Path) -> bool {
        // The path of an unlinked file ends in ` (deleted)`, which does not matter here.
        let path = fs::read_link(descriptor);
        // The program may have closed the file, or may have ended.
        path.is_ok_and(|path| path.starts_with(&self.directory))
    }

    /// Returns the inode of an open file, if it is a regular file on the directory's file system.
    fn regular_file(&self, descriptor: &Path) -> Option<Inode> {
        let metadata = fs::metadata(descriptor).ok()?;
        let is_ours = metadata.is_file() && metadata.dev() == self.device;
        is_ours.then(|| Inode(metadata.ino()))
    }

    /// Whether an open file has durable bytes, which a cut would have to restore.
    pub(crate) fn is_durable(&self, descriptor: &Path) -> bool {
        self.regular_file(descriptor).is_some_and(|file| {
            let durable = self.durable.lock();
            let known = durable.files.get(&file);
            known.is_some_and(|known| known.protected_bytes > 0)
        })
    }
}

/// Returns the flags with which a file was opened, and the position of its descriptor.
fn flags_and_position(descriptor: &Path) -> Option<(i32, u64)> {
    let process = descriptor.parent()?.parent()?;
    let info = fs::read_to_string(process.join("fdinfo").join(descriptor.file_name()?)).ok()?;
    let field = |name: &str| {
        info.lines()
            .find_map(|line| Some(line.strip_prefix(name)?.trim()))
    };
    let flags = i32::from_str_radix(field("flags:")?, 8).ok()?;
    Some((flags, field("pos:")?.parse().ok()?))
}

/// Returns the offset of the next `write` on this descriptor. `None` if the descriptor always appends, or cannot seek.
fn cursor(descriptor: &Path) -> Option<u64> {
    let (flags, position) = flags_and_position(descriptor)?;
    (flags & libc::O_APPEND == 0).then_some(position)
}

/// The path in `/proc` of a file that this process has open.
pub(crate) fn own_descriptor(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}
