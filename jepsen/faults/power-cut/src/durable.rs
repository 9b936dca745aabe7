//! Remembers which files, names and bytes a power cut would leave.

use crate::report::Report;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// A regular file's inode number. A hard link pins it, so the number is not reused while the file is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Inode(pub u64);

/// Identifies a directory. A directory cannot be pinned by a hard link, so its inode number may be reused. The creation
/// time tells such directories apart. It is 0 if the file system does not store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DirectoryId {
    pub inode: u64,
    pub born_ns: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub name: OsString,
    pub kind: EntryKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EntryKind {
    File(Inode),
    Directory { id: DirectoryId, mode: u32 },
    Symlink { target: PathBuf },
}

/// The durable state of everything under the directory.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    pub files: BTreeMap<Inode, DurableFile>,
    pub directories: BTreeMap<DirectoryId, DurableDirectory>,
    pub directory_syncs_running: u32,
    /// What happened since the last cut.
    pub report: Report,
    /// Why the model could not continue.
    pub gave_up: Option<String>,
    last_moment: u64,
}

#[derive(Debug, Default)]
pub(crate) struct DurableFile {
    pub length_bytes: u64,
    /// When the last successful sync began.
    synced_at: u64,
    /// The old content of durable bytes that were overwritten since the last sync, oldest first.
    pub overwritten: Vec<Overwritten>,
    /// Ranges that were written synchronously since the last sync, oldest first. They are durable, so a cut must not
    /// put back older bytes from `overwritten` there.
    pub written_through: Vec<WrittenThrough>,
    /// Whether the program can change the file through `mmap`, without a system call.
    pub is_mapped: bool,
    /// Bytes before this offset are durable, or will be when a running sync succeeds.
    pub protected_bytes: u64,
    pub syncs_running: u32,
    /// Whether a sync of the file failed. Then later syncs make nothing durable.
    pub failed: bool,
}

#[derive(Debug)]
pub(crate) struct Overwritten {
    pub offset: u64,
    pub bytes: Vec<u8>,
    pub at: u64,
}

/// A part of a file that a synchronous write made durable.
#[derive(Debug)]
pub(crate) struct WrittenThrough {
    pub offset: u64,
    pub end: u64,
    pub at: u64,
}

#[derive(Debug, Default)]
pub(crate) struct DurableDirectory {
    pub entries: Vec<Entry>,
    /// When the last successful sync began.
    pub synced_at: u64,
    /// Whether a sync of the directory failed. Then later syncs make nothing durable.
    pub failed: bool,
}

impl Durable {
    /// Returns the next value of a counter that orders all syncs and changes.
    pub(crate) fn next_moment(&mut self) -> u64 {
        self.last_moment += 1;
        self.last_moment
    }
}

impl DurableFile {
    /// Creates the state of a file whose bytes are all durable.
    pub(crate) fn with_length(length_bytes: u64) -> DurableFile {
        DurableFile {
            length_bytes,
            protected_bytes: length_bytes,
            ..DurableFile::default()
        }
    }

    /// Records a successful sync. It began at the moment `began`, when the file had this length.
    pub(crate) fn synced(&mut self, length_bytes: u64, began: u64) {
        // Two simultaneous syncs may end in another order than they began. The sync that began later covers more.
        if began > self.synced_at {
            self.synced_at = began;
            // Changes from before the sync began are durable now.
            self.overwritten
                .retain(|overwritten| overwritten.at > began);
            self.written_through.retain(|written| written.at > began);
            let ends = self.written_through.iter().map(|written| written.end);
            self.length_bytes = ends.fold(length_bytes, u64::max);
        }
        if self.syncs_running == 0 {
            self.protected_bytes = self.length_bytes;
        }
    }

    /// Records that a synchronous write of this range begins. Whatever the write leaves in the range is durable.
    pub(crate) fn write_through(&mut self, offset: u64, end: u64, at: u64) {
        self.length_bytes = self.length_bytes.max(end);
        self.protected_bytes = self.protected_bytes.max(end);
        let newest_change = self.overwritten.last().map_or(0, |range| range.at);
        if newest_change == 0 {
            // A cut puts no older bytes back into this file, so these ranges need not be remembered.
            self.written_through.clear();
        }
        match self.written_through.last_mut() {
            Some(last) if last.end == offset && last.at > newest_change => last.end = end,
            _ => self
                .written_through
                .push(WrittenThrough { offset, end, at }),
        }
    }

    /// Returns the parts of `overwritten` that a cut must put back, with their offsets. These are the parts that no
    /// later synchronous write has covered.
    pub(crate) fn find_lost_bytes<'o>(&self, overwritten: &'o Overwritten) -> Vec<(u64, &'o [u8])> {
        let mut parts = vec![(overwritten.offset, &overwritten.bytes[..])];
        let later = self.written_through.iter();
        for written in later.filter(|written| written.at > overwritten.at) {
            let around = |(offset, bytes): (u64, &'o [u8])| {
                let within = |at: u64| (at.saturating_sub(offset) as usize).min(bytes.len());
                let (before, after) = (within(written.offset), within(written.end));
                [
                    (offset, &bytes[..before]),
                    (offset + after as u64, &bytes[after..]),
                ]
            };
            parts = parts.into_iter().flat_map(around).collect();
            parts.retain(|(_, bytes)| !bytes.is_empty());
        }
        parts
    }
}

pub(crate) fn files_among(entries: &[Entry]) -> impl Iterator<Item = Inode> + '_ {
    entries.iter().filter_map(|entry| match entry.kind {
        EntryKind::File(file) => Some(file),
        EntryKind::Directory { .. } | EntryKind::Symlink { .. } => None,
    })
}
