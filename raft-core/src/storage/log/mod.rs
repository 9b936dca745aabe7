//! Stores the Raft log of one node in RocksDB, so that it survives a power cut.
//!
//! The log is a sequence of entries. Each entry has an index and the term of the leader that created it. For example:
//!
//! ```text
//! index   1  2  3  4 | 5  6  7  8 | 9  10
//! term    1  1  1  1 | 1  2  2  2 | 2  2
//!         purged     | in RocksDB | only in memory, in the queue of the writer
//! ```
//!
//! - `append` adds entries at the end. They are readable at once, from the `tail` in memory. The `writer` thread
//!   collects what is queued, writes it with one sync, and then reports all these entries as durable (group commit).
//! - `truncate_after` removes entries from the end, if a new leader has different entries at these indexes.
//! - `purge` removes entries from the beginning, after a snapshot has covered them. Their space is free after RocksDB's
//!   next compactions, or after `compact`.
//!
//! When a node starts, `recovery` reads the whole log, and rejects it if synced data is missing.
//!
//! # Invariants
//! - Indexes have no gaps, and terms never decrease.
//! - An entry or a vote is acknowledged only after it was synced, unless [`SyncPolicy`] says otherwise. Only that a
//!   candidate has won is written later, with its first entries.
//! - Appends, votes, truncations and purges are written in the order of the calls, because they share one queue.
//! - The `synced_mark`, a file that records what is durable, may lag behind RocksDB, but never lists more entries.
//! - A snapshot covers all purged entries.
//! - A failed write or sync is never retried, because the page cache is unreliable after a failed fsync. The error goes
//!   to openraft, which stops the node.
//! - No RocksDB call runs on an async worker.

#[cfg(any(all(test, feature = "repository-tests"), fuzzing))]
pub(crate) mod fuzzing;
mod keys;
mod recovery;
mod synced_mark;
mod table_files;
mod tail;
mod wal_damage;
mod wal_extension;
mod writer;

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, LogIdOptionExt};
use parking_lot::RwLock;
use rocksdb::DB;
use rocksdb::properties::{CUR_SIZE_ALL_MEM_TABLES, LIVE_SST_FILES_SIZE};
use tokio::time::Instant;

use crate::config::SyncPolicy;
use crate::error::corrupt_data;
use crate::runtime::blocking;
use crate::storage::codec;
use crate::types::format::HasFormat;
use crate::types::{Entry, LogId, StoredMembership, TypeConfig, Vote};
pub(crate) use recovery::{DATABASE, Examined, MARK, check_snapshot, examine, with_remedy};
use tail::Tail;
pub(crate) use tail::size as entry_size;
use wal_extension::WalExtension;
pub(crate) use writer::Backlog;
use writer::{Job, Writer};

/// The approximate size limit of one read for replication.
const MAX_READ_BYTES: usize = 1 << 20;
/// RocksDB writes a table file after this many bytes.
pub(crate) const WRITE_BUFFER_BYTES: usize = 32 << 20;
/// How often a closed log checks whether other tasks still use it.
const UNUSED_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The state of the log that is kept in memory.
#[derive(Default)]
struct State {
    vote: Option<Vote>,
    /// Whether `vote` has changed only in whether its candidate has won, and that still has to be written.
    has_unwritten_flag: bool,
    committed: Option<LogId>,
    purged: Option<LogId>,
    first: u64,
    /// The last entry's id, or `purged` if the log is empty.
    last: Option<LogId>,
    /// Counts truncations and purges. A read from disk starts again if this number changes during the read.
    removals: u64,
    /// The newest membership in the log when it was opened.
    found_membership: Option<StoredMembership>,
    tail: Tail,
}

struct Shared {
    db: Arc<DB>,
    state: RwLock<State>,
    /// The lock of the data directory. It is the last field, so that it is released after RocksDB has been closed.
    directory_lock: OnceLock<File>,
}

/// The durable log of one Raft group. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
    writer: Writer,
    /// Whether openraft gets blank entries to apply, in place of those with commands. It collects what it will apply in
    /// memory, and limits only the number of entries. So the applier of a machine on disk reads the commands itself.
    pub omits_commands_to_apply: bool,
}

