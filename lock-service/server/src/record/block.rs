//! Encodes many rows as one block of four parts, so that a search reads only what it needs. This is a disk format.
//!
//! | part | content |
//! |---|---|
//! | locks | each distinct lock name, after a newline |
//! | parties | each distinct pair of owner and access token, after a newline and separated by a tab |
//! | measures | a [`StoredMeasure`] for each row, in postcard |
//! | details | a [`Detail`] for each row, in postcard |
//!
//! Names have no control characters.

use std::collections::HashMap;

use anyhow::Context;
use foldhash::fast::RandomState;
use lock_model::{LockName, Owner, Principal, SpanEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::row::{Detail, Measure, Row};

#[derive(Clone, Copy)]
pub enum Part {
    Locks,
    Parties,
    Measures,
    Details,
}

/// What is known of a block without reading its parts.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The earliest start and the latest end of its rows.
    pub began_ms: u64,
    pub ended_ms: u64,
    /// The lowest and the highest log index at which its rows ended.
    pub first_index: u64,
    pub last_index: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredMeasure {
    /// The numbers of the row's lines in the first two parts.
    lock: usize,
    party: usize,
    is_hold: bool,
    end: Option<SpanEnd>,
    /// How long before the end of the block the row ended.
    ended_before_ms: u64,
    duration_ms: u64,
}

/// Returns the parts in the order of [`Part`].
pub fn encode(rows: &[Row]) -> anyhow::Result<(Summary, [Vec<u8>; 4])> {
    let indexes = || rows.iter().map(|row| row.detail.position.index);
    let summary = Summary {
        began_ms: rows
            .iter()
            .map(|row| row.measure.began_ms)
            .min()
            .unwrap_or(0),
        ended_ms: rows
            .iter()
            .map(|row| row.measure.ended_ms)
            .max()
            .unwrap_or(0),
        first_index: indexes().min().unwrap_or(0),
        last_index: indexes().max().unwrap_or(0),
    };
    let [mut locks, mut parties, mut measures, mut details] = [const { Vec::new() }; 4];
    let mut lock_numbers = HashMap::<_, _, RandomState>::default();
    let mut party_numbers = HashMap::<_, _, RandomState>::default();
    for row in rows {
        let (next_lock, next_party) = (lock_numbers.len(), party_numbers.len());
        let lock = *lock_numbers
            .entry(row.lock.as_str())
            .or_insert_with_key(|name| {
                locks.push(b'\n');
                locks.extend_from_slice(name.as_bytes());
                next_lock
            });
        let party = (
            row.owner.as_str(),
            row.principal.as_ref().map_or("", Principal::as_str),
        );
        let party = *party_numbers.entry(party).or_insert_with(|| {
            for text in ["\n", party.0, "\t", party.1] {
                parties.extend_from_slice(text.as_bytes());
            }
            next_party
        });
        let measure = StoredMeasure {
            lock,
            party,
            is_hold: row.measure.is_hold,
            end: row.measure.end,
            ended_before_ms: summary.ended_ms - row.measure.ended_ms,
            duration_ms: row.measure.duration_ms(),
        };
        postcard::to_extend(&measure, &mut measures)?;
        postcard::to_extend(&row.detail, &mut details)?;
    }
    Ok((summary, [locks, parties, measures, details]))
}

/// The names of a block.
pub struct Names<'a> {
    pub locks: Vec<&'a str>,
    /// Owners, with their access tokens.
    pub parties: Vec<(&'a str, &'a str)>,
}

/// The measure of a row, with the places of its names in [`Names`].
#[derive(Clone, Copy)]
pub struct Line {
    pub lock: usize,
    pub party: usize,
    pub measure: Measure,
}

impl<'a> Names<'a> {
    pub fn new(locks: &'a str, parties: &'a str) -> Self {
        let party = |line: &'a str| line.split_once('\t').unwrap_or((line, ""));
        Self {
            locks: locks.split('\n').skip(1).collect(),
            parties: parties.split('\n').skip(1).map(party).collect(),
        }
    }

    /// Decodes the part `measures`.
    pub fn lines(&self, summary: Summary, mut measures: &[u8]) -> anyhow::Result<Vec<Line>> {
        let mut lines = Vec::new();
        while !measures.is_empty() {
            let stored: StoredMeasure = take(&mut measures)?;
            let has_names = stored.lock < self.locks.len() && stored.party < self.parties.len();
            anyhow::ensure!(has_names, "a row of a block has no name");
            let ended_ms = summary.ended_ms.saturating_sub(stored.ended_before_ms);
            lines.push(Line {
                lock: stored.lock,
                party: stored.party,
                measure: Measure {
                    is_hold: stored.is_hold,
                    end: stored.end,
                    began_ms: ended_ms.saturating_sub(stored.duration_ms),
                    ended_ms,
                },
            });
        }
        Ok(lines)
    }

    /// Decodes the part `details`, and returns the rows of the wanted lines.
    pub fn rows(
        &self,
        lines: &[Line],
        mut details: &[u8],
        is_wanted: impl Fn(&Line) -> bool,
    ) -> anyhow::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for line in lines {
            let detail: Detail = take(&mut details)?;
            if is_wanted(line) {
                let (owner, principal) = self.parties[line.party];
                let principal = Some(principal).filter(|name| !name.is_empty());
                rows.push(Row {
                    lock: LockName::new(self.locks[line.lock])?,
                    owner: Owner::new(owner)?,
                    principal: principal.map(Principal::new).transpose()?,
                    measure: line.measure,
                    detail,
                });
            }
        }
        Ok(rows)
    }
}

fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> anyhow::Result<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).context("a block cannot be decoded")?;
    *bytes = rest;
    Ok(value)
}
