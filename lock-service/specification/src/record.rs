//! Reads and merges the records of applied commands that nodes write with `palisaded serve --record-applied`.

use std::collections::BTreeMap;

use lock_model::{Entry, EntryOutcome, StoredCommand as Command, Timestamp};
use serde::Deserialize;

/// A command that a node applied, with its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct AppliedCommand {
    pub index: u64,
    /// The number of the command within its entry. The first build did not write this field.
    #[serde(default)]
    pub ordinal: u32,
    /// The term of the leader that made the entry.
    pub term: u64,
    /// The cluster time at which this leader stamped the entry.
    pub stamp: u64,
    pub command: Command,
    pub outcome: EntryOutcome,
}

impl AppliedCommand {
    #[must_use]
    pub fn entry(&self) -> Entry {
        let (index, now) = (self.index, Timestamp(self.stamp));
        Entry { index, now }
    }
}

#[derive(Debug, Default)]
pub struct AppliedLog {
    /// For each (log index, ordinal), the different records of the command, each with the first node that wrote it. If
    /// a command has more than one record, the nodes disagree.
    commands: BTreeMap<(u64, u32), Vec<(String, AppliedCommand)>>,
    /// How many commands were applied, summed over all nodes.
    pub applied: usize,
    /// The first record that this build cannot parse, as from a newer build. If this is set, the log cannot be checked.
    pub unknown: Option<String>,
}

impl AppliedLog {
    pub fn add(&mut self, node: &str, record: &str) {
        for line in record.lines() {
            let applied: AppliedCommand = match serde_json::from_str(line) {
                Ok(applied) => applied,
                // The node was killed while it wrote this line. After its restart, it applied the command again.
                Err(error) if error.is_eof() => continue,
                Err(error) => {
                    self.unknown.get_or_insert(format!("{error}: {line}"));
                    continue;
                }
            };
            self.applied += 1;
            let place = (applied.index, applied.ordinal);
            let known = self.commands.entry(place).or_default();
            if known.iter().all(|(_, other)| *other != applied) {
                known.push((node.to_owned(), applied));
            }
        }
    }

    /// The records of each command, in the order of the log. If a command has several records, the nodes disagree.
    pub fn commands(&self) -> impl Iterator<Item = &[(String, AppliedCommand)]> {
        self.commands.values().map(Vec::as_slice)
    }
}

/// Describes how `found` differs from `expected`; `None` if they are equal.
#[must_use]
pub fn difference(found: &EntryOutcome, expected: &EntryOutcome) -> Option<String> {
    if found == expected {
        return None;
    }
    if found.response != expected.response {
        let (found, expected) = (&found.response, &expected.response);
        return Some(format!("the response is {found:?} instead of {expected:?}"));
    }
    let events = 0..found.events.len().max(expected.events.len());
    let mut pairs = events.map(|at| (found.events.get(at), expected.events.get(at)));
    Some(match pairs.find(|(found, expected)| found != expected) {
        Some((found, expected)) => format!("the event is {found:?} instead of {expected:?}"),
        None => format!("the outcome is {found:?} instead of {expected:?}"),
    })
}
