//! Watches the free space of the data directory.
//!
//! A node stops when its disk is full. To prevent this, the settings have a minimum of free space, the *floor*. If the
//! next snapshot would leave less, a leader transfers its leadership to a voter with enough space. If there is no such
//! voter, the leader rejects ordinary proposals, but still serves reads and proposals of higher priority. A follower
//! keeps appending.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::membership_coordinator::MembershipCoordinator;
use crate::consensus::apply::SnapshotEstimate;
use crate::consensus::gauges::set;
use crate::metrics::{FREE_SPACE_BYTES, FREE_SPACE_FLOOR_BYTES};
use crate::runtime::blocking;
use crate::storage::durable_fs::free_bytes;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for RocksDB to write a full memtable, and the write-ahead log of the next.
const MAX_RESERVE_BYTES: u64 = 64 << 20;

/// While the next snapshot does not seem to fit, it is tried once in this many checks.
const CHECKS_BETWEEN_TRIES: u64 = 30;

/// The free space at which a snapshot is abandoned, so that the log can still be written.
pub(crate) fn reserve_bytes(floor_bytes: u64) -> u64 {
    (floor_bytes / 4).min(MAX_RESERVE_BYTES)
}

/// Runs for the life of the node, unless the floor is 0.
pub(crate) async fn watch_free_space(
    coordinator: Arc<MembershipCoordinator>,
    directory: PathBuf,
    floor_bytes: u64,
    next_snapshot_bytes: SnapshotEstimate,
) {
    if floor_bytes == 0 {
        return;
    }
    let admission = &coordinator.router.admission;
    let mut space = Space::default();
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        let (directory, estimate) = (directory.clone(), next_snapshot_bytes.clone());
        let measured = blocking(move || Ok((free_bytes(&directory)?, estimate()?)));
        let (free_bytes, snapshot_bytes) = match measured.await {
            Ok(measured) => measured,
            Err(error) => {
                tracing::warn!(%error, "cannot read how much disk space is free");
                continue;
            }
        };
        set(FREE_SPACE_BYTES, free_bytes);
        if let Some(bytes) = snapshot_bytes {
            set(FREE_SPACE_FLOOR_BYTES, floor_bytes.saturating_add(bytes));
        }
        let was_low = space.is_low();
        let is_snapshot_due = space.check(free_bytes, floor_bytes, snapshot_bytes);
        let low = space.is_low();
        admission.set_space(!low);
        let progress = coordinator.status().progress;
        let is_outdated = progress.snapshot_index < progress.applied_index;
        if is_snapshot_due && is_outdated && coordinator.raft.trigger().snapshot().await.is_err() {
            return;
        }
        if low && coordinator.raft.is_leader() {
            let why = "this disk is nearly full";
            coordinator.transfer_to_working_voter(why).await;
        }
        match (was_low, low) {
            (false, true) => tracing::error!(
                free_bytes,
                floor_bytes,
                snapshot_bytes,
                "below the free-space floor: as the leader, this node rejects new work unless \
                 another voter can take over; free space, or increase the size of the disk"
            ),
            (true, false) => tracing::info!(free_bytes, "above the free-space floor again"),
            _ => {}
        }
    }
}

#[derive(Default)]
struct Space {
    is_below_floor: bool,
    /// In how many checks in a row the next snapshot would have left less than the floor.
    short_checks: u64,
}

impl Space {
    /// Records a check, and returns whether to try a snapshot. The estimate assumes that each command has added to the
    /// state, and only a snapshot corrects it.
    fn check(&mut self, free_bytes: u64, floor_bytes: u64, snapshot_bytes: Option<u64>) -> bool {
        self.is_below_floor = is_low(self.is_below_floor, free_bytes, floor_bytes);
        let Some(snapshot_bytes) = snapshot_bytes else {
            return false;
        };
        let is_short = free_bytes.saturating_sub(snapshot_bytes) < floor_bytes;
        self.short_checks = if is_short { self.short_checks + 1 } else { 0 };
        free_bytes >= floor_bytes && self.short_checks % CHECKS_BETWEEN_TRIES == 1
    }

    /// The first short check does not count, because its snapshot may correct the estimate.
    fn is_low(&self) -> bool {
        self.is_below_floor || self.short_checks > 1
    }
}

/// Space becomes low below the floor. It stays low until 1.25 times the floor is free.
fn is_low(was_low: bool, free_bytes: u64, floor_bytes: u64) -> bool {
    if was_low {
        free_bytes < floor_bytes.saturating_add(floor_bytes / 4)
    } else {
        free_bytes < floor_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes checks with a floor of 100. Returns for each whether space is low, and whether a snapshot is tried.
    fn check(checks: &[(u64, Option<u64>)]) -> Vec<(bool, bool)> {
        let mut space = Space::default();
        let check = |(free_bytes, snapshot_bytes): &(u64, Option<u64>)| {
            let tries = space.check(*free_bytes, 100, *snapshot_bytes);
            (space.is_low(), tries)
        };
        checks.iter().map(check).collect()
    }

    #[test]
    fn space_is_low_while_the_next_snapshot_does_not_fit() {
        let found = check(&[(160, Some(70)); 32]);
        assert_eq!(found[..3], [(false, true), (true, false), (true, false)]);
        assert_eq!(found[30..], [(true, true), (true, false)]);
        let freed = check(&[(160, Some(70)), (160, Some(70)), (170, Some(70))]);
        assert_eq!(freed[2], (false, false));
    }

    #[test]
    fn space_is_not_low_for_a_wrong_estimate_or_a_snapshot_in_progress() {
        let corrected = check(&[(110, Some(20)), (110, Some(1))]);
        assert_eq!(corrected, [(false, true), (false, false)]);
        let in_progress = check(&[(180, Some(70)), (140, None), (110, None), (180, Some(70))]);
        assert_eq!(in_progress, [(false, false); 4]);
    }

    #[test]
    fn is_low_until_well_above_the_floor() {
        assert!(!is_low(false, 100, 100));
        assert!(is_low(false, 99, 100));
        assert!(is_low(true, 124, 100));
        assert!(!is_low(true, 125, 100));
    }
}
