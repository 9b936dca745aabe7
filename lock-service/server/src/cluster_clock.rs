//! Measures cluster time, by which leases and waits end. No other module reads a clock for the state machine.
//!
//! Cluster time is a logical clock in milliseconds. The leader stamps each entry with the applied time at
//! the beginning of its leadership plus the monotonic time since then. It stands still while nothing can
//! be committed. The wall clock is only used for the first fencing token of a new cluster (see [`token_floor`]), and to
//! date backups.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lock_model::{Timestamp, Token};
use parking_lot::Mutex;
use raft_core::Stamper;

/// The cluster time of the applied state, and when the last entry was applied.
#[derive(Clone, Debug)]
pub struct AppliedClock(Arc<Mutex<(Timestamp, Instant)>>);

impl Default for AppliedClock {
    fn default() -> Self {
        Self(Arc::new(Mutex::new((Timestamp(0), Instant::now()))))
    }
}

impl AppliedClock {
    /// Records that an entry was applied, which moved cluster time to `clock`.
    pub fn record_applied(&self, clock: Timestamp) {
        *self.0.lock() = (clock, Instant::now());
    }

    fn applied_time(&self) -> Timestamp {
        self.0.lock().0
    }

    /// Estimates the stamp that an entry would get now. It can be slightly low, and is only used to decide when to
    /// propose a tick.
    pub fn estimate(&self) -> Timestamp {
        let (clock, at) = *self.0.lock();
        clock.plus_ms(whole_ms(at.elapsed()))
    }

    pub fn last_applied_at(&self) -> Instant {
        self.0.lock().1
    }
}

#[derive(Debug)]
pub struct ClusterClock {
    applied: AppliedClock,
    base: Timestamp,
    since: Instant,
}

impl ClusterClock {
    /// Starts from the applied cluster time. Each [`Stamper::rebase`] does so again.
    pub fn new(applied: AppliedClock) -> Self {
        Self {
            base: applied.applied_time(),
            applied,
            since: Instant::now(),
        }
    }
}

impl Stamper for ClusterClock {
    fn rebase(&mut self) {
        self.base = self.applied.applied_time();
        self.since = Instant::now();
    }

    fn stamp(&mut self) -> u64 {
        self.base.plus_ms(whole_ms(self.since.elapsed())).0
    }
}

/// The wall clock in milliseconds since 1970; 0 before that.
pub fn unix_ms() -> u64 {
    whole_ms(since_1970())
}

#[allow(
    clippy::disallowed_methods,
    reason = "for the token floor of a new cluster, and for the dates of backups"
)]
fn since_1970() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

pub fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A floor for the fencing tokens of a new or restored cluster that is above all fencing tokens issued before: 2^20
/// fencing tokens for each second since 1970. It has the resolution of microseconds, so that it also rises when a
/// cluster is restored in the second in which it was created.
pub fn token_floor() -> Token {
    let floor = (since_1970().as_micros() << 20) / 1_000_000;
    let floor = u64::try_from(floor).unwrap_or(u64::MAX);
    Token(floor.min(Token::MAX.0 / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebase_returns_to_the_applied_time() {
        let applied = AppliedClock::default();
        applied.record_applied(Timestamp(5_000));
        let mut clock = ClusterClock::new(applied.clone());
        let start = Instant::now();
        clock.rebase();
        std::thread::sleep(Duration::from_millis(20));
        let stamp = clock.stamp();
        assert!(stamp >= 5_020);
        assert!(stamp <= 5_000 + whole_ms(start.elapsed()) + 1);
        applied.record_applied(Timestamp(5_001));
        clock.rebase();
        assert!(clock.stamp() < 5_020);
    }

    #[test]
    fn token_floor_leaves_room_below_two_to_the_53() {
        let floor = token_floor().0;
        assert!(floor > 1_700_000_000 << 20);
        assert!(floor < 1 << 52);
    }
}
