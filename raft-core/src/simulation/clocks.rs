//! The stampers of simulated nodes. Both count microseconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::machine::Stamper;
use crate::testbed::clock::{note, now};

/// How far the three wall clocks are ahead. Two are close, because a machine that keeps the highest stamp sees no time
/// pass while the third leads.
const OFFSETS_MS: [u64; 3] = [3_000, 2_800, 0];

/// The date of a node. The nodes swap their offsets every second, so stamps fall and jump under any leader.
pub(super) struct WallClock {
    pub node: usize,
}

impl Stamper for WallClock {
    fn rebase(&mut self) {}

    fn stamp(&mut self) -> u64 {
        let turn = self.node + now().as_secs() as usize;
        let offset = Duration::from_millis(OFFSETS_MS[turn % OFFSETS_MS.len()]);
        (now() + offset).as_micros() as u64
    }
}

/// Continues from the last applied stamp, so its stamps rise if the library calls `rebase` when it must.
pub(super) struct RisingClock {
    node: usize,
    last: u64,
    /// The stamp and the time of the last rebase.
    base: (u64, Instant),
    applied_stamp: Arc<AtomicU64>,
}

impl RisingClock {
    pub fn new(node: usize, applied_stamp: Arc<AtomicU64>) -> Self {
        Self {
            node,
            last: 0,
            base: (0, Instant::now()),
            applied_stamp,
        }
    }
}

impl Stamper for RisingClock {
    fn rebase(&mut self) {
        self.last = self.last.max(self.applied_stamp.load(Ordering::Relaxed));
        self.base = (self.last, Instant::now());
        note(format_args!("n{} rebases to {}", self.node, self.last));
    }

    fn stamp(&mut self) -> u64 {
        let (base, since) = self.base;
        let now = base + since.elapsed().as_micros() as u64;
        self.last = now.max(self.last + 1);
        note(format_args!("n{} stamps {}", self.node, self.last));
        self.last
    }
}
