//! Transactions: WATCH remembers keys, MULTI begins to queue commands, and EXEC runs them if the keys are unchanged.

use std::collections::BTreeMap;

use lock_model::{LockName, SeenHolder};

use super::command_error::CommandError;
use super::database::{Key, SeenKeys};
use super::protocol::Reply;
use crate::replica::watched_locks::{LockWatch, WatchedLocks};
use crate::service::SeenLock;

const MAX_WATCHED_KEYS: usize = 1_024;
/// The memory limit for the queued commands of one client. Thousands of clients could each never send EXEC.
const MAX_QUEUED_BYTES: usize = 128 * 1_024;
/// The memory that a string needs in addition to its text.
const STRING_OVERHEAD_BYTES: usize = 32;

pub type Watched = BTreeMap<Key, WatchedKey>;

pub struct WatchedKey {
    changes: LockWatch,
    /// The holder when WATCH ran. An overdue holder is gone before an entry reports this as a change.
    holder: Option<SeenHolder>,
}

impl WatchedKey {
    /// Call this while the table from which `lock` was read cannot change.
    pub fn new(lock: &SeenLock, all: &WatchedLocks) -> Self {
        Self {
            changes: all.watch(&lock.lock),
            holder: lock.holder.as_ref().map(|holder| holder.seen),
        }
    }

    pub fn lock(&self) -> &LockName {
        self.changes.lock()
    }

    pub fn is_unchanged(&self, now: &SeenLock) -> bool {
        now.lock == *self.changes.lock()
            && now.holder.as_ref().map(|holder| holder.seen) == self.holder
            && !self.changes.has_changed()
    }
}

/// A command as a client has sent it.
pub struct Request {
    /// In capital letters.
    pub name: String,
    pub arguments: Vec<Vec<u8>>,
}

#[derive(Default)]
pub struct Transaction {
    watched: Watched,
    /// Whether a WATCH has failed, so that the client relies on keys that are not watched.
    has_failed_watch: bool,
    /// `None` before MULTI.
    queue: Option<Queue>,
}

#[derive(Default)]
struct Queue {
    requests: Vec<Request>,
    bytes: usize,
    /// Whether a command was rejected.
    is_aborted: bool,
}

impl Transaction {
    pub fn has_begun(&self) -> bool {
        self.queue.is_some()
    }

    pub fn begin(&mut self) {
        self.queue = Some(Queue {
            is_aborted: self.has_failed_watch,
            ..Queue::default()
        });
    }

    /// Makes the next EXEC fail.
    pub fn fail_watch(&mut self) {
        self.watched.clear();
        self.has_failed_watch = true;
    }

    /// Adds watched keys. A key that is already watched stays watched since the first WATCH.
    pub fn watch(&mut self, keys: Watched) -> Result<(), CommandError> {
        for (key, watched) in keys {
            self.watched.entry(key).or_insert(watched);
        }
        if self.watched.len() <= MAX_WATCHED_KEYS {
            Ok(())
        } else {
            Err(CommandError::TooManyWatchedKeys {
                max: MAX_WATCHED_KEYS,
            })
        }
    }

    pub fn queue(&mut self, request: Request) -> Result<Reply, Reply> {
        let Some(queue) = &mut self.queue else {
            return Err(Reply::error("EXEC without MULTI"));
        };
        let bytes = request
            .arguments
            .iter()
            .map(|it| STRING_OVERHEAD_BYTES + it.len());
        queue.bytes += STRING_OVERHEAD_BYTES + bytes.sum::<usize>();
        if queue.bytes > MAX_QUEUED_BYTES {
            self.abort();
            return Err(Reply::error("the transaction is too long"));
        }
        queue.requests.push(request);
        Ok(Reply::Status("QUEUED".to_owned()))
    }

    /// Makes EXEC fail, because a command was rejected. Does nothing before MULTI.
    pub fn abort(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.requests.clear();
            queue.is_aborted = true;
        }
    }

    /// Ends the transaction. Returns the watched keys and the queued commands.
    pub fn end(&mut self) -> Result<(Watched, Vec<Request>), Reply> {
        let Some(queue) = self.queue.take() else {
            return Err(Reply::error("EXEC without MULTI"));
        };
        let watched = std::mem::take(self).watched;
        if queue.is_aborted {
            let error = "EXECABORT Transaction discarded because of previous errors.";
            return Err(Reply::Error(error.to_owned()));
        }
        Ok((watched, queue.requests))
    }
}

pub fn are_unchanged(watched: &Watched, seen: &SeenKeys) -> bool {
    watched.iter().all(|(key, watched)| {
        seen.lock_of(key)
            .is_some_and(|now| watched.is_unchanged(now))
    })
}
