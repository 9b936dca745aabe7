//! Sums up the spans of a range of time, by lock or by owner.

use std::cmp::Reverse;
use std::collections::HashMap;

use anyhow::Result;
use foldhash::fast::RandomState;
use itertools::Itertools;
use lock_api::{TopBy, TopRow, TopSort};
use serde::{Deserialize, Serialize};

use super::row::Measure;
use super::search::{Search, Selection, Source};

/// At this number of names, the smaller half is dropped.
const MAX_NAMES: usize = 100_000;

#[derive(Clone, Serialize, Deserialize)]
pub struct TopSearch {
    pub selection: Selection,
    pub by: TopBy,
    pub sort: TopSort,
    pub page_size: usize,
}

#[derive(Serialize, Deserialize)]
pub struct Top {
    pub rows: Vec<TopRow>,
    pub is_approximate: bool,
}

/// A count of spans, with their total and longest time.
#[derive(Clone, Copy, Default)]
struct Times {
    count: u64,
    total_ms: u64,
    max_ms: u64,
    failed: u64,
}

impl Times {
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.total_ms = self.total_ms.saturating_add(other.total_ms);
        self.max_ms = self.max_ms.max(other.max_ms);
        self.failed += other.failed;
    }
}

#[derive(Clone, Copy, Default)]
struct Sum {
    holds: Times,
    waits: Times,
}

impl Sum {
    fn count(&mut self, measure: Measure) {
        let times = if measure.is_hold {
            &mut self.holds
        } else {
            &mut self.waits
        };
        times.add(Times {
            count: 1,
            total_ms: measure.duration_ms(),
            max_ms: measure.duration_ms(),
            failed: u64::from(measure.is_loss() || measure.is_failed_wait()),
        });
    }

    fn rank(&self, sort: TopSort) -> u64 {
        match sort {
            TopSort::Grants => self.holds.count,
            TopSort::Wait => self.waits.total_ms,
            TopSort::Hold => self.holds.total_ms,
            TopSort::Losses => self.holds.failed,
        }
    }
}

struct Sums {
    by_name: HashMap<Box<str>, Sum, RandomState>,
    sort: TopSort,
    /// The rank of the largest sum that was dropped. A new name must exceed it.
    dropped_rank: Option<u64>,
}

impl Sums {
    fn add(&mut self, name: &str, sum: &Sum) {
        if let Some(total) = self.by_name.get_mut(name) {
            total.holds.add(sum.holds);
            total.waits.add(sum.waits);
            return;
        }
        if self.by_name.len() == MAX_NAMES {
            let mut ranks = self
                .by_name
                .values()
                .map(|it| it.rank(self.sort))
                .collect_vec();
            let median = *ranks.select_nth_unstable(MAX_NAMES / 2).1;
            // Some of those with the median's rank stay, in case all have it.
            let mut ties = 0..MAX_NAMES / 100;
            self.by_name.retain(|_, it| {
                let rank = it.rank(self.sort);
                rank > median || rank == median && ties.next().is_some()
            });
            self.dropped_rank = self.dropped_rank.max(Some(median));
        }
        if Some(sum.rank(self.sort)) > self.dropped_rank {
            self.by_name.insert(name.into(), *sum);
        }
    }
}

impl Search for TopSearch {
    type Found = Top;

    fn selection(&self) -> &Selection {
        &self.selection
    }

    fn run(&self, source: &Source<'_>) -> Result<Option<Top>> {
        let (selection, is_by_lock) = (&self.selection, self.by == TopBy::Lock);
        let mut sums = Sums {
            by_name: HashMap::default(),
            sort: self.sort,
            dropped_rank: None,
        };
        for block in source
            .store
            .blocks_within(selection.since_ms, selection.until_ms)?
        {
            if source.is_late() {
                return Ok(None);
            }
            source.open(block, selection, |opened| {
                let owners = opened
                    .names
                    .parties
                    .iter()
                    .map(|(owner, _)| *owner)
                    .collect_vec();
                let names = if is_by_lock {
                    &opened.names.locks
                } else {
                    &owners
                };
                let mut of_block = vec![Sum::default(); names.len()];
                for line in opened.lines.iter().filter(|it| opened.is_selected(it)) {
                    of_block[if is_by_lock { line.lock } else { line.party }].count(line.measure);
                }
                for (name, sum) in names.iter().zip(&of_block) {
                    if sum.holds.count + sum.waits.count > 0 {
                        sums.add(name, sum);
                    }
                }
                Ok(())
            })?;
        }
        for row in source.current(selection) {
            let mut sum = Sum::default();
            sum.count(row.measure);
            sums.add(
                if is_by_lock {
                    row.lock.as_str()
                } else {
                    row.owner.as_str()
                },
                &sum,
            );
        }
        let first = sums
            .by_name
            .iter()
            .k_smallest_by_key(self.page_size, |(name, sum)| {
                (Reverse((sum.rank(self.sort), sum.holds.count)), *name)
            });
        let rows = first.map(|(name, Sum { holds, waits })| TopRow {
            name: name.to_string(),
            grants: holds.count,
            hold_total_ms: holds.total_ms,
            hold_max_ms: holds.max_ms,
            losses: holds.failed,
            waits: waits.count,
            wait_total_ms: waits.total_ms,
            wait_max_ms: waits.max_ms,
            failed_waits: waits.failed,
        });
        Ok(Some(Top {
            rows: rows.collect(),
            is_approximate: sums.dropped_rank.is_some(),
        }))
    }
}
