//! Follows the applied entries: dates their spans, skips those that are recorded already, and notices gaps. Pure.

use lock_api::{Gap, GapReason, Stall};
use lock_model::Position;
use serde::{Deserialize, Serialize};

use super::calendar::{Calendar, Point, offset_of};
use super::row::Row;
use crate::replica::span_inbox::{AppliedEntry, Batch};

/// The limit of gaps, and of stalls.
const MAX_NOTES: usize = 1_000;

/// Stored as JSON, in the same transaction as the rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Journal {
    pub progress: Progress,
    pub notes: Notes,
    pub calendar: Calendar,
}

/// The part that changes with each write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    pub cluster_id: String,
    /// All spans up to here are recorded, or are in a gap.
    pub last: Point,
    /// The date of the last entry, or the end of the last gap.
    pub complete_ms: u64,
    /// When this was written.
    pub written_ms: u64,
    /// Why the spans after `complete_ms` are missing, while the node cannot date its entries.
    pub open_gap: Option<GapReason>,
}

/// Both lists are sorted by their start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Notes {
    pub gaps: Vec<Gap>,
    pub stalls: Vec<Stall>,
}

/// The state of the node at the end of a batch.
#[derive(Clone, Copy)]
pub struct Present {
    pub position: Position,
    pub unix_ms: u64,
    pub has_caught_up: bool,
    pub is_stopping: bool,
}

impl Journal {
    pub fn new(cluster_id: String) -> Self {
        let progress = Progress {
            cluster_id,
            last: Point::default(),
            complete_ms: 0,
            written_ms: 0,
            open_gap: Some(GapReason::NotBegun),
        };
        Self {
            progress,
            notes: Notes::default(),
            calendar: Calendar::default(),
        }
    }

    /// Returns the new rows. `has_failed` says whether the batch before this one could not be written.
    pub fn advance(&mut self, batch: Batch, has_failed: bool, present: Present) -> Vec<Row> {
        let reason = if has_failed || batch.has_overflowed {
            GapReason::Disk
        } else {
            GapReason::Snapshot
        };
        let mut rows = Vec::with_capacity(batch.spans.len());
        let mut spans = batch.spans.into_iter().peekable();
        for (entry, offset) in batch.entries.iter().zip(offsets(&batch.entries)) {
            let recorded = self.progress.last.position;
            if entry.after > recorded {
                self.follow(entry, offset, &reason);
            }
            while let Some(it) = spans.next_if(|it| it.position <= entry.after) {
                if it.position > recorded && self.progress.open_gap.is_none() {
                    let (end, date) = ((it.end, it.position), self.calendar.latest_date(it.ended));
                    rows.push(Row::new(it.span, Some(end), date, &self.calendar));
                }
            }
        }
        // A snapshot may have come after the last entry.
        self.skip_to(present.position, &reason);
        // Without a gap, nothing is known of the time after the last entry: the node may be cut off.
        if present.has_caught_up && self.progress.open_gap.is_some() {
            self.complete_until(present.unix_ms);
        }
        self.progress.written_ms = present.unix_ms;
        rows
    }

    fn follow(&mut self, entry: &AppliedEntry, offset: Option<i64>, reason: &GapReason) {
        self.skip_to(entry.before, reason);
        // Without an offset of its own, an entry has that of the entry before it, unless some are missing in between.
        if let Some(offset) = offset {
            self.calendar.adjust(self.progress.last, offset);
        }
        if offset.is_some() || self.progress.open_gap.is_none() && self.calendar.offset().is_some()
        {
            self.complete_until(self.calendar.latest_date(entry.clock));
        } else {
            self.progress.open_gap.get_or_insert(GapReason::NotBegun);
        }
        self.progress.last = Point {
            clock: entry.clock,
            position: entry.after,
            token: entry.last_token,
        };
    }

    fn skip_to(&mut self, position: Position, reason: &GapReason) {
        if position > self.progress.last.position {
            self.progress.last.position = position;
            self.progress.open_gap.get_or_insert_with(|| reason.clone());
        }
    }

    fn complete_until(&mut self, unix_ms: u64) {
        if let Some(reason) = self.progress.open_gap.take() {
            self.notes
                .add_gap(reason, self.progress.complete_ms, unix_ms);
        }
        self.progress.complete_ms = unix_ms;
    }
}

/// The offsets of the entries, as far as this batch tells them.
///
/// An entry can be applied late, for example after a pause of the node. But its offset is not above that of any later
/// entry. A replayed entry may be from before an outage of the whole cluster, so later entries say nothing about it.
fn offsets(entries: &[AppliedEntry]) -> Vec<Option<i64>> {
    let mut least = i64::MAX;
    let offset = |entry: &AppliedEntry| {
        least = least.min(offset_of(entry.clock, entry.applied_unix_ms));
        if entry.is_replayed {
            Some(offset_of(entry.clock, entry.leaders_unix_ms?))
        } else {
            Some(least)
        }
    };
    let mut offsets = Vec::from_iter(entries.iter().rev().map(offset));
    offsets.reverse();
    offsets
}

impl Notes {
    pub fn add_gap(&mut self, reason: GapReason, began_unix_ms: u64, ended_unix_ms: u64) {
        let mut new = Gap {
            reason,
            began_unix_ms: began_unix_ms.min(ended_unix_ms),
            ended_unix_ms,
        };
        let (reason, began) = (new.reason.clone(), new.began_unix_ms);
        let touches = |gap: &mut Gap| gap.reason == reason && gap.ended_unix_ms >= began;
        for gap in self.gaps.extract_if(.., touches) {
            new.began_unix_ms = new.began_unix_ms.min(gap.began_unix_ms);
            new.ended_unix_ms = new.ended_unix_ms.max(gap.ended_unix_ms);
        }
        self.gaps.push(new);
        self.gaps.sort_by_key(|gap| gap.began_unix_ms);
        if self.gaps.len() > MAX_NOTES {
            // No gap may be forgotten, so the record now begins later.
            let older = self.gaps.drain(..MAX_NOTES / 2);
            let end = older.map(|gap| gap.ended_unix_ms).max().unwrap_or(0);
            self.add_gap(GapReason::NotBegun, 0, end);
        }
    }

    pub fn add_stall(&mut self, stall: Stall) {
        if self.stalls.len() == MAX_NOTES {
            self.stalls.remove(0);
        }
        self.stalls.push(stall);
        self.stalls.sort_by_key(|stall| stall.began_unix_ms);
    }

    /// The gaps from a date on. A gap after a range of time can hide a hold that began within that range.
    pub fn gaps_since(&self, since_ms: u64) -> Vec<Gap> {
        let later = self.gaps.iter().filter(|gap| gap.ended_unix_ms >= since_ms);
        let cut = |gap: &Gap| Gap {
            began_unix_ms: gap.began_unix_ms.max(since_ms),
            ..gap.clone()
        };
        later.map(cut).collect()
    }
}
