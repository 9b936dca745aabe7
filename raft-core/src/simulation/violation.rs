//! What can break in a run.

use std::fmt::{Debug, Display};

use crate::machine::{EntryContext, catch_panic};

/// The most characters of a command, response or state in a message.
const MAX_SHOWN_CHARACTERS: usize = 200;

/// The kind of a [`Failure`](super::Failure).
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[non_exhaustive]
pub enum Cause {
    /// Two machines got the same commands, and their responses or states differ.
    #[display("the machine is not deterministic")]
    NotDeterministic,
    /// `freeze` or `restore` failed, or the restored machine differs from the original.
    #[display("a snapshot does not bring the state back")]
    Snapshot,
    /// The machine panicked, or `apply` returned an error.
    #[display("the machine failed")]
    MachineFailed,
    /// A command cannot be encoded, cannot be read back, is too large, or has a version above the machine's.
    #[display("a command cannot be replicated")]
    Command,
    /// Your invariant failed or panicked.
    #[display("the invariant does not hold")]
    Invariant,
    /// Your judge failed or panicked.
    #[display("the `judge` check failed")]
    Judge,
    /// The responses or states of two nodes differ, and the difference did not show again when the log was replayed.
    #[display("nodes differ")]
    NodesDiffer,
    /// The function for the empty machine, the generator of commands or the view panicked.
    #[display("a function of the test panicked")]
    TestFunction,
    /// The run did not end within its [time limit](super::Simulation::time_limit).
    #[display("the run does not terminate")]
    TimeLimit,
    /// The library broke a guarantee of its own, or could not use its temporary folder.
    #[display("the cluster failed")]
    Cluster,
    /// The new build and the build of [`upgrade_from`](super::Simulation::upgrade_from) cannot be in one cluster.
    #[display("the upgrade is not safe")]
    Upgrade,
}

/// A broken guarantee.
#[derive(Clone, Debug)]
pub(super) struct Violation {
    pub cause: Cause,
    pub message: String,
    /// The command at which it showed.
    pub entry: Option<EntryContext>,
    /// The commands that led to it. Empty if the trace says more.
    pub steps: Vec<String>,
}

impl Violation {
    pub fn new(cause: Cause, message: impl Display) -> Self {
        Self {
            cause,
            message: message.to_string(),
            entry: None,
            steps: Vec::new(),
        }
    }

    pub fn at(self, entry: EntryContext) -> Self {
        Self {
            entry: Some(entry),
            ..self
        }
    }
}

/// Calls the function named `what`, and turns its panic into a violation.
pub(super) fn catch<T>(cause: Cause, what: &str, call: impl FnOnce() -> T) -> Result<T, Violation> {
    catch_panic(call)
        .map_err(|message| Violation::new(cause, format_args!("{what} panicked: {message}")))
}

/// Like [`catch`], and also turns an error into a violation.
pub(super) fn check<T, E: Display>(
    cause: Cause,
    what: &str,
    call: impl FnOnce() -> Result<T, E>,
) -> Result<T, Violation> {
    catch(cause, what, call)?
        .map_err(|error| Violation::new(cause, format_args!("{what} failed: {error}")))
}

/// The beginning of `text`, for a message.
pub(super) fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{} ...", &text[..end]),
        None => text.to_owned(),
    }
}

/// The beginning of the `Debug` text of `value`.
pub(super) fn show(value: &dyn Debug) -> String {
    shorten(&format!("{value:?}"))
}
