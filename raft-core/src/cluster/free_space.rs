//! Watches the free space of the data directory.
//!
//! A node stops when its disk is full. To prevent this, the settings have a minimum of free space, the *floor*. If the
//! next snapshot would leave less, a leader transfers its leadership to a voter with enough space. If there is no such
//! voter, the leader rejects ordinary proposals, but still serves reads and proposals of higher priority. A follower
//! keeps appending.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};

use super::membership_coordinator::MembershipCoordinator;
use crate::consensus::gauges::set;
use crate::metrics::{FREE_SPACE_BYTES, FREE_SPACE_FLOOR_BYTES};
use crate::runtime::blocking;
use crate::storage::durable_fs::free_bytes;
use crate::types::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for RocksDB to write a full memtable, and the write-ahead log of the next.
const MAX_RESERVE_BYTES: u64 = 64 << 20;

/// Estimates the size of the next snapshot. Blocking.
pub(crate) type SnapshotEstimate = Arc<dyn Fn() -> io::Result<u64> + Send + Sync>;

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
        set(
            FREE_SPACE_FLOOR_BYTES,
            floor_bytes.saturating_add(snapshot_bytes),
        );
        let was_low = !admission.has_space();
        let low = is_low(
            was_low,
            free_bytes.saturating_sub(snapshot_bytes),
            floor_bytes,
        );
        admission.set_space(!low);
        // The estimate assumes that each command has added to the state. A snapshot corrects it, and shortens the log.
        let is_low_by_estimate = low && !was_low && free_bytes >= floor_bytes;
        if is_low_by_estimate && coordinator.raft.trigger().snapshot().await.is_err() {
            return;
        }
        if low && coordinator.raft.is_leader() {
            transfer_to_voter_with_space(&coordinator).await;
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

async fn transfer_to_voter_with_space(coordinator: &MembershipCoordinator) {
    let view = coordinator.view();
    let can_lead = |node: &NodeId| {
        view.status.membership.is_voter(*node) && !view.reports[node].progress.low_on_space
    };
    for voter in view.working().into_iter().filter(can_lead) {
        let deadline = Instant::now() + coordinator.timing().handover_timeout;
        match coordinator.transfer(Some(voter), deadline).await {
            Ok(leader) => {
                tracing::warn!(%leader, "transferred leadership, because this disk is nearly full");
                return;
            }
            Err(error) => {
                tracing::debug!(%voter, %error, "this voter cannot become the leader now")
            }
        }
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

    #[test]
    fn is_low_until_well_above_the_floor() {
        assert!(!is_low(false, 100, 100));
        assert!(is_low(false, 99, 100));
        assert!(is_low(true, 124, 100));
        assert!(!is_low(true, 125, 100));
    }
}
