//! Tracks the snapshots that are being sent, so that the log entries after these snapshots are not purged.
//!
//! openraft keeps the entries that it is sending to a follower. It does not keep the entries that the follower will
//! need after it has installed a snapshot. Without these, the follower would need a new snapshot, under load again and
//! again.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the log is kept after a transfer. After this time, either openraft is sending entries to the follower and
/// keeps them itself, or a failed transfer has been restarted.
const KEEP_LOG_FOR: Duration = Duration::from_secs(10);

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

/// A transfer in progress. The transfer ends when this value is dropped.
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

    /// The last index of the oldest snapshot that is being sent or was just sent. Later entries must not be purged.
    pub fn oldest_index(&self) -> Option<u64> {
        let transfers = &mut self.state.lock().transfers;
        let is_recent = |ended: &Instant| ended.elapsed() < KEEP_LOG_FOR;
        transfers.retain(|transfer| transfer.ended.get().is_none_or(is_recent));
        transfers.iter().map(|transfer| transfer.index).min()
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

    #[test]
    fn oldest_index_includes_recently_ended_transfers() {
        let transfers = SnapshotTransfers::default();
        assert_eq!(transfers.oldest_index(), None);
        let old = transfers.begin_transfer(20);
        let _new = transfers.begin_transfer(30);
        assert_eq!(transfers.oldest_index(), Some(20));
        drop(old);
        assert_eq!(transfers.oldest_index(), Some(20));
        let long_ago = Instant::now().checked_sub(KEEP_LOG_FOR).unwrap();
        let older = transfers.begin_transfer(10);
        older.0.ended.set(long_ago).unwrap();
        assert_eq!(transfers.oldest_index(), Some(20));
    }
}
