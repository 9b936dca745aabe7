//! The ways in which a state machine stops its node.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::EntryContext;

/// Why this node's state machine cannot continue. The node has stopped, and its log is intact: each start applies the
/// same entry again.
///
/// To return to service, start all nodes with a build in which the entry succeeds. Either correct
/// [`apply`](crate::StateMachine::apply), or leave the command out with
/// [`is_skipped`](crate::StateMachine::is_skipped).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MachineFailure {
    /// `apply` panicked. It may have changed a part of the state in memory.
    #[error(
        "the state machine panicked at {}: {message}; start with a build whose `apply` handles this command, or \
         whose `is_skipped` leaves it out",
        place(entry)
    )]
    Panicked {
        /// The command's position in the log.
        entry: EntryContext,
        /// The message of the panic.
        message: String,
    },
    /// `apply` returned a [`MachineError`](crate::MachineError).
    #[error("the state machine failed: {message} (at {})", place(entry))]
    Failed {
        /// The command's position in the log.
        entry: EntryContext,
        /// The text of the error.
        message: String,
    },
    /// The log has a command that this build cannot decode.
    #[error(
        "entry {} of term {} holds a command that this build cannot read ({message}; its ordinal is {}); run the \
         build that wrote it, or a newer one. If that build cannot read it either, the state machine must skip it",
        entry.index, entry.term, entry.ordinal
    )]
    Unreadable {
        /// The command's position in the log.
        entry: EntryContext,
        /// The error of the decoder.
        message: String,
    },
    /// [`after_election`](crate::StateMachine::after_election) panicked, or its command cannot be read back. As the
    /// leader, this node could propose nothing.
    #[error("the first command of this leader's term cannot be made: {0}")]
    AfterElection(String),
    /// The cluster uses a newer [`COMMAND_VERSION`](crate::StateMachine::COMMAND_VERSION) than this build has.
    #[error(
        "the cluster uses commands of version {needed}, and this build understands only version {understood}; run a \
         newer build"
    )]
    OldBuild {
        /// The version of the cluster.
        needed: u32,
        /// The version of this build.
        understood: u32,
    },
}

impl MachineFailure {
    /// The position of the command that has failed, if a command has.
    pub fn entry(&self) -> Option<EntryContext> {
        match self {
            Self::Panicked { entry, .. }
            | Self::Failed { entry, .. }
            | Self::Unreadable { entry, .. } => Some(*entry),
            Self::AfterElection(_) | Self::OldBuild { .. } => None,
        }
    }

    /// Fails if a build that understands this version of commands is too old for a cluster that needs that one.
    pub(crate) fn check_version(needed: u32, understood: u32) -> Result<(), Self> {
        if needed > understood {
            return Err(Self::OldBuild { needed, understood });
        }
        Ok(())
    }
}

impl From<MachineFailure> for io::Error {
    fn from(failure: MachineFailure) -> Self {
        // Not `InvalidData`, which stands for damaged files.
        Self::other(failure)
    }
}

fn place(entry: &EntryContext) -> String {
    format!("index {}, ordinal {}", entry.index, entry.ordinal)
}

/// Calls code of the library's user. Returns the message if it panics, because the panic would otherwise end a task of
/// openraft, which keeps no reason.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(panic.downcast_ref::<&str>().copied());
        message.unwrap_or("a value that is not text").to_owned()
    })
}
