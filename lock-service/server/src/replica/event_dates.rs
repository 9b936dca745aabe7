//! Remembers when this node has applied the last entries that had events. The lock table stores events without dates.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// As many as the lock table stores events by default.
const KEPT: usize = 10_000;

/// Log indexes, oldest first, with milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub struct EventDates(Arc<Mutex<VecDeque<(u64, u64)>>>);

impl EventDates {
    pub fn add(&self, index: u64, unix_ms: u64) {
        let mut dates = self.0.lock();
        if dates.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        if dates.len() == KEPT {
            dates.pop_front();
        }
        dates.push_back((index, unix_ms));
    }

    pub fn of(&self, index: u64) -> Option<u64> {
        let dates = self.0.lock();
        let found = dates.binary_search_by_key(&index, |(index, _)| *index);
        dates.get(found.ok()?).map(|(_, unix_ms)| *unix_ms)
    }
}
