//! Decides whether the disk has room for a long log.
//!
//! Requests fail at the floor of `cluster::free_space`. A purge must come well before that, because it frees nothing by
//! itself: RocksDB only marks the entries as deleted, and the compaction that drops them first needs more space.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::consensus::apply::SnapshotEstimate;
use crate::runtime::blocking;
use crate::simulated_host;
use crate::storage::durable_fs::free_bytes;
use crate::storage::log::{LogStore, WRITE_BUFFER_BYTES};

/// While RocksDB flushes a write buffer, it has a new table file and a second write-ahead log.
const FLUSH_BYTES: u64 = 2 * WRITE_BUFFER_BYTES as u64;
/// From one check until the space is free: the next checks, the interruption, the purge, and the compaction.
const TIME_TO_FREE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub free_bytes: u64,
    /// What is free above the floor.
    pub room_bytes: u64,
    /// What is left of that after the next snapshot. It jumps when a snapshot or a copy begins or ends.
    pub spare_bytes: u64,
    /// Includes purged entries that are not compacted yet.
    pub log_bytes: u64,
    /// How much the log grows in [`TIME_TO_FREE`].
    pub growth_bytes: u64,
}

impl Space {
    const AMPLE: Self = Self {
        free_bytes: u64::MAX,
        room_bytes: u64::MAX,
        spare_bytes: u64::MAX,
        log_bytes: 0,
        growth_bytes: 0,
    };

    /// RocksDB may rewrite the whole log in one compaction. So the log gets less than half of the space above the floor.
    fn is_scarce(&self) -> bool {
        self.spare_bytes < self.log_bytes + self.growth_bytes + FLUSH_BYTES
    }

    /// Whether to give up what followers hold. Without writes they do no harm, and the next commit may be waiting for them.
    pub fn must_be_freed(&self) -> bool {
        self.is_scarce() && (self.growth_bytes > 0 || self.spare_bytes == 0)
    }

    /// Whether purged entries cannot wait for RocksDB's own compactions. One that filled the disk would stop the node.
    pub fn needs_compaction(&self) -> bool {
        self.is_scarce() && self.free_bytes > self.log_bytes
    }
}

pub(crate) struct SpaceGauge {
    pub directory: PathBuf,
    pub floor_bytes: u64,
    pub next_snapshot_bytes: SnapshotEstimate,
}

impl SpaceGauge {
    /// `written_bytes` were added to the log in the time `elapsed`.
    pub(super) async fn measure(
        &self,
        log: &LogStore,
        written_bytes: u64,
        elapsed: Duration,
    ) -> Space {
        let growth_bytes = (u128::from(written_bytes) * TIME_TO_FREE.as_millis())
            .div_ceil(elapsed.as_millis().max(1)) as u64;
        let (directory, estimate) = (self.directory.clone(), self.next_snapshot_bytes.clone());
        let measured = async {
            let (free_bytes, snapshot_bytes) = blocking(move || {
                let free_bytes = match simulated_host::current() {
                    Some(host) => host.free_bytes(),
                    None => free_bytes(&directory)?,
                };
                Ok((free_bytes, estimate()?.unwrap_or(0)))
            })
            .await?;
            let room_bytes = free_bytes.saturating_sub(self.floor_bytes);
            io::Result::Ok(Space {
                free_bytes,
                room_bytes,
                spare_bytes: room_bytes.saturating_sub(snapshot_bytes),
                log_bytes: log.bytes().await?,
                growth_bytes,
            })
        };
        measured.await.unwrap_or_else(|error| {
            // `cluster::free_space` warns of it.
            tracing::debug!(%error, "cannot read how much space the log has");
            Space::AMPLE
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_freed_well_before_the_floor() {
        // In MiB: free, spare, log and growth. Then whether to give up followers, and whether to compact.
        for (sizes, expected) in [
            ([10_256, 10_000, 5_000, 500], (false, false)),
            ([5_256, 5_000, 5_000, 5], (true, true)),
            // Fast writes, and the next flush.
            ([756, 500, 100, 400], (true, true)),
            ([306, 50, 1, 1], (true, true)),
            // Nothing is written.
            ([356, 100, 100, 0], (false, true)),
            // The compaction might not fit.
            ([50, 0, 100, 0], (true, false)),
        ] {
            let [free_bytes, spare_bytes, log_bytes, growth_bytes] =
                sizes.map(|mib: u64| mib << 20);
            let space = Space {
                free_bytes,
                room_bytes: spare_bytes,
                spare_bytes,
                log_bytes,
                growth_bytes,
            };
            let found = (space.must_be_freed(), space.needs_compaction());
            assert_eq!(found, expected, "{sizes:?}");
        }
    }
}
