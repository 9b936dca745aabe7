//! Counts the changes of the locks that Redis clients watch with `WATCH`. The lock table alone cannot tell that a lock
//! was acquired and released again, or that it got another TTL and then the old one.

use std::collections::BTreeMap;
use std::sync::Arc;

use lock_model::{EntryOutcome, EventKind, LockName, Operation, Response};
use parking_lot::Mutex;

#[derive(Clone, Debug, Default)]
pub struct WatchedLocks(Arc<Mutex<BTreeMap<LockName, Counts>>>);

#[derive(Debug, Default)]
struct Counts {
    watches: usize,
    changes: u64,
}

/// Watches one lock until it is dropped.
pub struct LockWatch {
    all: WatchedLocks,
    lock: LockName,
    changes_before: u64,
}

impl WatchedLocks {
    pub fn watch(&self, lock: &LockName) -> LockWatch {
        let mut locks = self.0.lock();
        let counts = locks.entry(lock.clone()).or_default();
        counts.watches += 1;
        LockWatch {
            all: self.clone(),
            lock: lock.clone(),
            changes_before: counts.changes,
        }
    }

    /// Counts the changes that an applied command has made.
    pub fn notify(&self, operation: &Operation, outcome: &EntryOutcome) {
        let mut locks = self.0.lock();
        if locks.is_empty() {
            return;
        }
        // A new TTL has no event.
        let compared = match (operation, &outcome.response) {
            (Operation::CompareAndChange { locks, .. }, Response::LocksChanged) => locks.as_slice(),
            _ => &[],
        };
        let changed = compared
            .iter()
            .filter(|compared| compared.change.is_some())
            .map(|compared| &compared.lock);
        let with_events = outcome
            .events
            .iter()
            .map(|event| &event.kind)
            .filter(|kind| !matches!(kind, EventKind::Queued { .. } | EventKind::WaitEnded { .. }))
            .map(EventKind::lock);
        for lock in changed.chain(with_events) {
            if let Some(counts) = locks.get_mut(lock) {
                counts.changes += 1;
            }
        }
    }

    /// A snapshot has replaced the table, so any lock may have changed.
    pub fn notify_state_replaced(&self) {
        for counts in self.0.lock().values_mut() {
            counts.changes += 1;
        }
    }
}

impl LockWatch {
    pub fn lock(&self) -> &LockName {
        &self.lock
    }

    /// Whether this node has applied a change of the lock since the watch began.
    pub fn has_changed(&self) -> bool {
        let locks = self.all.0.lock();
        locks.get(&self.lock).map(|counts| counts.changes) != Some(self.changes_before)
    }
}

impl Drop for LockWatch {
    fn drop(&mut self) {
        let mut locks = self.all.0.lock();
        match locks.get_mut(&self.lock) {
            Some(counts) if counts.watches > 1 => counts.watches -= 1,
            _ => drop(locks.remove(&self.lock)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_counts_from_its_start_until_it_is_dropped() {
        let (all, lock) = (WatchedLocks::default(), LockName::new("a").unwrap());
        let early = all.watch(&lock);
        all.notify_state_replaced();
        let late = all.watch(&lock);
        assert!(early.has_changed());
        drop(early);
        assert!(!late.has_changed());
        drop(late);
        assert!(all.0.lock().is_empty());
    }
}
