//! Finds out how long the oldest lock has been held, for metrics.
//!
//! The lock table has no index by age, and a scan of all leases for each scrape would be slow. So this module remembers
//! the oldest holds that a scan has found. All later grants are younger, so the next scan is needed only when all
//! remembered holds have ended. The scan reads a copy of the table on a separate thread.

use std::sync::Arc;

use lock_model::HeldSince;
use raft_core::Node;
use raft_core::simulated_host::spawn_blocking;
use tokio::sync::Mutex;

use crate::replica::machine::LockMachine;

const REMEMBERED_HOLDS: usize = 64;

#[derive(Clone, Default)]
pub struct OldestLock(Arc<Mutex<Vec<HeldSince>>>);

impl OldestLock {
    /// How long the oldest lock has been held, in milliseconds; 0 if none is held.
    pub async fn held_ms(&self, node: &Node<LockMachine>) -> u64 {
        let mut oldest = self.0.lock().await;
        let known = node.read(|machine| oldest.iter().find_map(|held| machine.table.held_ms(held)));
        if let Some(held_ms) = known {
            return held_ms;
        }
        let table = node.read(|machine| machine.table.clone());
        let scanned = spawn_blocking(move || {
            let oldest = table.oldest_holds(REMEMBERED_HOLDS);
            let held_ms = oldest.first().and_then(|held| table.held_ms(held));
            (oldest, held_ms)
        });
        let Ok((found, held_ms)) = scanned.await else {
            return 0;
        };
        *oldest = found;
        held_ms.unwrap_or(0)
    }
}
