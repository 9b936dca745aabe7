//! The writer thread of the log. It writes all queued jobs together, with one sync (group commit).
//!
//! Only this thread writes to RocksDB and to the `synced_mark`. The first failed write ends the thread. Then all
//! waiting callbacks and all later calls get an error.

use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use openraft::storage::IOFlushed;
use rocksdb::{DB, WriteBatch, WriteOptions};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use super::synced_mark::{Durable, Mark};
use super::wal_extension::WalExtension;
use super::{Shared, keys};
use crate::config::SyncPolicy;
use crate::metrics::record_sync;
use crate::simulated_host::{self, SimulatedHost};
use crate::storage::codec;
use crate::storage::unfinished_writes::UnfinishedWrites;
use crate::types::format::Record;
use crate::types::{LogId, TypeConfig, Vote};

/// The size limit of one batch, which limits the latency of a sync.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// How often the synced mark catches up with the log.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// openraft combines entries into a few large appends, so this limit is high enough.
const MAX_QUEUED_JOBS: usize = 1024;
/// If the followers write faster than the leader, the leader commits and applies entries before it has written them.
/// Then only this constant limits how much the leader still has to write.
const MAX_QUEUED_BYTES: usize = 32 << 20;
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(1);

/// A job for the writer. Jobs are done in order.
pub(super) enum Job {
    Append {
        records: Vec<(u64, Vec<u8>)>,
        last: Option<LogId>,
        /// A vote to write with the entries.
        vote: Option<Vote>,
    },
    Vote(Vote),
    /// Remove entries from this index on.
    Truncate(u64),
    /// Remove entries up to and including this one.
    Purge(LogId),
    Sync,
    Close,
}

/// Called when a job is done and durable, or has failed.
type Callback = IOFlushed<TypeConfig>;
/// How writing has ended, and the callback of `Job::Close` if that was the reason.
type End = (io::Result<()>, Option<Callback>);

