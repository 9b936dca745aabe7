//! Applies the log of a run again, outside of the cluster, to find what is wrong with a machine and where.
//!
//! In the cluster, two nodes that differ have had different lives, so the reason is not known. Here, two machines
//! differ in one thing at a time: the moment at which they apply a command, or the way in which one was restored.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use std::{mem, thread};

use itertools::Itertools;

use super::comparison::{Histories, difference};
use super::machines::{
    Machines, apply, decode, freeze, freeze_for_comparison, is_same, restore, restore_in_pieces,
    snapshot, write,
};
use super::violation::{Cause, Violation, check, show};
use crate::machine::{EntryContext, StateMachine};

/// States are compared after each of the first commands, and then at this interval.
const COMPARE_EVERY: usize = 25;
/// Long enough for a clock that counts whole seconds.
const CLOCK_PAUSE: Duration = Duration::from_millis(1_010);
/// How many further twins must agree before a difference gets another cause than chance. A run ends at its first
/// difference, so its log may have only one random choice, and twins often make the same.
const TWIN_ROUNDS: usize = 24;
const SHOWN_COMMANDS: usize = 10;
const DETERMINISM_ADVICE: &str = "Look for a clock, random numbers, the order of a hash map, or data that is shared \
                                  between machines";
const STAMP_ADVICE: &str = "A new leader's clock can be behind, and a clock can be set back. Keep the highest \
    timestamp in your state, and use that as the time";

pub(super) type Invariant<M> = Arc<dyn Fn(&M) -> Result<(), String> + Send + Sync>;
pub(super) type Judge<M> = Box<
    dyn FnMut(
            EntryContext,
            &<M as StateMachine>::Command,
            &<M as StateMachine>::Response,
        ) -> Result<(), String>
        + Send,
>;

/// The ways in which a node comes to use a snapshot.
#[derive(Clone, Copy)]
enum Restoring {
    /// At a start, the snapshot replaces an empty machine.
    AtStart,
    /// On a follower that lags, it replaces an older state.
    OverOlderState,
    /// The snapshot is written while the machine applies further commands.
    WrittenLater,
    /// A large snapshot is read through a buffer, at whose end a read is short.
    InPieces,
}

impl Restoring {
    fn advice(self) -> &'static str {
        match self {
            Self::AtStart => {
                "Look for a field that `freeze` does not write, or `restore` does not read"
            }
            Self::OverOlderState => "`restore` keeps some of the state that it replaces",
            Self::WrittenLater => {
                "The writer that `freeze` returns sees commands that are applied later"
            }
            Self::InPieces => {
                "`read` can return fewer bytes than `restore` asks for. Use `read_exact`"
            }
        }
    }
}

pub(super) struct Replay<M: StateMachine> {
    machines: Machines<M>,
    invariants: Vec<Invariant<M>>,
    log: Vec<(EntryContext, Vec<u8>)>,
    /// The responses of the first machine that has applied the log.
    responses: Vec<M::Response>,
}

impl<M: StateMachine<Command: Debug, Response: Debug + PartialEq>> Replay<M> {
    pub fn new(
        machines: Machines<M>,
        invariants: Vec<Invariant<M>>,
        log: Vec<(EntryContext, Vec<u8>)>,
    ) -> Self {
        let log = log
            .into_iter()
            .map(|(entry, command)| (machines.restamp(entry), command))
            .collect();
        Self {
            machines,
            invariants,
            log,
            responses: Vec::new(),
        }
    }

    /// Runs all checks. Looking for a clock takes a second, so it is done only in the first run, or to explain a
    /// difference.
    pub fn check(
        mut self,
        [judges, spare_judges]: [Vec<Judge<M>>; 2],
        is_first_run: bool,
        has_cluster_failed: bool,
    ) -> Result<(), Violation> {
        let first = self
            .check_rules(judges)
            .map_err(|found| self.blame_stamps(found, spare_judges))?;
        self.check_twins()?;
        let restored = [
            Restoring::AtStart,
            Restoring::OverOlderState,
            Restoring::WrittenLater,
            Restoring::InPieces,
        ]
        .into_iter()
        .try_for_each(|way| self.check_restoring(way));
        let must_explain = has_cluster_failed || restored.is_err();
        if must_explain {
            (0..TWIN_ROUNDS).try_for_each(|_| self.check_twins())?;
        }
        if must_explain || is_first_run {
            self.check_later(&first)?;
        }
        restored
    }