impl LogStore {
    /// Opens or creates the log in `directory`. Blocking. Fails if the directory cannot be used, or if data that was
    /// synced earlier is missing. The error then says what is missing and what to do.
    pub fn open(directory: &Path, sync: SyncPolicy) -> io::Result<Self> {
        let (db, mark, found) = recovery::open(directory)?;
        let db = Arc::new(db);
        let shared = Arc::new(Shared {
            db: db.clone(),
            state: RwLock::new(State {
                vote: found.vote,
                committed: found.committed,
                purged: found.purged,
                first: found.purged.next_index(),
                last: found.last,
                found_membership: found.membership,
                ..State::default()
            }),
            directory_lock: OnceLock::new(),
        });
        let extension = WalExtension::new(directory.join(recovery::DATABASE));
        let writer = Writer::start(db, shared.clone(), mark, extension, sync)?;
        Ok(Self {
            shared,
            writer,
            omits_commands_to_apply: false,
        })
    }

    /// Keeps the data directory locked until the log is dropped or released. Tasks of openraft can outlive their node. The
    /// next node must then find the directory in use, and not a log that it cannot open.
    pub fn hold_until_dropped(&self, directory_lock: File) {
        self.shared.directory_lock.get_or_init(|| directory_lock);
    }

    /// The newest membership in the log when it was opened.
    pub fn found_membership(&self) -> Option<StoredMembership> {
        self.shared.state.read().found_membership.clone()
    }

    /// Whether the log has never had an entry, and has no vote for any term.
    pub fn is_blank(&self) -> bool {
        let state = self.shared.state.read();
        state.last.is_none() && state.vote.is_none_or(|vote| vote.leader_id.term == 0)
    }

    /// Checks that a snapshot up to `snapshot` covers all entries that were purged.
    pub fn check_covered_by(&self, snapshot: Option<u64>) -> io::Result<()> {
        check_snapshot(self.shared.state.read().purged, snapshot)
    }

    /// Returns the entry at `index`, unless it was purged or the log ends before it.
    pub async fn entry(&self, index: u64) -> io::Result<Option<Entry>> {
        let entries = self.shared.read(index, index.saturating_add(1)).await?;
        Ok(entries.into_iter().next())
    }

