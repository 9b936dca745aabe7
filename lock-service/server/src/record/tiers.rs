//! Decides which rows are kept longest. A full record drops the oldest block of its largest tier. So each tier can keep
//! a third of the record, whatever the others get.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use lock_api::GapReason;

use super::row::Row;

/// A lock counts as busy after this many losses, or this many other spans, within a period.
const QUIET_SPANS: u8 = 100;
const PERIOD_MS: u64 = 3_600_000;
/// Locks share this many counters, so that their number costs no memory.
const COUNTERS: u64 = 1 << 18;

/// The numbers are a disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// The first losses of each lock in each period.
    Losses = 0,
    /// The first other spans of each lock in each period.
    Quiet = 1,
    Busy = 2,
}

impl Tier {
    pub const ALL: [Self; 3] = [Self::Losses, Self::Quiet, Self::Busy];

    pub fn gap_reason(self) -> GapReason {
        match self {
            Self::Losses => GapReason::EvictedLosses,
            Self::Quiet => GapReason::EvictedQuiet,
            Self::Busy => GapReason::EvictedBusy,
        }
    }
}

#[derive(Default)]
pub struct Tiers {
    period: u64,
    /// The counts of the two limited tiers in this period, by the hash of the lock's name.
    counts: Vec<[u8; 2]>,
    hasher: RandomState,
}

impl Tiers {
    /// Returns the rows of each tier.
    pub fn sort(&mut self, rows: Vec<Row>) -> [Vec<Row>; 3] {
        let mut sorted = [const { Vec::new() }; 3];
        for row in rows {
            sorted[self.tier_of(&row) as usize].push(row);
        }
        sorted
    }

    fn tier_of(&mut self, row: &Row) -> Tier {
        let period = row.measure.ended_ms / PERIOD_MS;
        if period != self.period || self.counts.is_empty() {
            (self.period, self.counts) = (period, vec![[0; 2]; COUNTERS as usize]);
        }
        let tier = if row.measure.is_loss() {
            Tier::Losses
        } else {
            Tier::Quiet
        };
        let counter = self.hasher.hash_one(row.lock.as_str()) % COUNTERS;
        let count = &mut self.counts[counter as usize][tier as usize];
        if *count == QUIET_SPANS {
            return Tier::Busy;
        }
        *count += 1;
        tier
    }
}
