//! Measures cluster time, which decides when leases and waits end. No other module reads a clock for the state machine.
//!
//! Cluster time is a logical clock in milliseconds. A new leader starts from the cluster time that it has applied. It
//! stamps each entry with this time plus the monotonic time since its leadership began. Cluster time stops while
//! nothing can be committed. The wall clock gives a lower limit for fencing tokens (see [`token_floor`]) and the dates
//! of backups, histories and events.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lock_model::{FencingToken, LockTable, Timestamp};
use parking_lot::Mutex;
use raft_core::Stamper;

const SMALLEST_JUMP: Duration = Duration::from_secs(1);

/// The cluster time of the last applied entry, and when this node applied the entry.
#[derive(Clone, Debug)]
pub struct AppliedClock {
    last: Arc<Mutex<LastApplied>>,
}

#[derive(Clone, Copy, Debug)]
struct LastApplied {
    cluster_time: Timestamp,
    at: Instant,
}

impl Default for AppliedClock {
    fn default() -> Self {
        let (cluster_time, at) = (Timestamp(0), Instant::now());
        let last = Arc::new(Mutex::new(LastApplied { cluster_time, at }));
        Self { last }
    }
}

impl AppliedClock {
    /// Records that an entry was applied just now, and that the entry advanced the clock to `cluster_time`.
    pub fn record_applied(&self, cluster_time: Timestamp) {
        let at = Instant::now();
        *self.last.lock() = LastApplied { cluster_time, at };
    }

    fn applied_time(&self) -> Timestamp {
        self.last.lock().cluster_time
    }

    /// Estimates the stamp that an entry would get now. The estimate can be slightly too low. It only decides when to
    /// propose a tick.
    pub fn estimate(&self) -> Timestamp {
        let LastApplied { cluster_time, at } = *self.last.lock();
        cluster_time.plus_ms(whole_ms(at.elapsed()))
    }

    pub fn last_applied_at(&self) -> Instant {
        self.last.lock().at
    }
}

#[derive(Debug)]
pub struct ClusterClock {
    applied: AppliedClock,
    base: Timestamp,
    since: Instant,
}

impl ClusterClock {
    /// Starts the clock at the applied cluster time. Each [`Stamper::rebase`] resets the clock to the applied time.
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

/// Returns the wall clock in milliseconds since 1970, or 0 if the clock shows an earlier date.
pub fn unix_ms() -> u64 {
    whole_ms(since_1970())
}

#[allow(
    clippy::disallowed_methods,
    reason = "for the token floor, and for dates"
)]
fn since_1970() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

pub fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the lower limit for the fencing tokens of a new or restored cluster. The limit grows by 2^20 for each second
/// since 1970, so it is above all earlier fencing tokens. It is computed from microseconds, so that it also rises if a
/// cluster is created and restored within the same second.
pub fn token_floor() -> FencingToken {
    token_floor_at(since_1970())
}

/// Returns what [`token_floor`] gives at this time since 1970.
pub fn token_floor_at(time: Duration) -> FencingToken {
    let floor = u64::try_from((time.as_micros() << 20) / 1_000_000).unwrap_or(u64::MAX);
    FencingToken(floor.min(FencingToken::MAX.0 / 2))
}

/// The inverse of [`token_floor`], in milliseconds since 1970.
pub fn date_of_floor(floor: FencingToken) -> u64 {
    u64::try_from((u128::from(floor.0) * 1_000) >> 20).unwrap_or(u64::MAX)
}

/// Returns how long it takes until this node's clock has caught up with the fencing tokens of `table`.
pub fn tokens_ahead(table: &LockTable) -> Duration {
    let ahead = table.caught_up_floor().0.saturating_sub(token_floor().0);
    Duration::from_secs(ahead >> 20)
}

/// Notices that the wall clock was set forward.
#[derive(Debug)]
pub struct WallClockWatch {
    wall: Duration,
    monotonic: Instant,
}

impl Default for WallClockWatch {
    fn default() -> Self {
        let (wall, monotonic) = (since_1970(), Instant::now());
        Self { wall, monotonic }
    }
}

impl WallClockWatch {
    /// Whether the wall clock has jumped forward since the last call.
    pub fn has_jumped(&mut self) -> bool {
        let before = std::mem::take(self);
        self.wall > before.wall + (self.monotonic - before.monotonic) + SMALLEST_JUMP
    }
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
        let start = Instant::now();
        clock.rebase();
        assert!(clock.stamp() <= 5_001 + whole_ms(start.elapsed()) + 1);
    }

    #[test]
    fn token_floor_leaves_room_below_two_to_the_53() {
        let floor = token_floor().0;
        assert!(floor > 1_700_000_000 << 20);
        assert!(floor < 1 << 52);
    }
}
