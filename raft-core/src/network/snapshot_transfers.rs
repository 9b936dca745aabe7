//! Tracks the snapshots that are being sent, so that the log entries after these snapshots are not purged.
//!
//! openraft keeps the entries that it is sending to a follower. It does not keep the entries that the follower will
//! need after it has installed a snapshot. Without these, the follower would need a new snapshot, under load again and
//! again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;

/// How long the log is kept after a transfer, or after the follower's last step in catching up. By then, a failed transfer
/// has been restarted, and a follower is either gone or needs no purged entries.
const KEEP_LOG_FOR: Duration = Duration::from_secs(10);

/// The snapshots that this node is sending or has just sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotTransfers {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    transfers: Vec<Transfer>,
    damaged: bool,
}

#[derive(Debug)]
struct Transfer {
    follower: NodeId,
    /// The follower needs the entries after this one.
    index: u64,
    is_sending: Arc<()>,
    last_active: Instant,
}

impl Transfer {
    fn is_sending(&self) -> bool {
        Arc::strong_count(&self.is_sending) > 1
    }
}

/// A transfer in progress. The transfer ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Sending {
    _token: Arc<()>,
}

impl SnapshotTransfers {
    /// Begins the transfer of a snapshot that covers entries up to `index`.
    pub fn begin_transfer(&self, follower: NodeId, index: u64) -> Sending {
        let token = Arc::new(());
        self.state.lock().transfers.push(Transfer {
            follower,
            index,
            is_sending: token.clone(),
            last_active: Instant::now(),
        });
        Sending { _token: token }
    }

    /// The entries after this index must not be purged. Call this regularly. `snapshot` is the last index that could be
    /// purged, and `stored_by` returns the last index that a follower has stored.
    pub fn oldest_index(
        &self,
        snapshot: Option<u64>,
        stored_by: impl Fn(NodeId) -> Option<u64>,
    ) -> Option<u64> {
        let transfers = &mut self.state.lock().transfers;
        transfers.retain_mut(|transfer| {
            // After a large snapshot, the follower has many entries to catch up with.
            let is_step = |stored: &u64| transfer.index < *stored && Some(*stored) < snapshot;
            let step = stored_by(transfer.follower).filter(is_step);
            if step.is_some() || transfer.is_sending() {
                transfer.index = step.unwrap_or(transfer.index);
                transfer.last_active = Instant::now();
            }
            transfer.last_active.elapsed() < KEEP_LOG_FOR
        });
        transfers.iter().map(|transfer| transfer.index).min()
    }

    pub fn is_sending(&self) -> bool {
        self.state.lock().transfers.iter().any(Transfer::is_sending)
    }

    /// Keeps no more entries for followers that need those up to `index`. Returns those to which a snapshot is still being
    /// sent.
    pub fn forget_below(&self, index: u64) -> Vec<NodeId> {
        let transfers = &mut self.state.lock().transfers;
        let forgotten = transfers.extract_if(.., |transfer| transfer.index < index);
        let sending = forgotten.filter(Transfer::is_sending);
        sending.map(|transfer| transfer.follower).collect()
    }

    /// Reports that the newest snapshot file is damaged.
    pub fn report_damage(&self) {
        self.state.lock().damaged = true;
    }

    /// Whether damage was reported since the last call.
    pub fn take_damage(&self) -> bool {
        std::mem::take(&mut self.state.lock().damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn log_is_kept_during_a_transfer_and_while_the_follower_catches_up() {
        // The follower's index every 6 s after the transfer, and what is kept. The leader's snapshot is at 100.
        type Steps = &'static [(u64, Option<u64>)];
        let cases: [Steps; 3] = [
            &[(5, Some(20)), (5, None)],
            &[(30, Some(30)), (40, Some(40)), (40, Some(40)), (40, None)],
            &[(90, Some(90)), (110, Some(90)), (120, None)],
        ];
        for steps in cases {
            let transfers = SnapshotTransfers::default();
            let oldest = |stored| transfers.oldest_index(Some(100), |_| Some(stored));
            assert_eq!(oldest(5), None);
            let sending = transfers.begin_transfer(NodeId(1), 20);
            tokio::time::sleep(100 * KEEP_LOG_FOR).await;
            assert_eq!(oldest(5), Some(20));
            drop(sending);
            for (stored, kept) in steps {
                tokio::time::sleep(Duration::from_secs(6)).await;
                assert_eq!(oldest(*stored), *kept, "{steps:?}");
            }
        }
    }
}