impl Job {
    fn bytes(&self) -> usize {
        match self {
            Job::Append { records, .. } => records.iter().map(|(_, record)| record.len()).sum(),
            _ => 0,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    jobs: AtomicUsize,
    bytes: AtomicUsize,
    /// The durations of the last syncs, newest first.
    last_syncs_us: [AtomicU64; 3],
    pub writes: UnfinishedWrites,
}

impl Backlog {
    pub fn jobs(&self) -> usize {
        self.jobs.load(Ordering::Relaxed)
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn last_sync(&self) -> Duration {
        Duration::from_micros(self.last_syncs_us[0].load(Ordering::Relaxed))
    }

    /// The shortest of the last syncs, so that one slow sync of an idle node does not count for long.
    pub fn usual_sync(&self) -> Duration {
        let shortest = self
            .last_syncs_us
            .iter()
            .map(|us| us.load(Ordering::Relaxed))
            .min();
        Duration::from_micros(shortest.unwrap_or(0))
    }

    /// The longest of the last syncs, and of the write that is running.
    pub fn slowest_sync(&self) -> Duration {
        let last_us = self
            .last_syncs_us
            .iter()
            .map(|us| us.load(Ordering::Relaxed));
        Duration::from_micros(last_us.max().unwrap_or(0)).max(self.writes.oldest_age())
    }

    fn record_sync(&self, took: Duration) {
        let mut newer = took.as_micros() as u64;
        for us in &self.last_syncs_us {
            newer = us.swap(newer, Ordering::Relaxed);
        }
    }

    /// Whether a job of size `bytes` must wait. A job above the size limit is accepted if no other bytes are queued.
    fn is_full(&self, bytes: usize) -> bool {
        let queued = self.bytes();
        let is_too_much = bytes > 0 && queued > 0 && queued + bytes > MAX_QUEUED_BYTES;
        is_too_much || self.jobs() >= MAX_QUEUED_JOBS
    }

    fn add_job(&self, bytes: usize) {
        self.jobs.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn remove_jobs(&self, jobs: usize, bytes: usize) {
        self.jobs.fetch_sub(jobs, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The sending side of the queue. Dropping the last clone waits until the thread has synced the mark and closed the
/// database. RocksDB would crash if the process ended before that.
#[derive(Clone)]
pub(super) struct Writer {
    // Fields are dropped in this order. The thread ends when there is no sender left.
    jobs: SyncSender<(Job, Callback)>,
    pub backlog: Arc<Backlog>,
    thread: Arc<JoinOnDrop>,
}

/// The writer thread. A simulated host has none.
struct JoinOnDrop(Option<thread::JoinHandle<()>>);

impl JoinOnDrop {
    fn has_ended(&self) -> bool {
        self.0.as_ref().is_some_and(thread::JoinHandle::is_finished)
    }
}

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        let Some(thread) = self.0.take() else { return };
        // Closing RocksDB takes a while. `block_in_place` moves the other tasks of this worker to another thread.
        let joined = match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(|| thread.join()),
            _ => thread.join(),
        };
        if joined.is_err() {
            tracing::error!("the log's writer thread panicked");
        }
    }
}

impl Writer {
    pub fn start(
        db: Arc<DB>,
        shared: Arc<Shared>,
        mark: Mark,
        extension: WalExtension,
        sync: SyncPolicy,
    ) -> io::Result<Self> {
        // The channel is larger than the limit, because concurrent callers can exceed the limit a little.
        let (jobs, queue) = sync_channel(2 * MAX_QUEUED_JOBS);
        let backlog = Arc::new(Backlog::default());
        let thread = WriterThread {
            db,
            shared,
            durable: mark.value,
            mark,
            extension,
            marked_at: Instant::now(),
            sync: sync != SyncPolicy::Never,
            written_committed: None,
            backlog: backlog.clone(),
        };
        let thread = if let Some(host) = simulated_host::current() {
            tokio::spawn(thread.run_simulated(queue, host));
            None
        } else {
            let builder = thread::Builder::new().name("log-writer".to_owned());
            Some(builder.spawn(move || thread.run(queue))?)
        };
        Ok(Self {
            jobs,
            backlog,
            thread: Arc::new(JoinOnDrop(thread)),
        })
    }

    /// Queues a job. If the queue is full, this call waits, and openraft's main loop accepts nothing more meanwhile.
    /// Not cancellation safe.
    pub async fn send(&self, job: Job, done: Callback) -> io::Result<()> {
        let bytes = job.bytes();
        // If the thread has ended, nobody empties the queue.
        while self.backlog.is_full(bytes) && !self.thread.has_ended() {
            tokio::time::sleep(FULL_QUEUE_PAUSE).await;
        }
        // Count the job before sending it, so that the thread cannot subtract the job before it was added.
        self.backlog.add_job(bytes);
        self.jobs.send((job, done)).map_err(|_| {
            self.backlog.remove_jobs(1, bytes);
            io::Error::other(
                "the log's writer thread has exited after a failed write, or is closed",
            )
        })
    }
}

/// Waits for a job, and returns it in one group with the jobs that are queued after it.
fn next_group(
    jobs: &Receiver<(Job, Callback)>,
    limit: Duration,
) -> Result<Group, RecvTimeoutError> {
    let mut group = Group::default();
    group.add_job(jobs.recv_timeout(limit)?);
    while group.changes.size_in_bytes() < MAX_BATCH_BYTES
        && group.closing.is_none()
        && let Ok(job) = jobs.try_recv()
    {
        group.add_job(job);
    }
    Ok(group)
}

/// Jobs that are written with one sync.
#[derive(Default)]
struct Group {
    changes: WriteBatch,
    /// The index of the first entry that a truncation removes.
    truncated_from: Option<u64>,
    voted: Option<Vote>,
    purged: Option<LogId>,
    /// The index after the last entry, if the group appends entries.
    end: Option<u64>,
    entries: usize,

    jobs: usize,
    bytes: usize,
    /// The callbacks of the jobs in this group.
    waiting: Vec<Callback>,
    /// The callback of `Job::Close`. If it is set, the thread ends after this group.
    closing: Option<Callback>,
}

impl Group {
    fn add_job(&mut self, (job, done): (Job, Callback)) {
        self.jobs += 1;
        self.bytes += job.bytes();
        match job {
            Job::Append {
                records,
                last,
                vote,
            } => {
                self.voted = vote.or(self.voted);
                self.entries += records.len();
                for (index, record) in &records {
                    self.changes.put(keys::entry(*index), record);
                }
                self.end = last.map(|last| last.index + 1).or(self.end);
            }
            Job::Vote(vote) => self.voted = Some(vote),
            Job::Truncate(first_removed) => {
                self.changes
                    .delete_range(keys::entry(first_removed), keys::entries_end());
                let truncations = self.truncated_from.into_iter().chain([first_removed]);
                self.truncated_from = truncations.min();
                self.end = self.end.map(|end| end.min(first_removed));
            }
            Job::Purge(upto) => {
                self.changes
                    .delete_range(keys::entry(0), keys::entry(upto.index + 1));
                self.purged = Some(upto);
            }
            Job::Sync => {}
            Job::Close => {
                self.closing = Some(done);
                return;
            }
        }
        self.waiting.push(done);
    }

    fn answer_callers(&mut self, result: &io::Result<()>) {
        let copy = || match result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        for done in self.waiting.drain(..) {
            done.io_completed(copy());
        }
    }
}

struct WriterThread {
    db: Arc<DB>,
    shared: Arc<Shared>,
    mark: Mark,
    extension: WalExtension,
    /// What is synced in RocksDB. The mark is updated to this value later.
    durable: Durable,
    marked_at: Instant,
    sync: bool,
    written_committed: Option<LogId>,
    backlog: Arc<Backlog>,
}

impl WriterThread {
    /// Writes until the log is closed, nobody can send a job, or a write fails.
    fn run(mut self, queue: Receiver<(Job, Callback)>) {
        loop {
            if let Break(end) = self.write_next(next_group(&queue, MARK_INTERVAL)) {
                return self.finish(queue, end);
            }
        }
    }

    /// Like [`Self::run`], as a task. Jobs that are still queued when the task is dropped are lost, as in a power cut.
    async fn run_simulated(
        mut self,
        queue: Receiver<(Job, Callback)>,
        host: Arc<dyn SimulatedHost>,
    ) {
        loop {
            let next = next_group(&queue, Duration::ZERO);
            if next.is_ok() {
                let (_write, began) = (self.backlog.writes.begin(), Instant::now());
                host.wait_for_disk().await;
                self.backlog.record_sync(began.elapsed());
            } else {
                // Nothing wakes a task when a job arrives.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            if let Break(end) = self.write_next(next) {
                return self.finish(queue, end);
            }
        }
    }

    /// Writes the result of [`next_group`].
    fn write_next(&mut self, next: Result<Group, RecvTimeoutError>) -> ControlFlow<End> {
        match next {
            Err(RecvTimeoutError::Disconnected) => return Break((Ok(()), None)),
            Err(RecvTimeoutError::Timeout) => {
                if self.is_mark_due()
                    && let Err(error) = self.advance_mark()
                {
                    return Break((Err(error), None));
                }
            }
            Ok(mut group) => {
                let result = self.write(&mut group);
                self.backlog.remove_jobs(group.jobs, group.bytes);
                group.answer_callers(&result);
                if result.is_err() || group.closing.is_some() {
                    return Break((result, group.closing));
                }
            }
        }
        Continue(())
    }

    fn is_mark_due(&self) -> bool {
        self.marked_at.elapsed() >= MARK_INTERVAL
    }

    fn finish(mut self, queue: Receiver<(Job, Callback)>, (result, closing): End) {
        let result = result.and_then(|()| self.advance_mark());
        if let Err(error) = &result {
            tracing::error!(%error, "a write to the log failed; the log stops");
        }
        // Drop the database and the queue before calling `done`. Then later writes fail, and dropping the `LogStore`
        // closes the database.
        drop((self, queue));
        if let Some(done) = closing {
            done.io_completed(result);
        }
    }

    /// Writes a group, and returns when the group is durable.
    fn write(&mut self, group: &mut Group) -> io::Result<()> {
        let _write = self.backlog.writes.begin();
        if let Some(first_removed) = group.truncated_from {
            // Lower the mark first, because it must never list entries that are gone.
            self.durable.synced_below = self.durable.synced_below.min(first_removed);
            self.advance_mark()?;
        }
        // Write all changes of the group together.
        let mut batch = std::mem::take(&mut group.changes);
        if let Some(vote) = group.voted {
            batch.put(keys::meta(keys::VOTE), codec::encode(&Record(vote))?);
        }
        if let Some(purged) = group.purged {
            batch.put(keys::meta(keys::PURGED), codec::encode(&Record(purged))?);
        }
        let committed = self.shared.state.read().committed;
        if committed != self.written_committed {
            batch.put(
                keys::meta(keys::COMMITTED),
                codec::encode(&Record(committed))?,
            );
            self.written_committed = committed;
        }
        self.store_batch(batch, group)?;
        self.durable.synced_below = group.end.unwrap_or(self.durable.synced_below);
        // Now the tail may drop these entries.
        self.shared.state.write().tail.written_below = self.durable.synced_below;
        Ok(())
    }

    /// Writes the batch as one WAL record. Each record is synced before the next begins: `wal_damage.rs` relies on
    /// this.
    fn store_batch(&mut self, batch: WriteBatch, group: &Group) -> io::Result<()> {
        let (began, bytes) = (Instant::now(), batch.size_in_bytes());
        if self.sync {
            self.extension.make_room(bytes);
        }
        let (db, sync) = (&self.db, self.sync);
        let store = move || {
            let mut options = WriteOptions::default();
            options.set_sync(sync);
            let stored = if !batch.is_empty() {
                db.write_opt(batch, &options)
            } else if sync {
                db.flush_wal(true)
            } else {
                Ok(())
            };
            stored.map_err(keys::storage_error)
        };
        let mut durable = self.durable;
        if let Some(vote) = group.voted {
            durable.term = vote.leader_id().term;
            durable.voted_for = vote.leader_id().voted_for;
        }
        if sync && (durable != self.durable || self.is_mark_due()) {
            (self.durable, self.marked_at) = (durable, Instant::now());
            // Write both at the same time, or elections and commits would wait for one more sync. The mark lists only
            // entries of earlier batches.
            let mark = &mut self.mark;
            let (stored, marked) = thread::scope(|scope| {
                let marking = thread::Builder::new().spawn_scoped(scope, || mark.advance(durable));
                (store(), marking.map(|marking| marking.join()))
            });
            stored?;
            match marked {
                Ok(marked) => {
                    marked.map_err(|_| io::Error::other("the synced mark panicked"))??
                }
                // The system has no thread to spare.
                Err(_) => self.mark.advance(durable)?,
            }
        } else {
            store()?;
        }
        if sync {
            let took = began.elapsed();
            self.backlog.record_sync(took);
            record_sync(took, group.entries, bytes);
        }
        Ok(())
    }

    fn advance_mark(&mut self) -> io::Result<()> {
        self.marked_at = Instant::now();
        if self.sync {
            let _write = self.backlog.writes.begin();
            self.mark.advance(self.durable)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn send_fails_if_the_thread_ended_with_a_full_queue() {
        let (jobs, queue) = sync_channel(1);
        drop(queue);
        let backlog = Arc::new(Backlog::default());
        backlog.add_job(MAX_QUEUED_BYTES);
        let thread = Arc::new(JoinOnDrop(Some(thread::spawn(|| {}))));
        let writer = Writer {
            jobs,
            backlog,
            thread,
        };
        let job = Job::Append {
            records: vec![(1, vec![0])],
            last: None,
            vote: None,
        };
        let sent = writer.send(job, IOFlushed::noop());
        let sent = tokio::time::timeout(LONG, sent).await;
        assert!(sent.expect("it does not wait for room").is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn dropping_the_last_handle_blocks_no_other_task() {
        let (end, ended) = sync_channel(1);
        let (report, has_other_task_run) = sync_channel(1);
        let thread = thread::spawn(move || report.send(ended.recv_timeout(LONG).is_ok()).unwrap());
        let joined = Arc::new(JoinOnDrop(Some(thread)));
        let dropped = tokio::spawn(async move {
            tokio::spawn(async move { end.send(()).unwrap() });
            drop(joined);
        });
        dropped.await.unwrap();
        assert_eq!(has_other_task_run.try_recv(), Ok(true));
    }
}