    /// Reads the entries in pieces, while the stream is polled. A missing entry is an error.
    pub fn entries(&self, indexes: Range<u64>) -> BoxStream<'static, io::Result<Entry>> {
        self.shared.clone().stream(indexes)
    }

    /// Counts how many entries, from `last` backwards, fit into `bytes`. Returns `most` if that many fit, or all do. The
    /// entries must have been synced.
    pub async fn count_within(&self, last: u64, most: u64, bytes: u64) -> io::Result<u64> {
        let log = self.shared.clone();
        blocking(move || {
            let mut sum = 0;
            for (count, index) in (0..most).zip((0..=last).rev()) {
                let record = log.db.get_pinned(keys::entry(index));
                let Some(record) = record.map_err(keys::storage_error)? else {
                    break;
                };
                sum += record.len() as u64;
                if sum > bytes {
                    return Ok(count);
                }
            }
            Ok(most)
        })
        .await
    }

    /// The size of RocksDB's tables and write buffers. Purged entries count until they are compacted.
    pub async fn bytes(&self) -> io::Result<u64> {
        let log = self.shared.clone();
        blocking(move || {
            let read = |name| log.db.property_int_value(name).map_err(keys::storage_error);
            let sizes = [read(LIVE_SST_FILES_SIZE)?, read(CUR_SIZE_ALL_MEM_TABLES)?];
            Ok(sizes.into_iter().flatten().sum())
        })
        .await
    }

    /// Frees the space of the purged entries up to `upto`. This may rewrite all other entries.
    pub async fn compact(&self, upto: u64) -> io::Result<()> {
        // The purge may still be in the writer's queue.
        self.sync().await?;
        let log = self.shared.clone();
        blocking(move || {
            (log.db).compact_range(Some(keys::entry(0)), Some(keys::entry(upto)));
            Ok(())
        })
        .await
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.shared.state.read().last
    }

    pub fn is_purged(&self, index: u64) -> bool {
        index < self.shared.state.read().first
    }

    /// The last vote whose term and candidate were synced.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.state.read().vote
    }

    /// Returns the counters of the writer thread's queue. Holding them does not keep the log open.
    pub fn backlog(&self) -> Arc<Backlog> {
        self.writer.backlog.clone()
    }

    /// Makes all appended entries durable.
    pub async fn sync(&self) -> io::Result<()> {
        self.run_job(Job::Sync).await
    }

    /// Syncs the log, updates the mark and ends the writer thread. Later writes fail. RocksDB is
    /// closed when the last clone and the last reader are dropped.
    pub async fn close(&self) -> io::Result<()> {
        self.run_job(Job::Close).await
    }

    /// Sends a job to the writer thread and waits until it is done.
    async fn run_job(&self, job: Job) -> io::Result<()> {
        let (done, wait) = TypeConfig::oneshot();
        self.writer.send(job, IOFlushed::signal(done)).await?;
        wait.await
            .unwrap_or_else(|_| Err(io::Error::other("the log's writer thread has exited")))
    }

    /// After [`LogStore::close`], waits until only the caller uses the log, and then unlocks the data directory. After
    /// `limit`, leaves the directory locked until the last user has dropped the log.
    pub async fn release_when_unused(&self, limit: Duration) -> io::Result<()> {
        let begun = Instant::now();
        while Arc::strong_count(&self.shared) > 1 {
            if begun.elapsed() >= limit {
                return Ok(());
            }
            tokio::time::sleep(UNUSED_CHECK_INTERVAL).await;
        }
        self.shared
            .directory_lock
            .get()
            .map_or(Ok(()), File::unlock)
    }
}

impl Shared {
    fn stream(self: Arc<Self>, indexes: Range<u64>) -> BoxStream<'static, io::Result<Entry>> {
        let end = indexes.end;
        let pieces = stream::try_unfold((self, indexes.start), move |(log, next)| async move {
            if next >= end {
                return Ok(None);
            }
            let piece = log.read(next, end).await?;
            let last = piece.last().ok_or_else(|| missing_entry(next))?.index();
            io::Result::Ok(Some((stream::iter(piece).map(Ok), (log, last + 1))))
        });
        pieces.try_flatten().boxed()
    }

    /// Returns consecutive entries from `start` on: at least one entry, and at most about [`MAX_READ_BYTES`]. Returns
    /// no entries if `start` is not before `end`, or if the log has no entry at `start`.
    async fn read(self: &Arc<Self>, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        loop {
            let (end_on_disk, removals) = {
                let state = self.state.read();
                let end = end.min(state.last.next_index());
                if start < state.first || start >= end {
                    return Ok(Vec::new());
                }
                if let Some(entries) = state.tail.read(start, end, MAX_READ_BYTES) {
                    return Ok(entries);
                }
                let end_on_disk = state.tail.first().map_or(end, |first| first.min(end));
                (end_on_disk, state.removals)
            };
            let shared = self.clone();
            let read = blocking(move || read_from_disk(&shared.db, start, end_on_disk)).await;
            if self.state.read().removals == removals {
                return read;
            }
        }
    }
}

/// Reads entries of `[start, end)`: at least one, and at most about [`MAX_READ_BYTES`]. A missing entry is an error.
fn read_from_disk(db: &DB, start: u64, end: u64) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for index in start..end {
        let entry = keys::read_entry(db, index)?.ok_or_else(|| missing_entry(index))?;
        bytes += tail::size(&entry);
        entries.push(entry);
        if bytes >= MAX_READ_BYTES {
            break;
        }
    }
    Ok(entries)
}

fn missing_entry(index: u64) -> io::Error {
    corrupt_data(format!("log entry {index} is missing"))
}

