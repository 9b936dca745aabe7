//! The result of a [`Simulation`](super::Simulation).

use std::error::Error;
use std::fmt;

use super::scenario::Scenario;
use super::violation::Cause;
use crate::machine::EntryContext;

/// How much a simulation without a failure has done, in all its runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(
    "{runs} runs: {commands} commands, {leaders} leaders, {crashes} crashes, {snapshots_restored} snapshots restored"
)]
#[non_exhaustive]
pub struct Summary {
    /// One for each seed and scenario.
    pub runs: u64,
    /// Committed commands.
    pub commands: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Crashes of a node.
    pub crashes: u64,
    /// Snapshots that a node has restored, at its start or from the leader.
    pub snapshots_restored: u64,
    /// Whether an upgrade was tested with neither a [`view`](super::Simulation::view) nor `freeze_for_comparison`.
    /// `run` then prints a warning.
    pub lacks_view: bool,
}

/// The first thing that broke in a simulation. `Debug` prints the same text as `Display`, so a test can return or
/// unwrap it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The scenario of the run.
    pub scenario: Scenario,
    /// The kind of the failure.
    pub cause: Cause,
    /// What broke, for people.
    pub message: String,
    /// The command at which it showed. States are not compared after every command, so the mistake may be earlier.
    pub entry: Option<EntryContext>,
    /// The last commands with their responses, or the end of the trace. Oldest first.
    pub last_steps: Vec<String>,
    /// Every fault, election and applied command of the run, with its virtual time in seconds. It is not printed.
    pub trace: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seed, scenario) = (self.seed, self.scenario);
        write!(f, "{} (seed {seed}, scenario {scenario:?}", self.cause)?;
        if let Some(entry) = self.entry {
            write!(f, ", entry {}", entry.index)?;
        }
        writeln!(f, ")\n  {}", self.message)?;
        if !self.last_steps.is_empty() {
            writeln!(f, "last steps:\n  {}", self.last_steps.join("\n  "))?;
        }
        write!(
            f,
            "to reproduce it, add before `.run()`: .seeds([{seed}]).scenarios([Scenario::{scenario:?}])"
        )
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for Failure {}
