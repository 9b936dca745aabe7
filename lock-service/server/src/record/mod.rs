//! The record of the past: each hold and each wait that has ended, with the stalls of this node.
//!
//! Each node derives its own record from the entries that it applies. It is no part of the replicated state, and no
//! request waits for it: if its disk is slow or full, it gets a gap.
//!
//! ```text
//! LockMachine::apply -> SpanInbox -> each second: journal (dates, gaps) -> tiers -> block -> store
//!                                                                    spans, top <- search <-'
//! ```

mod block;
mod calendar;
mod journal;
mod row;
mod search;
mod spans;
mod stalls;
mod store;
#[cfg(test)]
mod tests;
mod tiers;
mod top;
mod writer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_api::{ErrorCode, Gap, GapReason, Principal, Stall, StallKind};
use lock_model::LockTable;
use metrics::gauge;
use parking_lot::Mutex;
use raft_core::Node;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use self::calendar::{Point, offset_of};
pub use self::journal::Notes;
use self::journal::Present;
use self::search::Source;
pub use self::search::{Locks, Search, Selection};
pub use self::spans::SpanSearch;
use self::stalls::{CHECK_INTERVAL, Check, StallWatch};
pub use self::top::TopSearch;
pub use self::writer::Settings;
use self::writer::Writer;
use crate::cluster_clock::{AppliedClock, unix_ms, whole_ms};
use crate::http::problem::{Failure, unavailable};
use crate::replica::machine::LockMachine;
use crate::replica::node_context::NodeContext;
use crate::replica::span_inbox::SpanInbox;
use crate::telemetry::metrics::RECORD_BYTES;
use crate::throttle::Throttles;

const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// If the last entry was applied this much later than expected, the node may be catching up.
const LATE_ENTRY_MS: i64 = 250;
/// In a longer catch-up, the inbox overflows anyway.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(7);
/// If no write has ended for this long, the disk hangs.
const HUNG_WRITE_MS: u64 = 10_000;
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that applies nothing for this long is stalled. Slow machines get longer.
const LONGEST_SILENCE: Duration = Duration::from_secs(2);
const MAX_UNWRITTEN_STALLS: usize = 100;
/// The record leaves twice the node's floor of free space, and at least twice this, besides room for a snapshot.
const MIN_FLOOR_BYTES: u64 = 64 << 20;

pub struct Record {
    node: Arc<Node<LockMachine>>,
    pub node_name: String,
    floor_bytes: u64,
    inbox: SpanInbox,
    clock: AppliedClock,
    caught_up: CancellationToken,
    throttles: Arc<Throttles>,
    /// Locked while the disk is used, so only by threads that may block.
    writer: Mutex<Writer>,
    unwritten_stalls: Mutex<Vec<Stall>>,
    last_write: Mutex<LastWrite>,
}

#[derive(Default)]
struct LastWrite {
    unix_ms: u64,
    notes: Notes,
    offset: Option<i64>,
}

/// The result of a search, with the gaps that can affect it.
#[derive(Serialize, Deserialize)]
pub struct Searched<Found> {
    pub found: Found,
    pub gaps: Vec<Gap>,
}

impl Record {
    /// `floor_bytes` is the node's floor of free disk space.
    pub fn new(
        node: Arc<Node<LockMachine>>,
        context: &NodeContext,
        inbox: SpanInbox,
        settings: Settings,
        floor_bytes: u64,
    ) -> Self {
        Self {
            node,
            node_name: settings.node_name.clone(),
            floor_bytes: floor_bytes.max(MIN_FLOOR_BYTES),
            inbox,
            clock: context.clock.clone(),
            caught_up: context.caught_up.clone(),
            throttles: context.throttles.clone(),
            writer: Mutex::new(Writer::new(settings)),
            unwritten_stalls: Mutex::default(),
            last_write: Mutex::default(),
        }
    }

