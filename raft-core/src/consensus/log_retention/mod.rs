//! Starts a snapshot after enough bytes were applied, and purges old entries that a snapshot covers.
//!
//! openraft's own purge is disabled, because it does not know which snapshots are being sent to followers.
//!
//! A slow follower holds on to the leader's disk in three ways. While the disk is ample, it may, so that it can catch up.
//! When [`space`] is scarce, the leader gives up all three, and the follower starts again with the newest snapshot:
//!
//! | what is held | by | until |
//! |---|---|---|
//! | the entries after a snapshot that is being sent, or was just sent | [`SnapshotTransfers`] | the transfer is forgotten |
//! | a replaced snapshot file, or the frozen state of a machine on disk | the task that sends it | the copy is [interrupted](interruptions) |
//! | all entries of a purge, if the follower still needs one of them | openraft | the stream of appends is interrupted |
//!
//! Only committed entries are purged, so a majority has them without that follower.

pub(crate) mod interruptions;
pub(crate) mod space;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{Instant, sleep};

use self::interruptions::{Flow, Interruptions};
use self::space::{Space, SpaceGauge};
use super::apply::Applier;
use crate::network::SnapshotTransfers;
use crate::status::{Metrics, other_members, stored_index};
use crate::storage::log::LogStore;
use crate::types::{NodeId, TypeConfig};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While a follower holds something. The leader then reacts before `cluster::free_space` does.
const HELD_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The entries that stay in the log after a snapshot take at most `snapshot_after_bytes` divided by this.
const KEPT_BYTES_DIVISOR: u64 = 8;

pub(crate) struct LogRetention {
    pub raft: Raft<TypeConfig, Applier>,
    pub log: LogStore,
    /// Bytes of commands applied since the last snapshot.
    pub applied_bytes: Arc<AtomicU64>,
    pub transfers: SnapshotTransfers,
    pub interruptions: Interruptions,
    pub gauge: SpaceGauge,
    pub is_on_disk: bool,
    pub snapshot_after_bytes: u64,
    pub keep_entries: u64,
}

/// What one check leaves for the next.
#[derive(Default)]
struct Memory {
    /// The last index that openraft was asked to purge, and that RocksDB was asked to compact.
    requested: Option<u64>,
    compacted: Option<u64>,
    /// A snapshot's index, and how many of the entries that it covers are kept.
    kept: Option<(u64, u64)>,
    applied_bytes: u64,
    /// The room above the floor when the copies that are being sent began.
    room_before_copies: Option<u64>,
}

impl LogRetention {
    /// Runs until raft has stopped.
    pub async fn run(self) {
        let (mut memory, mut pause) = (Memory::default(), CHECK_INTERVAL);
        let mut checked_at = Instant::now();
        loop {
            sleep(pause).await;
            let elapsed = checked_at.elapsed();
            checked_at = Instant::now();
            pause = match self.check(&mut memory, elapsed).await {
                Ok(true) => HELD_CHECK_INTERVAL,
                Ok(false) => CHECK_INTERVAL,
                Err(_) => return,
            };
        }
    }

    /// Returns whether a follower holds something.
    async fn check(
        &self,
        memory: &mut Memory,
        elapsed: Duration,
    ) -> Result<bool, Fatal<TypeConfig>> {
        let applied_bytes = self.applied_bytes.load(Ordering::Relaxed);
        if self.transfers.take_damage() || applied_bytes >= self.snapshot_after_bytes {
            // Has no effect while a snapshot is being built.
            self.raft.trigger().snapshot().await?;
        }
        let before = std::mem::replace(&mut memory.applied_bytes, applied_bytes);
        let written = applied_bytes.checked_sub(before).unwrap_or(applied_bytes);
        let space = self.gauge.measure(&self.log, written, elapsed).await;

        let metrics = self.raft.metrics().borrow_watched().clone();
        let snapshot = metrics.snapshot.map(|last| last.index);
        let purged = metrics.purged.map(|last| last.index);
        let postponed = memory.requested.filter(|_| memory.requested > purged);
        if !self.transfers.is_sending() {
            memory.room_before_copies = None;
        } else if self.is_on_disk {
            memory.room_before_copies.get_or_insert(space.room_bytes);
        }
        let gives_up = space.must_be_freed();
        if gives_up {
            self.give_up_copies(memory, space, snapshot);
        }
        let stored_by = |follower| stored_index(&metrics, follower);
        let oldest_sent = self.transfers.oldest_index(snapshot, stored_by);

        // openraft purges all or nothing. If each snapshot moved the goal, a follower that lags would never reach it.
        if postponed.is_none() || gives_up {
            let kept = self.count_kept(memory, snapshot).await;
            let upto = purge_upto(snapshot, purged.max(memory.requested), kept, oldest_sent);
            if let Some(upto) = upto {
                self.raft.trigger().purge_log(upto).await?;
                memory.requested = Some(upto);
            }
        }
        if gives_up && let Some(upto) = postponed {
            self.give_up_appends(&metrics, upto);
        }
        if let Some(upto) = purged.filter(|_| purged > memory.compacted && space.needs_compaction())
        {
            if let Err(error) = self.log.compact(upto).await {
                tracing::error!(%error, "cannot compact the log; check this node's disk");
            }
            memory.compacted = purged;
        }
        Ok(oldest_sent.is_some() || postponed.is_some() || (gives_up && memory.requested > purged))
    }

    async fn count_kept(&self, memory: &mut Memory, snapshot: Option<u64>) -> u64 {
        if let Some(last) = snapshot.filter(|last| memory.kept.is_none_or(|(at, _)| at != *last)) {
            let bytes = self.snapshot_after_bytes / KEPT_BYTES_DIVISOR;
            let counted = self.log.count_within(last, self.keep_entries, bytes).await;
            let kept = counted.unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read the log; check this node's disk");
                self.keep_entries
            });
            memory.kept = Some((last, kept));
        }
        memory.kept.map_or(self.keep_entries, |(_, kept)| kept)
    }

    fn give_up_copies(&self, memory: &mut Memory, space: Space, snapshot: Option<u64>) {
        // A copy of the newest snapshot holds no entries. But a database keeps each old version that a frozen state needs.
        let is_halved = |before: &mut u64| space.room_bytes < *before / 2;
        let below = match memory.room_before_copies.take_if(is_halved) {
            Some(_) => u64::MAX,
            None => snapshot.unwrap_or(0),
        };
        for follower in self.transfers.forget_below(below) {
            self.interruptions.interrupt(follower, Flow::Copy);
        }
    }

    fn give_up_appends(&self, metrics: &Metrics, upto: u64) {
        let needs_entries = |follower: &NodeId| {
            metrics.state.is_leader() && stored_index(metrics, *follower) < Some(upto)
        };
        for follower in other_members(metrics).into_iter().filter(needs_entries) {
            self.interruptions.interrupt(follower, Flow::Appends);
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
