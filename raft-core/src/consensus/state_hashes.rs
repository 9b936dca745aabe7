//! Hashes the state at each comparison entry, and remembers the newest hashes.
//!
//! A comparison entry has no commands. Applying it only freezes the state, as for a snapshot. Another thread hashes the
//! frozen state, so commands are not delayed. If such entries come faster than the state can be hashed, for example
//! while a node replays its log, only the newest is hashed.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::machine::SnapshotWriter;
use crate::runtime::write_until_dropped;
use crate::types::StateHash;

/// How many hashes a node remembers for members that are behind.
const KEPT_HASHES: usize = 16;

#[derive(Default)]
pub(crate) struct StateHashes {
    /// The newest state that waits to be hashed, with the index of its comparison entry.
    frozen: Mutex<Option<(u64, SnapshotWriter)>>,
    has_frozen: Notify,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The newest hashes, by the log index of their comparison entry.
    hashes: BTreeMap<u64, StateHash>,
    /// The newest comparison entry that this node has applied.
    reached: u64,
    /// No further hash will come for the comparison entries up to this one.
    finished: u64,
}

/// Ends all waits for hashes when it is dropped.
struct Hashing<'a>(&'a watch::Sender<Progress>);

impl Drop for Hashing<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|progress| progress.finished = u64::MAX);
    }
}

impl StateHashes {
    /// Takes the state at the comparison entry `index`.
    pub fn add(&self, index: u64, state: SnapshotWriter) {
        *self.frozen.lock() = Some((index, state));
        self.progress
            .send_modify(|progress| progress.reached = index);
        self.has_frozen.notify_one();
    }

    /// Runs for the life of the node.
    pub async fn hash_states(self: Arc<Self>) {
        let _hashing = Hashing(&self.progress);
        loop {
            self.has_frozen.notified().await;
            let Some((index, state)) = self.frozen.lock().take() else {
                continue;
            };
            let hashed = hash(state).await;
            let hashed =
                hashed.inspect_err(|error| tracing::warn!(%error, index, "cannot hash the state"));
            self.progress.send_modify(|progress| {
                progress.finished = index;
                progress.hashes.extend(hashed.map(|hash| (index, hash)));
                if progress.hashes.len() > KEPT_HASHES {
                    progress.hashes.pop_first();
                }
            });
        }
    }

    pub fn is_hashing(&self) -> bool {
        let progress = self.progress.borrow();
        progress.finished < progress.reached
    }

    /// Returns the hash at the comparison entry `index`. `None` if it has failed, was skipped or forgotten, or if this
    /// node does not apply the entry within `limit`. Hashing has no limit, because its time grows with the state.
    pub async fn wait_for(&self, index: u64, limit: Duration) -> Option<StateHash> {
        let mut progress = self.progress.subscribe();
        let reached = progress.wait_for(|it| it.reached >= index);
        drop(timeout(limit, reached).await.ok()?);
        let finished = progress.wait_for(|it| it.finished >= index).await.ok()?;
        finished.hashes.get(&index).copied()
    }

    /// The newest comparison entry's index and hash, if it comes after `index`.
    pub fn newest_after(&self, index: u64) -> Option<(u64, StateHash)> {
        let progress = self.progress.borrow();
        let (newest, hash) = progress.hashes.last_key_value()?;
        (*newest > index).then_some((*newest, *hash))
    }

    /// Waits until [`newest_after`](Self::newest_after) has a result.
    pub async fn wait_for_newest_after(&self, index: u64) -> (u64, StateHash) {
        let mut progress = self.progress.subscribe();
        loop {
            if let Some(newest) = self.newest_after(index) {
                return newest;
            }
            // The sender belongs to `self`, so waiting cannot fail.
            let _ = progress.changed().await;
        }
    }
}

async fn hash(state: SnapshotWriter) -> io::Result<StateHash> {
    let hasher = write_until_dropped(Hasher::default(), state).await?;
    let digest = hasher.0.finalize();
    Ok(StateHash(std::array::from_fn(|index| digest[index])))
}

#[derive(Default)]
struct Hasher(Sha256);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::node::tests::LONG;

    #[tokio::test]
    async fn limit_is_for_reaching_the_entry_and_not_for_hashing() {
        let (hashes, limit) = (Arc::<StateHashes>::default(), Duration::from_millis(1));
        tokio::spawn(hashes.clone().hash_states());
        assert_eq!(hashes.wait_for(7, limit).await, None);
        let (finish, is_finished) = mpsc::sync_channel(1);
        hashes.add(
            7,
            Box::new(move |_| is_finished.recv().map_err(io::Error::other)),
        );
        let (hash, ()) = tokio::join!(hashes.wait_for(7, limit), async {
            tokio::time::sleep(20 * limit).await;
            assert!(hashes.is_hashing());
            finish.send(()).unwrap();
        });
        assert!(hash.is_some() && !hashes.is_hashing());
        hashes.add(8, Box::new(|_| Err(io::Error::other("it is corrupt"))));
        assert_eq!(hashes.wait_for(8, Duration::MAX).await, None);
    }

    #[tokio::test]
    async fn stop_interrupts_the_hashing_and_its_waiters() {
        let hashes = Arc::<StateHashes>::default();
        let task = tokio::spawn(hashes.clone().hash_states());
        let (events, mut received) = tokio::sync::mpsc::channel(2);
        let endless: SnapshotWriter = Box::new(move |out| {
            events.try_send("begun").unwrap();
            io::copy(&mut io::repeat(0), out).map(drop)
        });
        hashes.add(7, endless);
        assert_eq!(received.recv().await, Some("begun"));
        task.abort();
        assert_eq!(timeout(LONG, hashes.wait_for(7, LONG)).await, Ok(None));
        assert_eq!(timeout(LONG, received.recv()).await, Ok(None));
    }
}
