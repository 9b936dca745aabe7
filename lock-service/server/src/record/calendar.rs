//! Turns cluster time into dates.
//!
//! A date is the cluster time plus an *offset*. The offset grows whenever the cluster clock stops, as in a failover.

use std::collections::VecDeque;

use lock_model::{FencingToken, Position, Span, Timestamp};
use serde::{Deserialize, Serialize};

/// An entry may be applied this much later than others before the offset grows.
const TOLERANCE_MS: i64 = 100;
/// If the offset shrinks by more than this, the wall clock was set back.
const LONGEST_LAG_MS: i64 = 10_000;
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

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Step {
    after: Point,
    offset: i64,
    /// If an offset was too large, the next one must not make a hold begin before the end of the last.
    earliest_ms: u64,
}

impl Step {
    fn date(&self, clock: Timestamp) -> u64 {
        clock
            .0
            .saturating_add_signed(self.offset)
            .max(self.earliest_ms)
    }
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Calendar(VecDeque<Step>);

pub fn offset_of(clock: Timestamp, unix_ms: u64) -> i64 {
    unix_ms.cast_signed().wrapping_sub(clock.0.cast_signed())
}

impl Calendar {
    pub fn offset(&self) -> Option<i64> {
        self.0.back().map(|step| step.offset)
    }

    /// Sets the offset of all that follows `after`.
    pub fn adjust(&mut self, after: Point, offset: i64) {
        let earliest_ms = match self.0.back() {
            Some(last) if (offset - last.offset).abs() <= TOLERANCE_MS => return,
            Some(last) if last.offset - offset <= LONGEST_LAG_MS => last.date(after.clock),
            _ => 0,
        };
        if self.0.len() == MAX_STEPS {
            self.0.pop_front();
        }
        self.0.push_back(Step {
            after,
            offset,
            earliest_ms,
        });
    }

    /// The date of a moment at or after the start of `span`.
    pub fn date_in(&self, span: &Span, clock: Timestamp) -> u64 {
        let steps = self.0.partition_point(|Step { after, .. }| {
            after.clock < clock
                || after.position < span.queued_position
                || span.hold.is_some_and(|hold| after.token < hold.token)
        });
        match steps.checked_sub(1) {
            Some(last) => self.0[last].date(clock),
            None => clock
                .0
                .saturating_add_signed(self.0.front().map_or(0, |first| first.offset)),
        }
    }

    /// The date of the last entry.
    pub fn latest_date(&self, clock: Timestamp) -> u64 {
        self.0.back().map_or(0, |step| step.date(clock))
    }
}
