//! The holds that one connection has acquired or extended. While such a hold is unchanged, the client may release it and
//! close the connection without waiting for the reply. This is an exception from the rule for delayed requests.

use std::collections::VecDeque;

use lock_model::{LockChange, LockName};

use super::transaction::WatchedKey;
use crate::service::{SeenLock, Service};

/// How many holds a connection remembers. Without it, a hold needs a client that waits for the reply.
const MAX_OWN_HOLDS: usize = 32;

/// Oldest first.
#[derive(Default)]
pub struct OwnHolds(VecDeque<WatchedKey>);

impl OwnHolds {
    /// Reads locks that the connection has just changed. They are its own if the client is still there afterwards.
    pub fn watch(service: &Service, changed: &[LockName]) -> Vec<WatchedKey> {
        service.node().read(|machine| {
            changed
                .iter()
                .map(|name| SeenLock::read(&machine.table, name))
                .filter(|lock| lock.holder.is_some())
                .map(|lock| WatchedKey::new(&lock, machine.watched_locks()))
                .collect()
        })
    }

    pub fn replace(&mut self, changed: &[LockName], holds: Vec<WatchedKey>) {
        self.0.retain(|own| !changed.contains(own.lock()));
        self.0.extend(holds);
        self.0.drain(..self.0.len().saturating_sub(MAX_OWN_HOLDS));
    }

    /// Whether all changes are of holds that are still as this connection has left them.
    pub fn cover(&self, seen: &[SeenLock], changes: &[Option<LockChange>]) -> bool {
        seen.iter().zip(changes).all(|(lock, change)| {
            change.is_none() || self.0.iter().any(|own| own.is_unchanged(lock))
        })
    }
}
