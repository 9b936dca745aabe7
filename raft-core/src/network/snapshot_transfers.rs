//! Tracks the snapshots that are being sent, so that the log behind them is kept.
//!
//! openraft keeps entries that it is streaming to a follower, but not those that the follower needs
//! after it has installed a snapshot. If they were purged, the follower would need another
//! snapshot, and under load another one after that.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long the log is kept after a transfer. By then, the follower has requested entries, which
/// openraft keeps, or a failed transfer has been restarted.
const KEPT_AFTER: Duration = Duration::from_secs(10);

/// The snapshots that this node is sending or has just sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotTransfers {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    transfers: Vec<Arc<Transfer>>,
    damaged: bool,
}

#[derive(Debug)]
struct Transfer {
    index: u64,
    ended: OnceLock<Instant>,
}

/// One transfer. Dropping it ends it.
#[derive(Debug)]
pub(crate) struct Sending(Arc<Transfer>);

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.ended.get_or_init(Instant::now);
    }
}

impl SnapshotTransfers {
    /// Begins the transfer of a snapshot that covers entries up to `index`.
    pub fn begin_transfer(&self, index: u64) -> Sending {
        let transfer = Arc::new(Transfer {
            index,
            ended: OnceLock::new(),
        });
        self.state.lock().transfers.push(transfer.clone());
        Sending(transfer)
    }

    /// The lowest index behind which the log must be kept.
    pub fn oldest_index(&self) -> Option<u64> {
        let transfers = &mut self.state.lock().transfers;
        let is_recent = |ended: &Instant| ended.elapsed() < KEPT_AFTER;
        transfers.retain(|transfer| transfer.ended.get().is_none_or(is_recent));
        transfers.iter().map(|transfer| transfer.index).min()
    }

    /// Reports that the newest snapshot file is damaged.
    pub fn found_damage(&self) {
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

    #[test]
    fn oldest_index_includes_recently_ended_transfers() {
        let transfers = SnapshotTransfers::default();
        assert_eq!(transfers.oldest_index(), None);
        let old = transfers.begin_transfer(20);
        let _new = transfers.begin_transfer(30);
        assert_eq!(transfers.oldest_index(), Some(20));
        drop(old);
        assert_eq!(transfers.oldest_index(), Some(20));
        let long_ago = Instant::now().checked_sub(KEPT_AFTER).unwrap();
        let older = transfers.begin_transfer(10);
        older.0.ended.set(long_ago).unwrap();
        assert_eq!(transfers.oldest_index(), Some(20));
    }
}