    /// Applies the log to one machine, before the eyes of the judges and invariants. Returns the machine.
    fn check_rules(&mut self, mut judges: Vec<Judge<M>>) -> Result<M, Violation> {
        let mut machine = self.machines.empty()?;
        self.check_invariants(&machine)?;
        for at in 0..self.log.len() {
            let (entry, command) = &self.log[at];
            let response = apply(&mut machine, *entry, command);
            self.responses.push(self.locate(at, response)?);
            let command = decode::<M>(command)?;
            let judged = judges.iter_mut().try_for_each(|judge| {
                let judged = || judge(*entry, &command, &self.responses[at]);
                check(Cause::Judge, "the judge", judged)
            });
            self.locate(at, judged.and_then(|()| self.check_invariants(&machine)))?;
        }
        Ok(machine)
    }

    /// Adds an explanation to a violation that goes away if no stamp falls.
    fn blame_stamps(&self, mut found: Violation, judges: Vec<Judge<M>>) -> Violation {
        let Some(at) = self.log.iter().position(|it| Some(it.0) == found.entry) else {
            return found;
        };
        let mut backwards = self.log[..=at].iter().rev().map(|it| it.0).tuple_windows();
        let Some((entry, before)) = backwards.find(|(entry, before)| entry.stamp < before.stamp)
        else {
            return found;
        };
        let mut without_falls = Self {
            machines: self.machines.clone(),
            invariants: self.invariants.clone(),
            log: self.log[..=at].to_vec(),
            responses: Vec::new(),
        };
        let mut highest = 0;
        for (entry, _) in &mut without_falls.log {
            highest = entry.stamp.max(highest);
            entry.stamp = highest;
        }
        if without_falls.check_rules(judges).is_ok() {
            found.message += &format!(
                ". The stamp fell from {} to {} at entry {}, and the same commands pass if no stamp falls. {STAMP_ADVICE}",
                before.stamp, entry.stamp, entry.index
            );
        }
        found
    }

    /// Applies each command to two machines.
    fn check_twins(&self) -> Result<(), Violation> {
        let (mut one, mut other) = (self.machines.empty()?, self.machines.empty()?);
        for at in 0..self.log.len() {
            let mut step = || {
                self.apply_again(&mut one, at)?;
                self.apply_again(&mut other, at)?;
                if is_compared(at, self.log.len()) {
                    self.compare([&one, &other], Histories::Same)?;
                }
                Ok(())
            };
            self.locate(at, step().map_err(not_deterministic))?;
        }
        Ok(())
    }

    /// Applies the log when the clock shows another second than it did for `first`.
    fn check_later(&self, first: &M) -> Result<(), Violation> {
        thread::sleep(CLOCK_PAUSE);
        let mut later = self.machines.empty()?;
        for at in 0..self.log.len() {
            let mut step = || {
                self.apply_again(&mut later, at)?;
                if at + 1 == self.log.len() {
                    self.compare([first, &later], Histories::Same)?;
                }
                Ok(())
            };
            self.locate(at, step().map_err(not_deterministic))?;
        }
        Ok(())
    }

    /// Applies each command to two machines, and replaces one of them by its snapshot again and again.
    fn check_restoring(&self, way: Restoring) -> Result<(), Violation> {
        let (mut original, mut restored) = (self.machines.empty()?, self.machines.empty()?);
        let mut older = self.machines.empty()?;
        let explain = |found: Violation| match found.cause {
            Cause::Snapshot | Cause::TestFunction => found,
            _ => Violation::new(
                Cause::Snapshot,
                format_args!(
                    "a machine and its restored copy got the same commands, but {}. {}",
                    found.message,
                    way.advice()
                ),
            ),
        };
        // A node may take a snapshot before the first command.
        restored = restore(&older, &snapshot(&restored)?)?;
        for at in 0..self.log.len() {
            let mut step = || {
                self.apply_again(&mut original, at)?;
                self.apply_again(&mut restored, at)?;
                if !is_compared(at, self.log.len()) {
                    return Ok(());
                }
                self.compare([&original, &restored], Histories::Different)?;
                let frozen = freeze(&restored)?;
                if let (Restoring::WrittenLater, true) = (way, at + 1 < self.log.len()) {
                    self.apply_during_comparison(&mut restored, at + 1)?;
                }
                let bytes = write(frozen)?;
                let copy = match way {
                    Restoring::OverOlderState => {
                        let next_older = restore(&self.machines.empty()?, &bytes)?;
                        restore(&mem::replace(&mut older, next_older), &bytes)?
                    }
                    Restoring::InPieces => restore_in_pieces(&self.machines.empty()?, &bytes)?,
                    _ => restore(&self.machines.empty()?, &bytes)?,
                };
                restored = copy;
                self.compare([&original, &restored], Histories::Different)?;
                self.check_invariants(&restored)
            };
            self.locate(at, step().map_err(explain))?;
        }
        Ok(())
    }

