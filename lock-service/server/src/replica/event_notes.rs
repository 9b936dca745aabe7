//! Remembers what the lock table does not store with its last events: their dates, and the owners who lost locks.

use std::collections::VecDeque;
use std::sync::Arc;

use lock_model::{Owner, Position};
use parking_lot::Mutex;

/// As many as the lock table stores events by default.
const KEPT: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub struct EventNotes {
    /// When this node has applied each log index, in milliseconds since 1970.
    dates: Recent<u64, u64>,
    losers: Recent<Position, Owner>,
}

impl EventNotes {
    pub fn add_date(&self, index: u64, unix_ms: u64) {
        add(&self.dates, index, unix_ms);
    }

    pub fn date_of(&self, index: u64) -> Option<u64> {
        find(&self.dates, index)
    }

    pub fn add_loser(&self, position: Position, owner: Owner) {
        add(&self.losers, position, owner);
    }

    pub fn loser_at(&self, position: Position) -> Option<Owner> {
        find(&self.losers, position)?.named()
    }
}

/// Sorted by key.
type Recent<Key, Value> = Arc<Mutex<VecDeque<(Key, Value)>>>;

fn add<Key: Ord, Value>(recent: &Recent<Key, Value>, key: Key, value: Value) {
    let mut recent = recent.lock();
    if recent.back().is_some_and(|(last, _)| *last >= key) {
        return;
    }
    if recent.len() == KEPT {
        recent.pop_front();
    }
    recent.push_back((key, value));
}

fn find<Key: Ord, Value: Clone>(recent: &Recent<Key, Value>, key: Key) -> Option<Value> {
    let recent = recent.lock();
    let found = recent.binary_search_by(|(other, _)| other.cmp(&key));
    recent.get(found.ok()?).map(|(_, value)| value.clone())
}