/// Checks that entry `next` follows `last` without a gap. A node that appended or applied an entry out of order would
/// differ from the other nodes.
pub(crate) fn check_follows(last: Option<LogId>, next: LogId) -> io::Result<()> {
    match last {
        Some(last) if next.index != last.index + 1 => Err(corrupt_data(format!(
            "entry {next} does not follow entry {last}"
        ))),
        _ => Ok(()),
    }
}

/// A reader for one replication task or for the apply task.
#[derive(Clone)]
pub(crate) struct LogReader {
    shared: Arc<Shared>,
    omits_commands_to_apply: bool,
}

fn indexes(range: impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&end) => end.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let Range { start, end } = indexes(range);
        let mut next = start.max(self.shared.state.read().first);
        let mut entries = Vec::new();
        loop {
            let part = self.shared.read(next, end).await?;
            if part.is_empty() {
                return Ok(entries);
            }
            next += part.len() as u64;
            entries.extend(part);
        }
    }

    /// openraft calls this only for the entries that it applies.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let range = indexes(range);
        if !self.omits_commands_to_apply {
            let whole = self.try_get_log_entries(range);
            let whole = whole.map_ok(|entries| stream::iter(entries).map(Ok));
            return whole.try_flatten_stream().left_stream();
        }
        let omit_commands = |entry: Entry| match entry.payload {
            EntryPayload::Normal(_) => Entry::new_blank(entry.log_id),
            EntryPayload::Blank | EntryPayload::Membership(_) => entry,
        };
        let entries = self.shared.clone().stream(range);
        entries.map_ok(omit_commands).right_stream()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.shared.read(start, end).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.state.read().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.shared.state.read();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader {
            shared: self.shared.clone(),
            omits_commands_to_apply: self.omits_commands_to_apply,
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Raft needs the term and the candidate on disk. openraft saves them a second time when the candidate has won,
        // which would cost each election two more syncs. So that flag is written with the winner's first entries. A
        // node that restarts without it only knows no leader yet.
        let stored = self.shared.state.read().vote;
        // A vote also tells openraft that all earlier writes are durable.
        let is_stored = stored.is_some_and(|stored| stored.leader_id() == vote.leader_id())
            && self.writer.backlog.jobs() == 0;
        if !is_stored {
            self.run_job(Job::Vote(*vote)).await?;
        }
        let mut state = self.shared.state.write();
        (state.vote, state.has_unwritten_flag) = (Some(*vote), is_stored);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // The commit index is written with the next append, and need not be durable earlier. It only lets a restarted
        // node apply entries without waiting for its leader.
        self.shared.state.write().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.state.read().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut records = Vec::new();
        let (last, vote) = {
            let mut state = self.shared.state.write();
            for entry in entries {
                let log_id = entry.log_id();
                check_follows(state.last, log_id)?;
                if state.last.is_none() {
                    state.first = log_id.index;
                }
                let bytes = codec::encode(&entry.to_format())?;
                state.tail.push(entry);
                state.last = Some(log_id);
                records.push((log_id.index, bytes));
            }
            let has_unwritten_flag = std::mem::take(&mut state.has_unwritten_flag);
            (state.last, state.vote.filter(|_| has_unwritten_flag))
        };
        let appended = Job::Append {
            records,
            last,
            vote,
        };
        self.writer.send(appended, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_removed = last.next_index();
        {
            let mut state = self.shared.state.write();
            state.removals += 1;
            state.tail.truncate(first_removed);
            state.last = last.min(state.last).max(state.purged);
        }
        self.run_job(Job::Truncate(first_removed)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut state = self.shared.state.write();
            state.removals += 1;
            state.purged = state.purged.max(Some(upto));
            state.first = state.first.max(upto.index + 1);
            state.last = state.last.max(Some(upto));
            state.tail.purge(upto.index);
        }
        // Do not wait until the purge is durable, because a lost purge can be repeated.
        self.writer.send(Job::Purge(upto), IOFlushed::noop()).await
    }
}

#[cfg(feature = "repository-tests")]
#[cfg(test)]
mod power_cuts;
#[cfg(test)]
mod tests;
