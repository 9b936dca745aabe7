//! Turns cluster time into dates.
//!
//! A date is the cluster time plus an *offset*. The offset grows whenever the cluster clock stops, as in a failover.

use std::collections::VecDeque;

use lock_model::{FencingToken, Position, Span, Timestamp};
use serde::{Deserialize, Serialize};

/// An entry may be applied this much later than others before the offset grows.
const TOLERANCE_MS: i64 = 100;
const MAX_STEPS: usize = 1_024;

/// A point in the log. The entries on both sides of a stop of the clock can have the same cluster time, and only the
/// other two fields tell them apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub clock: Timestamp,
    pub position: Position,
    /// The last fencing token that was issued.
    pub token: FencingToken,
}

/// Each offset, with the point after which it applies. Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Calendar(VecDeque<(Point, i64)>);

pub fn offset_of(clock: Timestamp, unix_ms: u64) -> i64 {
    unix_ms.cast_signed().wrapping_sub(clock.0.cast_signed())
}

impl Calendar {
    pub fn offset(&self) -> Option<i64> {
        self.0.back().map(|(_, offset)| *offset)
    }

    /// Sets the offset of all that follows `after`.
    pub fn adjust(&mut self, after: Point, offset: i64) {
        if self
            .offset()
            .is_some_and(|last| (offset - last).abs() <= TOLERANCE_MS)
        {
            return;
        }
        if self.0.len() == MAX_STEPS {
            self.0.pop_front();
        }
        self.0.push_back((after, offset));
    }

    /// The date of a moment at or after the start of `span`. A moment before the first step gets that step's offset.
    pub fn date_in(&self, span: &Span, clock: Timestamp) -> u64 {
        let steps = self.0.partition_point(|(after, _)| {
            after.clock < clock
                || after.position < span.queued_position
                || span.hold.is_some_and(|hold| after.token < hold.token)
        });
        let step = self.0.get(steps.saturating_sub(1));
        clock
            .0
            .saturating_add_signed(step.map_or(0, |(_, offset)| *offset))
    }

    /// The date of the last entry.
    pub fn latest_date(&self, clock: Timestamp) -> u64 {
        clock.0.saturating_add_signed(self.offset().unwrap_or(0))
    }
}