    /// Writes the record, and watches for stalls. Runs until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_writing(), self.watch_for_stalls());
    }

    /// Writes what is left, unless the disk hangs.
    pub async fn finish(self: &Arc<Self>) {
        if timeout(LAST_WRITE_TIMEOUT, self.write_now(true))
            .await
            .is_err()
        {
            tracing::warn!("the end of the record of holds was not written in time");
        }
    }

    async fn keep_writing(self: &Arc<Self>) {
        loop {
            self.write_now(false).await;
            sleep(WRITE_INTERVAL).await;
            let offset = self.last_write.lock().offset;
            let seen = self
                .inbox
                .last_entry()
                .map(|it| offset_of(it.clock, it.applied_unix_ms));
            if seen
                .zip(offset)
                .is_some_and(|(seen, offset)| seen - offset > LATE_ENTRY_MS)
            {
                // The entries of a backlog get their true dates only in one batch with a fresh entry. If there is no
                // quorum, no such entry comes.
                let _ = self
                    .node
                    .read_barrier(Instant::now() + CATCH_UP_TIMEOUT)
                    .await;
            }
        }
    }

    async fn write_now(self: &Arc<Self>, is_stopping: bool) {
        let record = self.clone();
        let written =
            spawn_blocking(move || drop(record.write(&mut record.writer.lock(), is_stopping)));
        if let Err(error) = written.await {
            tracing::error!(%error, "writing the record of holds has failed; this is a bug");
        }
    }

    /// Writes all that this node has applied. Returns the lock table and the date at that point. Blocking.
    fn write(&self, writer: &mut Writer, is_stopping: bool) -> (LockTable, u64) {
        let has_caught_up = self.caught_up.is_cancelled();
        let (table, batch) = self
            .node
            .read(|machine| (machine.table.clone(), self.inbox.take()));
        let present = Present {
            position: table.last_position(),
            unix_ms: unix_ms(),
            has_caught_up,
            is_stopping,
        };
        let stalls = self.unwritten_stalls.lock().clone();
        let reserved_bytes = self
            .floor_bytes
            .saturating_mul(2)
            .saturating_add(table.memory_bytes());
        writer.write(batch, &stalls, present, reserved_bytes);
        let offset = writer.read(|_, journal| Ok(journal.calendar.offset()));
        let mut last_write = self.last_write.lock();
        if !writer.has_failed() {
            self.unwritten_stalls.lock().drain(..stalls.len());
        }
        *last_write = LastWrite {
            unix_ms: present.unix_ms,
            notes: writer.notes(present.unix_ms),
            offset: offset.and_then(Result::ok).flatten(),
        };
        drop(last_write);
        #[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
        gauge!(RECORD_BYTES).set(writer.bytes() as f64);
        (table, present.unix_ms)
    }

    async fn watch_for_stalls(&self) {
        let mut watch = StallWatch::new(Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            let has_deadline = self
                .node
                .read(|machine| machine.table.next_deadline().is_some());
            let check = Check {
                last_applied_at: self.clock.last_applied_at(),
                now: Instant::now(),
                longest_silence: has_deadline.then(|| self.node.time_limit(LONGEST_SILENCE)),
            };
            for (kind, began, ended) in watch.check(check) {
                self.add_stall(kind, began, ended);
            }
        }
    }

    fn add_stall(&self, kind: StallKind, began: Instant, ended: Instant) {
        let duration_ms = whole_ms(ended - began);
        if kind == StallKind::Paused {
            tracing::warn!(duration_ms, "this node was paused, or got no CPU time");
        } else {
            tracing::warn!(
                duration_ms,
                "this node applied no entry: it was cut off, or the cluster could not commit"
            );
        }
        let ended_unix_ms = unix_ms().saturating_sub(whole_ms(ended.elapsed()));
        let mut unwritten = self.unwritten_stalls.lock();
        if unwritten.len() < MAX_UNWRITTEN_STALLS {
            unwritten.push(Stall {
                node: self.node_name.clone(),
                kind,
                began_unix_ms: ended_unix_ms.saturating_sub(duration_ms),
                ended_unix_ms,
            });
        }
    }

    /// All gaps and stalls of this node. Does not wait for the disk.
    pub fn notes(&self) -> Notes {
        let (last, now_ms) = (self.last_write.lock(), unix_ms());
        let mut notes = last.notes.clone();
        if now_ms > last.unix_ms + HUNG_WRITE_MS {
            notes.add_gap(GapReason::Disk, last.unix_ms, now_ms);
        }
        notes
            .stalls
            .extend_from_slice(&self.unwritten_stalls.lock());
        notes
    }

    /// Searches all that was acknowledged before this call.
    pub async fn search<S: Search>(
        self: &Arc<Self>,
        search: S,
        principal: Option<&Principal>,
        deadline: Instant,
    ) -> Result<Searched<S::Found>, Failure> {
        self.node.read_barrier(deadline).await.map_err(|error| {
            unavailable(
                ErrorCode::NoLeader,
                &format!("{error}. Retry, on this node or another"),
            )
        })?;
        let turn = self
            .throttles
            .searches
            .wait_for_turn(principal, u64::MAX, deadline);
        let (turn, record) = (turn.await?, self.clone());
        let searched = spawn_blocking(move || {
            let _turn = turn;
            let searches = &record.throttles.searches;
            searches.measure(|| record.search_now(&search, deadline))
        });
        let searched = timeout_at(deadline.into(), searched).await;
        searched
            .map_err(|_| too_slow())?
            .map_err(|error| Failure::internal(&error))?
    }

    fn search_now<S: Search>(
        &self,
        search: &S,
        deadline: Instant,
    ) -> Result<Searched<S::Found>, Failure> {
        let mut writer = self.writer.try_lock_until(deadline).ok_or_else(too_slow)?;
        let (table, now_ms) = self.write(&mut writer, false);
        let found = writer.read(|store, journal| {
            let mut calendar = journal.calendar.clone();
            if calendar.offset().is_none() {
                calendar.adjust(Point::default(), offset_of(table.clock(), now_ms));
            }
            search.run(&Source {
                store,
                calendar: &calendar,
                table: &table,
                now_ms,
                deadline,
            })
        });
        let Some(Ok(found)) = found.inspect(log_failure) else {
            let detail = "this node cannot read its record; see its log, or ask another node";
            return Err(unavailable(ErrorCode::Overloaded, detail));
        };
        Ok(Searched {
            found: found.ok_or_else(too_slow)?,
            gaps: writer.notes(now_ms).gaps_since(search.selection().since_ms),
        })
    }
}

fn log_failure<T>(read: &anyhow::Result<T>) {
    if let Err(error) = read {
        tracing::warn!("cannot read the record of holds: {error:#}");
    }
}

fn too_slow() -> Failure {
    let detail =
        "the record was not read in time. Choose a shorter range of time, or ask another node";
    unavailable(ErrorCode::Overloaded, detail)
}
