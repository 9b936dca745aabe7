//! Hashes the state at each checkpoint, and remembers the newest hashes.
//!
//! A checkpoint is a log entry without commands. Applying it only freezes the state, as for a snapshot. Another thread
//! hashes the frozen state, so commands are not delayed. If checkpoints come faster than the state can be hashed, for
//! example while a node replays its log, only the newest is hashed.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::machine::SnapshotWriter;
use crate::runtime::blocking;
use crate::types::StateHash;

/// How many hashes a node remembers for members that are behind.
const KEPT_HASHES: usize = 16;

#[derive(Default)]
pub(crate) struct StateHashes {
    /// The newest checkpoint that waits to be hashed.
    frozen: Mutex<Option<(u64, SnapshotWriter)>>,
    has_frozen: Notify,
    /// The newest hashes, by the log index of their checkpoint.
    hashes: watch::Sender<BTreeMap<u64, StateHash>>,
}

impl StateHashes {
    /// Takes the state at the checkpoint `index`.
    pub fn add(&self, index: u64, state: SnapshotWriter) {
        *self.frozen.lock() = Some((index, state));
        self.has_frozen.notify_one();
    }

    /// Runs for the life of the node.
    pub async fn hash_states(self: Arc<Self>) {
        loop {
            self.has_frozen.notified().await;
            let Some((index, state)) = self.frozen.lock().take() else {
                continue;
            };
            match blocking(move || hash(state)).await {
                Ok(hash) => self.hashes.send_modify(|hashes| {
                    hashes.insert(index, hash);
                    if hashes.len() > KEPT_HASHES {
                        hashes.pop_first();
                    }
                }),
                Err(error) => tracing::warn!(%error, index, "cannot hash the state"),
            }
        }
    }

    /// Returns the hash at the checkpoint `index`. `None` if it was skipped or forgotten, or is not ready within `limit`.
    pub async fn wait_for(&self, index: u64, limit: Duration) -> Option<StateHash> {
        let reached = self.newest_after(index.saturating_sub(1));
        timeout(limit, reached).await.ok()?;
        self.hashes.borrow().get(&index).copied()
    }

    /// Waits until a checkpoint after `index` is hashed. Returns the newest checkpoint's index and hash.
    pub async fn newest_after(&self, index: u64) -> (u64, StateHash) {
        let mut hashes = self.hashes.subscribe();
        loop {
            if let Some((newest, hash)) = hashes.borrow_and_update().last_key_value()
                && *newest > index
            {
                return (*newest, *hash);
            }
            // The sender belongs to `self`, so waiting cannot fail.
            let _ = hashes.changed().await;
        }
    }
}

fn hash(state: SnapshotWriter) -> io::Result<StateHash> {
    let mut hasher = Hasher::default();
    state(&mut hasher)?;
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
