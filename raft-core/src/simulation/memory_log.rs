//! The Raft log of a simulated node, in memory. It never touches a file.
//!
//! A crash loses everything that was not synced, like a power cut. The crashed process can no longer use the log.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::LogIdOptionExt;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, MutexGuard};

use super::virtual_time::C;
use crate::storage::log::SyncLog;
use crate::types::{Entry, LogId, Vote};

#[derive(Clone, Default)]
struct Contents {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
}

#[derive(Default)]
struct Disk {
    synced: Contents,
    /// `synced`, and what was written since.
    written: Contents,
    waiting: Vec<IOFlushed<C>>,
    crashes: u64,
}

/// The log of one process. Clones share it. The simulated disk outlives the process.
#[derive(Clone, Default)]
pub(super) struct MemoryLog {
    disk: Arc<Mutex<Disk>>,
    /// The number of crashes before this process began. After the next crash, all calls on this log and its clones
    /// fail.
    born_after: u64,
}

impl MemoryLog {
    /// Whether something written is not synced yet.
    pub fn is_dirty(&self) -> bool {
        !self.disk.lock().waiting.is_empty()
    }

    /// Makes all writes durable and calls their callbacks. Fails if this process has crashed.
    pub fn sync(&self) -> io::Result<()> {
        self.disk()?.sync();
        Ok(())
    }

    /// Discards the writes that were not synced, without calling their callbacks. Returns the log for the next process,
    /// and the number of lost entries.
    pub fn crash(&self) -> (Self, usize) {
        let mut disk = self.disk.lock();
        let synced = &disk.synced.entries;
        let lost = disk
            .written
            .entries
            .iter()
            .filter(|(index, entry)| synced.get(index) != Some(entry))
            .count();
        disk.written = disk.synced.clone();
        disk.waiting.clear();
        disk.crashes += 1;
        let next = Self {
            disk: self.disk.clone(),
            born_after: disk.crashes,
        };
        (next, lost)
    }

    fn disk(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let disk = self.disk.lock();
        if disk.crashes != self.born_after {
            return Err(io::Error::other("this process has crashed"));
        }
        Ok(disk)
    }
}

impl SyncLog for MemoryLog {
    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(std::future::ready(MemoryLog::sync(self)))
    }
}

impl Disk {
    fn sync(&mut self) {
        self.synced = self.written.clone();
        for callback in self.waiting.drain(..) {
            callback.io_completed(Ok(()));
        }
    }
}

impl RaftLogReader<C> for MemoryLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let disk = self.disk()?;
        let entries = disk.written.entries.range(range);
        Ok(entries.map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.disk()?.written.vote)
    }
}

impl RaftLogStorage<C> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let disk = self.disk()?;
        let last = disk.written.entries.values().next_back().map(Entry::log_id);
        Ok(LogState {
            last_purged_log_id: disk.written.purged,
            last_log_id: last.max(disk.written.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut disk = self.disk()?;
        disk.written.vote = Some(*vote);
        disk.sync();
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.disk()?.written.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.disk()?.written.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut disk = self.disk()?;
        let entries = entries.into_iter().map(|entry| (entry.index(), entry));
        disk.written.entries.extend(entries);
        disk.waiting.push(callback);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut disk = self.disk()?;
        let first_removed = last.next_index();
        disk.written.entries.split_off(&first_removed);
        disk.sync();
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mut disk = self.disk()?;
        disk.written.purged = disk.written.purged.max(Some(upto));
        disk.written.entries = disk.written.entries.split_off(&(upto.index + 1));
        Ok(())
    }
}
