//! What the processes of a run have done. Whenever a node applies a command, it is compared with this record.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::violation::{Cause, Violation, check};
use crate::machine::EntryContext;
use crate::testbed::clock::note;

/// A command's log index, and its number in the entry.
pub(super) type Place = (u64, u32);

#[derive(Default)]
pub(super) struct State {
    pub trace: Vec<String>,
    pub violations: Vec<Violation>,
    /// Who led in which term.
    pub leaders: BTreeMap<u64, usize>,
    /// What was first applied at each place: the entry, the number of the command, and the command.
    pub applied: BTreeMap<Place, (EntryContext, u64, Bytes)>,
    /// Whether the scenario makes a node fail.
    pub may_fail: bool,
    /// Whether the nodes stamp with a `RisingClock`, instead of their dates.
    pub has_rising_stamps: bool,
    pub crashes: u64,
    pub snapshots_installed: u64,
    /// The cluster's version of commands, until an upgrade raises it.
    pub old_version: Option<u32>,
    /// How many commands were applied when the version rose.
    pub applied_before_raise: Option<usize>,
}

#[derive(Default)]
pub(super) struct World {
    state: Mutex<State>,
}

impl World {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records that the library has broken a guarantee.
    pub fn violation(&self, what: String) {
        self.record(Violation::new(Cause::Cluster, what));
    }

    /// Records a violation, which ends the run.
    pub fn record(&self, violation: Violation) {
        note(format_args!("VIOLATION {}", violation.message));
        self.state().violations.push(violation);
    }

    /// Records a violation. Never returns, because the run ends.
    pub async fn fail<T>(&self, violation: Violation) -> T {
        self.record(violation);
        std::future::pending().await
    }

    /// Ends the run if the step `what` has failed.
    pub async fn or_fail<T>(&self, what: &str, result: Result<T, impl fmt::Display>) -> T {
        match check(Cause::Cluster, what, || result) {
            Ok(value) => value,
            Err(violation) => self.fail(violation).await,
        }
    }

    /// Forgets the later violations, which follow from the first.
    pub fn take_first_violation(&self) -> Option<Violation> {
        self.state().violations.drain(..).next()
    }

    /// All applied commands, in log order.
    pub fn log(&self) -> Vec<(EntryContext, Vec<u8>)> {
        self.state()
            .applied
            .values()
            .map(|(entry, _, command)| (*entry, command.to_vec()))
            .collect()
    }

    /// Whether a command of this version may be proposed.
    pub fn allows(&self, version: u32) -> bool {
        self.state().old_version.is_none_or(|old| version <= old)
    }

    pub fn record_leader(&self, term: u64, node: usize) {
        let first = *self.state().leaders.entry(term).or_insert(node);
        if first != node {
            self.violation(format!("term {term} has two leaders, n{first} and n{node}"));
        }
    }

    /// Records that a process applies a command. Every node must apply the same command at this place.
    pub fn record_applied(&self, at: usize, entry: EntryContext, number: u64, command: &Bytes) {
        note(format_args!(
            "n{at} applies {}-{}.{} stamp={} command={number}",
            entry.term, entry.index, entry.ordinal, entry.stamp
        ));
        let fact = (entry, number, command.clone());
        let place = (entry.index, entry.ordinal);
        let first = self
            .state()
            .applied
            .entry(place)
            .or_insert(fact.clone())
            .clone();
        if first != fact {
            self.violation(format!(
                "n{at} applies {fact:?} at {place:?}, where another node applied {first:?}"
            ));
        }
    }
}
