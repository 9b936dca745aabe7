//! Transactions: WATCH remembers keys, MULTI begins to queue commands, and EXEC runs them if the keys are unchanged.

use std::collections::BTreeMap;

use lock_model::{LockName, SeenHolder};

use super::command_error::CommandError;
use super::operation::Operation;
use super::protocol::Reply;
use crate::service::SeenLock;

const MAX_WATCHED_KEYS: usize = 1_024;
/// The memory limit for the queued commands of one client. Thousands of clients could each never send EXEC.
const MAX_QUEUED_BYTES: usize = 128 * 1_024;
/// The memory that a string needs in addition to its text.
const STRING_OVERHEAD_BYTES: usize = 32;

/// The watched locks, each with the holder that it had when WATCH ran.
pub type Watched = BTreeMap<LockName, Option<SeenHolder>>;

/// A command between MULTI and EXEC.
pub enum Queued {
    /// An operation on keys, which runs when EXEC arrives.
    Operation(Operation),
    /// The reply to a command that uses no keys, and that has already run.
    Done(Reply),
}

#[derive(Default)]
pub struct Transaction {
    watched: Watched,
    /// `None` before MULTI.
    queue: Option<Queue>,
}

#[derive(Default)]
struct Queue {
    commands: Vec<Queued>,
    bytes: usize,
    /// Whether a command was rejected.
    is_aborted: bool,
}

impl Transaction {
    pub fn has_begun(&self) -> bool {
        self.queue.is_some()
    }

    pub fn begin(&mut self) {
        self.queue = Some(Queue::default());
    }

    /// Adds watched locks. For a lock that is already watched, the holder from the first WATCH is kept.
    pub fn watch(&mut self, locks: Watched) -> Result<(), CommandError> {
        for (lock, holder) in locks {
            self.watched.entry(lock).or_insert(holder);
        }
        if self.watched.len() <= MAX_WATCHED_KEYS {
            Ok(())
        } else {
            self.watched.clear();
            Err(CommandError::TooManyWatchedKeys {
                max: MAX_WATCHED_KEYS,
            })
        }
    }

    /// Queues a command. `arguments` is used only to count its memory. If the command is rejected, EXEC will fail.
    pub fn queue(&mut self, command: Result<Queued, Reply>, arguments: &[Vec<u8>]) -> Reply {
        let Some(queue) = &mut self.queue else {
            return Reply::error("EXEC without MULTI");
        };
        let bytes = arguments.iter().map(|it| STRING_OVERHEAD_BYTES + it.len());
        queue.bytes += STRING_OVERHEAD_BYTES + bytes.sum::<usize>();
        match command {
            Ok(command) if queue.bytes <= MAX_QUEUED_BYTES => {
                queue.commands.push(command);
                Reply::Status("QUEUED".to_owned())
            }
            rejected => {
                queue.commands.clear();
                queue.is_aborted = true;
                let too_long = || Reply::error("the transaction is too long");
                rejected.err().unwrap_or_else(too_long)
            }
        }
    }

    /// Ends the transaction. Returns the watched locks and the queued commands.
    pub fn end(&mut self) -> Result<(Watched, Vec<Queued>), Reply> {
        let Self { watched, queue } = std::mem::take(self);
        match queue {
            None => {
                self.watched = watched;
                Err(Reply::error("EXEC without MULTI"))
            }
            Some(queue) if queue.is_aborted => Err(Reply::Error(
                "EXECABORT Transaction discarded because of previous errors.".to_owned(),
            )),
            Some(queue) => Ok((watched, queue.commands)),
        }
    }
}

/// Whether the locks have the holders and deadlines that they had when they were watched. `seen` is sorted by name.
pub fn are_unchanged(watched: &Watched, seen: &[SeenLock]) -> bool {
    watched.iter().all(|(lock, holder)| {
        let now = seen
            .binary_search_by(|seen| seen.lock.cmp(lock))
            .map(|at| seen[at].holder.as_ref().map(|holder| holder.seen));
        now == Ok(*holder)
    })
}
