//! Starts a snapshot after enough bytes were applied, and purges old entries that a snapshot covers.
//!
//! openraft's own purge is disabled, because it does not know which snapshots are being sent to followers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;

use super::admission::Admission;
use super::apply::Applier;
use crate::network::SnapshotTransfers;
use crate::status::stored_index;
use crate::storage::log::LogStore;
use crate::types::TypeConfig;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The entries that stay in the log after a snapshot take at most `snapshot_after_bytes` divided by this.
const KEPT_BYTES_DIVISOR: u64 = 8;

/// Checks once a second whether a snapshot or a purge is due, until raft has stopped.
pub(crate) async fn limit_log(
    raft: Raft<TypeConfig, Applier>,
    log: LogStore,
    applied_bytes: Arc<AtomicU64>,
    transfers: SnapshotTransfers,
    admission: Arc<Admission>,
    snapshot_after_bytes: u64,
    keep_entries: u64,
) {
    let keep_bytes = snapshot_after_bytes / KEPT_BYTES_DIVISOR;
    let (mut requested_purge, mut counted_at, mut kept) = (None, None, keep_entries);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_large = applied_bytes.load(Ordering::Relaxed) >= snapshot_after_bytes;
        if (transfers.take_damage() || is_large)
            // Has no effect while a snapshot is being built.
            && raft.trigger().snapshot().await.is_err()
        {
            return;
        }
        let metrics = raft.metrics();
        let (snapshot, purged) = {
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.map(|last| last.index), metrics.purged)
        };
        if let Some(last) = snapshot.filter(|_| snapshot != counted_at) {
            let counted = log.count_within(last, keep_entries, keep_bytes).await;
            kept = counted.unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read the log; check this node's disk");
                keep_entries
            });
            counted_at = snapshot;
        }
        let purged = purged.map(|last| last.index).max(requested_purge);
        let stored_by = |follower| stored_index(&metrics.borrow_watched(), follower);
        let oldest_sent = transfers.oldest_index(snapshot, stored_by);
        // A follower that hangs, or never catches up, must not fill this disk.
        let oldest_sent = oldest_sent.filter(|_| admission.has_space());
        let upto = purge_upto(snapshot, purged, kept, oldest_sent);
        if let Some(upto) = upto {
            if raft.trigger().purge_log(upto).await.is_err() {
                return;
            }
            requested_purge = Some(upto);
        }
    }
}

/// Returns the last index to purge now, if any can be purged.
fn purge_upto(
    snapshot: Option<u64>,
    purged: Option<u64>,
    keep_entries: u64,
    oldest_sent: Option<u64>,
) -> Option<u64> {
    let upto = snapshot?.checked_sub(keep_entries)?;
    let upto = oldest_sent.map_or(upto, |sent| upto.min(sent));
    (Some(upto) > purged).then_some(upto)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_upto_keeps_what_a_follower_may_need() {
        // `sent` is the index of the oldest snapshot that is being sent.
        for (snapshot, purged, keep_entries, sent, expected) in [
            (None, None, 0, None, None),
            (Some(10_000), None, 10_001, None, None),
            (Some(10_000), None, 500, None, Some(9_500)),
            (Some(10_000), Some(9_499), 500, None, Some(9_500)),
            (Some(10_000), Some(9_500), 500, None, None),
            (Some(10_000), None, 500, Some(5_000), Some(5_000)),
            (Some(10_000), Some(5_000), 500, Some(5_000), None),
            (Some(5_200), None, 500, Some(5_000), Some(4_700)),
        ] {
            let upto = purge_upto(snapshot, purged, keep_entries, sent);
            assert_eq!(upto, expected, "{snapshot:?} {purged:?} {sent:?}");
        }
    }
}
