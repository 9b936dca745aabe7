//! Watches the free space of the data directory.
//!
//! A node stops when its disk is full. To prevent this, the settings have a minimum of free space, the *floor*. If the
//! next snapshot would leave less, a leader transfers its leadership to a voter with enough space. If there is no such
//! voter, the leader rejects ordinary proposals, but still serves reads and proposals of higher priority. A follower
//! keeps appending.
//!
//! For a machine on disk, the next snapshot is a copy from the leader, which is restored beside the machine's files.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::membership_coordinator::MembershipCoordinator;
use crate::consensus::apply::SnapshotEstimate;
use crate::consensus::gauges::set;
use crate::metrics::{FREE_SPACE_BYTES, FREE_SPACE_FLOOR_BYTES};
use crate::runtime::blocking;
use crate::storage::durable_fs::free_bytes;
use crate::storage::erased_store::ErasedStore;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for RocksDB to write a full memtable, and the write-ahead log of the next.
const MAX_RESERVE_BYTES: u64 = 64 << 20;

/// While the next snapshot does not seem to fit, it is tried once in this many checks.
const CHECKS_BETWEEN_TRIES: u64 = 30;
/// After this many checks in a row above the floor, any margin is enough. A database may never return more space.
const CHECKS_UNTIL_STABLE: u64 = 10;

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
    store: Option<Arc<dyn ErasedStore>>,
) {
    if floor_bytes == 0 {
        return;
    }
    let admission = &coordinator.router.admission;
    let mut space = Space::default();
    let mut measurements = store.map(CopyMeasurements::new);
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
        // The checks pause meanwhile, because the measurement takes space. It gives up halfway to the floor, because
        // `restore` may still build indexes after its last read.
        // But a node that is about to be low must not keep accepting work for that long.
        if let Some(measurements) = &mut measurements
            && snapshot_bytes.is_some()
            && (low || space.short_checks == 0)
            && let Some(room_bytes) = free_bytes.checked_sub(floor_bytes)
        {
            let applied = progress.applied_index;
            let reserve_bytes = floor_bytes + room_bytes / 2;
            let measured = measurements.run_if_due(applied, room_bytes, reserve_bytes, low);
            if let Err(error) = measured.await {
                tracing::warn!(%error, "cannot measure how much space a copy of the state needs");
            }
        }
    }
}

/// Finds out whether a copy of a machine on disk would fit although its files would not. Few databases shrink their files
/// when rows are deleted.
struct CopyMeasurements {
    store: Arc<dyn ErasedStore>,
    last: Option<Measurement>,
}

struct Measurement {
    applied_index: Option<u64>,
    room_bytes: u64,
    duration: Duration,
    ended: Instant,
}

impl Measurement {
    /// A measurement may write as much as fits above the floor. So it is repeated only if the result may differ, and takes
    /// at most a third of the time while the node rejects work, and a twentieth otherwise.
    fn is_outdated(&self, applied_index: Option<u64>, room_bytes: u64, is_low: bool) -> bool {
        let pause = self.duration.max(CHECK_INTERVAL) * if is_low { 2 } else { 19 };
        let has_more_room = is_low && room_bytes > self.room_bytes;
        (applied_index != self.applied_index || has_more_room) && self.ended.elapsed() >= pause
    }
}

impl CopyMeasurements {
    fn new(store: Arc<dyn ErasedStore>) -> Self {
        Self { store, last: None }
    }

    /// `room_bytes` are free above the floor.
    async fn run_if_due(
        &mut self,
        applied_index: Option<u64>,
        room_bytes: u64,
        floor_bytes: u64,
        is_low: bool,
    ) -> io::Result<()> {
        let is_outdated = |last: &Measurement| last.is_outdated(applied_index, room_bytes, is_low);
        let store = self.store.clone();
        if !self.last.as_ref().is_none_or(is_outdated)
            || blocking(move || store.file_bytes()).await? <= room_bytes
        {
            return Ok(());
        }
        let (store, cancelled) = (self.store.clone(), CancellationToken::new());
        let (began, _guard) = (Instant::now(), cancelled.clone().drop_guard());
        let measured = blocking(move || store.measure_copy(floor_bytes, &cancelled)).await;
        self.last = Some(Measurement {
            applied_index,
            room_bytes,
            duration: began.elapsed(),
            ended: Instant::now(),
        });
        measured
    }
}

#[derive(Default)]
struct Space {
    is_below_floor: bool,
    checks_above_floor: u64,
    /// In how many checks in a row the next snapshot would have left less than the floor.
    short_checks: u64,
}

impl Space {
    /// Records a check, and returns whether to try a snapshot. The estimate assumes that each command has added to the
    /// state, and only a snapshot corrects it.
    fn check(&mut self, free_bytes: u64, floor_bytes: u64, snapshot_bytes: Option<u64>) -> bool {
        let is_above = free_bytes >= floor_bytes;
        self.checks_above_floor = if is_above {
            self.checks_above_floor + 1
        } else {
            0
        };
        self.is_below_floor = self.checks_above_floor < CHECKS_UNTIL_STABLE
            && is_low(self.is_below_floor, free_bytes, floor_bytes);
        let Some(snapshot_bytes) = snapshot_bytes else {
            return false;
        };
        let is_short = free_bytes.saturating_sub(snapshot_bytes) < floor_bytes;
        self.short_checks = if is_short { self.short_checks + 1 } else { 0 };
        is_above && self.short_checks % CHECKS_BETWEEN_TRIES == 1
    }

    /// The first short check does not count, because its snapshot may correct the estimate.
    fn is_low(&self) -> bool {
        self.is_below_floor || self.short_checks > 1
    }
}

/// Space becomes low below the floor. It stays low until 1.25 times the floor is free, so that it does not flap.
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

    #[tokio::test(start_paused = true)]
    async fn copy_is_measured_again_after_a_change_and_a_pause() {
        let last = Measurement {
            applied_index: Some(1),
            room_bytes: 100,
            duration: Duration::from_secs(10),
            ended: Instant::now(),
        };
        assert!(!last.is_outdated(Some(2), 200, true));
        tokio::time::advance(Duration::from_secs(20)).await;
        assert!(last.is_outdated(Some(2), 100, true));
        assert!(last.is_outdated(Some(1), 200, true));
        assert!(!last.is_outdated(Some(2), 100, false));
        tokio::time::advance(Duration::from_secs(170)).await;
        assert!(last.is_outdated(Some(2), 100, false));
        assert!(!last.is_outdated(Some(1), 100, true));
    }

    #[test]
    fn space_that_stays_just_above_the_floor_stops_being_low() {
        let mut checks = [(110, Some(0)); 17];
        (checks[0].0, checks[6].0) = (99, 99);
        let first_with_space = check(&checks).iter().position(|(is_low, _)| !is_low);
        assert_eq!(first_with_space, Some(16));
    }

    #[test]
    fn is_low_until_well_above_the_floor() {
        assert!(!is_low(false, 100, 100));
        assert!(is_low(false, 99, 100));
        assert!(is_low(true, 124, 100));
        assert!(!is_low(true, 125, 100));
    }
}
