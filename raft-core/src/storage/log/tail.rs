//! Keeps the newest entries of the log in memory. Replication and the apply task usually read only these entries.
//!
//! The tail holds all entries that are not in RocksDB yet, and older entries up to a size limit.

use std::collections::VecDeque;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::types::Entry;

/// Above this size, written entries are dropped from memory.
const MAX_TAIL_BYTES: usize = 16 << 20;

/// The approximate size of an entry, in memory or in a network frame.
pub(crate) fn size(entry: &Entry) -> usize {
    64 + match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.command.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 256,
    }
}

#[derive(Default)]
pub(super) struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Entries below this index are in RocksDB.
    pub written_below: u64,
}

impl Tail {
    pub fn first(&self) -> Option<u64> {
        self.entries.front().map(RaftEntry::index)
    }

    pub fn push(&mut self, entry: Entry) {
        self.bytes += size(&entry);
        self.entries.push_back(entry);
        while self.bytes > MAX_TAIL_BYTES && self.first() < Some(self.written_below) {
            self.pop_front();
        }
    }

    pub fn truncate(&mut self, first_removed: u64) {
        let is_removed = |last: &mut Entry| last.index() >= first_removed;
        while let Some(last) = self.entries.pop_back_if(is_removed) {
            self.bytes -= size(&last);
        }
    }

    /// Removes entries up to and including `upto`.
    pub fn purge(&mut self, upto: u64) {
        while self.first().is_some_and(|first| first <= upto) {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(first) = self.entries.pop_front() {
            self.bytes -= size(&first);
        }
    }

    /// Returns entries of `[start, end)`: at least one entry, and at most about `max_bytes`. Returns `None` if the
    /// entry at `start` is not in memory.
    pub fn read(&self, start: u64, end: u64, max_bytes: usize) -> Option<Vec<Entry>> {
        let first = self.first()?;
        let skip = usize::try_from(start.checked_sub(first)?).ok()?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.iter().skip(skip) {
            if entry.index() >= end || (bytes >= max_bytes && !entries.is_empty()) {
                break;
            }
            bytes += size(entry);
            entries.push(entry.clone());
        }
        (!entries.is_empty()).then_some(entries)
    }
}