    /// Applies a command between `freeze_for_comparison` and its writer, as a busy node does.
    fn apply_during_comparison(&self, machine: &mut M, at: usize) -> Result<(), Violation> {
        let at_once = freeze_for_comparison(machine)?.map(write).transpose()?;
        let later = freeze_for_comparison(machine)?;
        self.apply_again(machine, at)?;
        if later.map(write).transpose()? == at_once {
            return Ok(());
        }
        let message =
            "the writer that `freeze_for_comparison` returns sees commands that are applied later";
        Err(Violation::new(Cause::Snapshot, message))
    }

    /// Applies a command of the log, and compares the response with the first.
    fn apply_again(&self, machine: &mut M, at: usize) -> Result<(), Violation> {
        let (entry, command) = &self.log[at];
        let response = apply(machine, *entry, command).map_err(|failed| Violation {
            message: format!("in one of them {}", failed.message),
            ..failed
        })?;
        compare_responses(&self.responses[at], &response)
    }

    fn compare(&self, pair: [&M; 2], histories: Histories) -> Result<(), Violation> {
        match difference(&self.machines, pair, histories)? {
            Some(how) => Err(Violation::new(Cause::NodesDiffer, how)),
            None => Ok(()),
        }
    }

    fn check_invariants(&self, machine: &M) -> Result<(), Violation> {
        self.invariants
            .iter()
            .try_for_each(|holds| check(Cause::Invariant, "the invariant", || holds(machine)))
    }

    /// Adds to a violation the command at which it showed, and the commands before.
    fn locate<T>(&self, at: usize, result: Result<T, Violation>) -> Result<T, Violation> {
        result.map_err(|found| Violation {
            steps: last_steps(at, |at| self.describe(at)),
            ..found.at(self.log[at].0)
        })
    }

    fn describe(&self, at: usize) -> String {
        let (entry, command) = &self.log[at];
        let command = decode::<M>(command).map_or_else(|wrong| wrong.message, |it| show(&it));
        let response = self.responses.get(at).map(|it| format!(" -> {}", show(it)));
        let (index, stamp, response) = (entry.index, entry.stamp, response.unwrap_or_default());
        format!("entry {index}, stamp {stamp}: {command}{response}")
    }
}

/// Whether states are compared after the command `at`, in a log of this length.
pub(super) fn is_compared(at: usize, length: usize) -> bool {
    at < COMPARE_EVERY || at.is_multiple_of(COMPARE_EVERY) || at + 1 == length
}

/// Describes the last commands up to `at`.
pub(super) fn last_steps(at: usize, describe: impl Fn(usize) -> String) -> Vec<String> {
    let first = (at + 1).saturating_sub(SHOWN_COMMANDS);
    (first..=at).map(describe).collect()
}

pub(super) fn compare_responses<R: Debug + PartialEq>(one: &R, other: &R) -> Result<(), Violation> {
    if is_same(one, other) {
        return Ok(());
    }
    let (one, other) = (show(one), show(other));
    let message = format!("their responses differ: `{one}` and `{other}`");
    Err(Violation::new(Cause::NodesDiffer, message))
}

fn not_deterministic(found: Violation) -> Violation {
    match found.cause {
        Cause::Snapshot | Cause::TestFunction => found,
        _ => Violation::new(
            Cause::NotDeterministic,
            format_args!(
                "two machines got the same commands, but {}. {DETERMINISM_ADVICE}",
                found.message
            ),
        ),
    }
}
