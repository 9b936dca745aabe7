//! The ways in which a state machine stops its node.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;

use super::EntryContext;
use crate::runtime::panic_message;

/// Why this node's state machine cannot continue. The node has stopped. Its data is intact, and a corrected build can
/// start with it.
///
/// If a command has failed, each start applies it again. Start all nodes with a build in which it succeeds: correct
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
    /// The log has a command with more bytes than this build decodes, because another build has more fields in it.
    #[error(
        "the command at {} has {bytes} more bytes than this build reads, so applying it would make the nodes \
         diverge. If a newer build has added a field, run that build, and in future add a variant instead. If this \
         build has removed an unused last field, implement `ignores_trailing_bytes`",
        place(entry)
    )]
    #[non_exhaustive]
    TrailingBytes {
        /// The command's position in the log.
        entry: EntryContext,
        /// How many bytes are left over.
        bytes: usize,
    },
    /// [`after_election`](crate::StateMachine::after_election) panicked, or its command cannot be read back. As the
    /// leader, this node could propose nothing.
    #[error("the first command of this leader's term cannot be made: {0}")]
    AfterElection(String),
    /// The cluster uses a newer [`COMMAND_VERSION`](crate::StateMachine::COMMAND_VERSION) than this build has.
    #[error(
        "the cluster uses commands of version {needed}, and this build supports only version {understood}; run a \
         newer build"
    )]
    OldBuild {
        /// The version of the cluster.
        needed: u32,
        /// The version of this build.
        understood: u32,
    },
    /// [`restore`](crate::StateMachine::restore) failed or panicked, with a snapshot whose checksum is right.
    #[error(
        "the state machine's `restore` cannot read an intact snapshot: {0}. Keep the data, and start with a build \
         whose `restore` reads what `freeze` has written"
    )]
    Restore(String),
    /// [`freeze`](crate::StateMachine::freeze) or its writer failed or panicked, although the file could be written.
    #[error(
        "the state machine's `freeze` cannot write a snapshot: {0}. Keep the data, and start with a corrected build"
    )]
    Freeze(String),
    /// This node's state differs from that of nodes which run another build with the same
    /// [`COMMAND_VERSION`](crate::StateMachine::COMMAND_VERSION). The text says how.
    #[error(
        "two builds of the state machine disagree, although they have the same `COMMAND_VERSION`: {0}. Keep the data. \
         If the new build changes the type or the encoding of the state, increase its `COMMAND_VERSION`. If it \
         changes what an old command does, go back to the old build, and add a new command instead"
    )]
    BuildsDisagree(String),
    /// A [`DiskStateMachine`](crate::disk::DiskStateMachine) has failed outside of a command. Unlike with the other
    /// variants, the cause may be this node's disk or files.
    #[error("the state machine failed in `{method}`: {message}")]
    #[non_exhaustive]
    Disk {
        /// The name of the method, or `open`.
        method: &'static str,
        /// The text of the error or panic, or the rule that the machine has broken.
        message: String,
    },
}

impl MachineFailure {
    /// The position of the command that has failed, if a command has.
    pub fn entry(&self) -> Option<EntryContext> {
        match self {
            Self::Panicked { entry, .. }
            | Self::Failed { entry, .. }
            | Self::Unreadable { entry, .. }
            | Self::TrailingBytes { entry, .. } => Some(*entry),
            Self::AfterElection(_)
            | Self::OldBuild { .. }
            | Self::Restore(_)
            | Self::Freeze(_)
            | Self::BuildsDisagree(_)
            | Self::Disk { .. } => None,
        }
    }

    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Notes the reason of an error in `failure`, if the machine is to blame.
    pub(crate) fn note(failure: &OnceLock<Self>, error: &io::Error) {
        if let Some(of_machine) = Self::of(error) {
            failure.get_or_init(|| of_machine.clone());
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
    catch_unwind(AssertUnwindSafe(work)).map_err(panic_message)
}
