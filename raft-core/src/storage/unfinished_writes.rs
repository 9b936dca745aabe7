//! Knows for how long the disk has been busy with its oldest write. A histogram cannot show a write that never ends.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The writes and syncs that have begun and not ended. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnfinishedWrites(Arc<Mutex<Writes>>);

#[derive(Debug, Default)]
struct Writes {
    /// When each began, oldest first. A thread does one write at a time, so the list is short.
    begun_at: Vec<Instant>,
    finished: u64,
}

/// A write that counts as unfinished until this value is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct UnfinishedWrite {
    writes: UnfinishedWrites,
    begun_at: Instant,
}

impl UnfinishedWrites {
    pub fn begin(&self) -> UnfinishedWrite {
        let mut writes = self.0.lock();
        let begun_at = Instant::now();
        writes.begun_at.push(begun_at);
        UnfinishedWrite {
            writes: self.clone(),
            begun_at,
        }
    }

    /// Zero if no write is unfinished.
    pub fn oldest_age(&self) -> Duration {
        let writes = self.0.lock();
        let oldest = writes.begun_at.first();
        oldest.map_or(Duration::ZERO, Instant::elapsed)
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().begun_at.is_empty()
    }

    /// How many writes have ended so far.
    pub fn finished(&self) -> u64 {
        self.0.lock().finished
    }
}

impl Drop for UnfinishedWrite {
    fn drop(&mut self) {
        let mut writes = self.writes.0.lock();
        if let Some(place) = writes.begun_at.iter().position(|at| *at == self.begun_at) {
            writes.begun_at.remove(place);
        }
        writes.finished += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_age_is_not_hidden_by_newer_writes() {
        let (writes, pause) = (UnfinishedWrites::default(), Duration::from_millis(5));
        let hanging = writes.begin();
        std::thread::sleep(pause);
        drop(writes.begin());
        assert!(writes.oldest_age() >= pause);
        drop(hanging);
        assert_eq!(writes.oldest_age(), Duration::ZERO);
        assert_eq!(writes.finished(), 2);
    }
}
