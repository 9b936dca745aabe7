//! What the two searches of the record share: which spans they select, and how they read them.

use std::time::Instant;

use anyhow::Result;
use lock_model::{LockName, LockTable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::block::{Line, Names, Part};
use super::calendar::Calendar;
use super::row::{Measure, Row};
use super::store::{Block, Store};

/// Nodes send searches and their results to each other, as JSON.
pub trait Search: Clone + Send + 'static {
    type Found: Serialize + DeserializeOwned + Send + 'static;

    fn selection(&self) -> &Selection;

    /// `None` if the deadline has passed. Blocking.
    fn run(&self, source: &Source<'_>) -> Result<Option<Self::Found>>;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// A lock must have one of these prefixes. None of them begins with another.
    prefixes: Vec<String>,
    /// Whether the one prefix is the lock's whole name.
    is_exact: bool,
    owner_prefix: String,
    pub since_ms: u64,
    pub until_ms: u64,
}

pub enum Locks {
    One(LockName),
    WithPrefixes(Vec<String>),
}

impl Selection {
    pub fn new(locks: Locks, owner_prefix: String, since_ms: u64, until_ms: u64) -> Self {
        let (mut prefixes, is_exact) = match locks {
            Locks::One(lock) => (vec![lock.to_string()], true),
            Locks::WithPrefixes(prefixes) => (prefixes, false),
        };
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        Self {
            prefixes,
            is_exact,
            owner_prefix,
            since_ms,
            until_ms,
        }
    }

    fn has_lock(&self, name: &str) -> bool {
        let fits =
            |prefix: &String| begins_with(name, prefix) && (!self.is_exact || name == prefix);
        self.prefixes.iter().any(fits)
    }

    fn has_time(&self, measure: Measure) -> bool {
        measure.began_ms <= self.until_ms && self.since_ms <= measure.ended_ms
    }
}

/// An empty `String` has a dangling pointer, with which `memcmp` takes 300 ns on processors with AVX-512.
fn begins_with(text: &str, prefix: &str) -> bool {
    prefix.is_empty() || text.starts_with(prefix)
}

/// The record, and the lock table at its end.
pub struct Source<'a> {
    pub store: &'a Store,
    pub calendar: &'a Calendar,
    pub table: &'a LockTable,
    pub now_ms: u64,
    pub deadline: Instant,
}

/// A block, and which of its lines are selected.
pub struct Opened<'a> {
    pub names: Names<'a>,
    pub lines: Vec<Line>,
    selection: &'a Selection,
    has_lock: Vec<bool>,
    has_party: Vec<bool>,
}

impl Opened<'_> {
    pub fn is_selected(&self, line: &Line) -> bool {
        self.has_lock[line.lock]
            && self.has_party[line.party]
            && self.selection.has_time(line.measure)
    }
}

impl Source<'_> {
    pub fn is_late(&self) -> bool {
        Instant::now() > self.deadline
    }

    /// The selected spans that have not ended, sorted by lock.
    pub fn current<'a>(&'a self, selection: &'a Selection) -> impl Iterator<Item = Row> + 'a {
        let of_prefix = move |prefix: &'a String| {
            let spans = self.table.open_spans(prefix);
            spans.take_while(move |span| selection.has_lock(span.lock.as_str()))
        };
        let spans = selection.prefixes.iter().flat_map(of_prefix);
        spans
            .filter(|span| span.owner.as_str().starts_with(&selection.owner_prefix))
            .map(|span| Row::new(span, None, self.now_ms, self.calendar))
            .filter(|row| selection.has_time(row.measure))
    }

    /// Calls `visit`, unless the block's names show that it has no selected row.
    pub fn open(
        &self,
        block: Block,
        selection: &Selection,
        visit: impl FnOnce(&Opened<'_>) -> Result<()>,
    ) -> Result<()> {
        let has_line = |text: &str, prefix: &String| text.contains(&format!("\n{prefix}"));
        let locks = self.store.text(block, Part::Locks)?;
        if !selection.prefixes.iter().any(|it| has_line(&locks, it)) {
            return Ok(());
        }
        let parties = self.store.text(block, Part::Parties)?;
        if !has_line(&parties, &selection.owner_prefix) {
            return Ok(());
        }
        let names = Names::new(&locks, &parties);
        let has_owner = |(owner, _): &(&str, &str)| begins_with(owner, &selection.owner_prefix);
        visit(&Opened {
            lines: names.lines(block.summary, &self.store.part(block, Part::Measures)?)?,
            has_lock: names
                .locks
                .iter()
                .map(|it| selection.has_lock(it))
                .collect(),
            has_party: names.parties.iter().map(has_owner).collect(),
            names,
            selection,
        })
    }
}
