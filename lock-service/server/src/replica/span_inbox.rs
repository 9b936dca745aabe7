//! Passes the holds and waits that have ended from the state machine to the record, which writes them on another thread.

use std::sync::Arc;

use lock_model::{EndedSpan, FencingToken, Position, Timestamp};
use parking_lot::Mutex;

/// The limit of spans, and of entries. At this limit, the older half is dropped.
const MAX_ITEMS: usize = 1 << 17;

/// An applied entry, or a part of its commands.
#[derive(Clone, Copy, Debug)]
pub struct AppliedEntry {
    /// The lock table's last position before these commands, and after them.
    pub before: Position,
    pub after: Position,
    pub clock: Timestamp,
    /// The last fencing token that was issued.
    pub last_token: FencingToken,
    /// When this node applied the entry.
    pub applied_unix_ms: u64,
    /// Whether the node had not yet caught up after its start.
    pub is_replayed: bool,
    /// The leader's date, if the entry has one. The first entry of each leader does.
    pub leaders_unix_ms: Option<u64>,
}

/// Both lists are in the order of the log.
#[derive(Debug, Default)]
pub struct Batch {
    pub entries: Vec<AppliedEntry>,
    pub spans: Vec<EndedSpan>,
    pub has_overflowed: bool,
}

#[derive(Clone, Debug, Default)]
pub struct SpanInbox(Arc<Mutex<Batch>>);

impl SpanInbox {
    /// Adds one command, and takes its `spans`.
    pub fn add(&self, command: AppliedEntry, spans: &mut Vec<EndedSpan>) {
        let mut batch = self.0.lock();
        match batch.entries.last_mut() {
            Some(entry) if entry.after.index == command.after.index => {
                (entry.after, entry.last_token) = (command.after, command.last_token);
                entry.leaders_unix_ms = entry.leaders_unix_ms.or(command.leaders_unix_ms);
            }
            _ => {
                if batch.entries.len().max(batch.spans.len()) >= MAX_ITEMS {
                    batch.drop_older_half();
                }
                batch.entries.push(command);
            }
        }
        batch.spans.append(spans);
    }

    pub fn take(&self) -> Batch {
        std::mem::take(&mut self.0.lock())
    }

    pub fn last_entry(&self) -> Option<AppliedEntry> {
        self.0.lock().entries.last().copied()
    }
}

impl Batch {
    /// The older ones go, because a node that restarts first applies entries that are recorded already.
    fn drop_older_half(&mut self) {
        let dropped = self.entries.drain(..self.entries.len().div_ceil(2));
        let last = dropped.map(|entry| entry.after).max().unwrap_or_default();
        self.spans.retain(|span| span.position > last);
        self.has_overflowed = true;
    }
}
