//! The errors of this crate. Each variant tells the caller what it may conclude, such as whether a proposal was
//! applied. [`RetryAdvice`](crate::RetryAdvice) says whether to retry.

use std::fmt::Display;
use std::io;

pub(crate) fn corrupt_data(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Puts `what`, such as the name of a file, before the message of an error. A [`DataFault`] keeps its type.
pub(crate) fn with_context(what: impl Display, error: io::Error) -> io::Error {
    match DataFault::of(&error) {
        Some(DataFault::Damaged(why)) => DataFault::Damaged(format!("{what}: {why}")).into_error(),
        Some(DataFault::Diverged(why)) => {
            DataFault::Diverged(format!("{what}: {why}")).into_error()
        }
        None => io::Error::new(error.kind(), format!("{what}: {error}")),
    }
}

/// Continues a sentence about a node that was asked for its version of commands.
pub(crate) fn version_answer(understood: Option<u32>) -> String {
    match understood {
        Some(version) => format!("supports only version {version}"),
        None => "has not reported which version it supports: it is unreachable".to_owned(),
    }
}

/// Why a node must not use its data directory. [`StartError::data_fault`](crate::StartError::data_fault) returns it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DataFault {
    /// A part of the data is missing or damaged. The text says which.
    #[error(
        "{0}. This node must not vote with it, so it will not start. If its peers can serve, rebuild the node from \
         them: keep the directory for analysis, remove the node from the cluster, and start it with `Start::Join` and \
         an empty data directory; it comes back as a new node"
    )]
    Damaged(String),
    /// The data contradicts the cluster's. The text says how, and what to do.
    #[error("{0}")]
    Diverged(String),
}

impl DataFault {
    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    pub(crate) fn into_error(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }
}

/// Why a proposal has no response from the state machine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// Not applied, and never will be: no leader accepted it before the deadline.
    #[error("no leader accepted the proposal before the deadline; it was not applied")]
    NotProposed,
    /// Not applied: its encoding exceeds [`MAX_COMMAND_BYTES`](crate::MAX_COMMAND_BYTES).
    #[error("the command takes {bytes} bytes, more than the limit of {limit}; it was not applied")]
    TooLarge {
        /// Encoded length.
        bytes: usize,
        /// The largest length that is allowed, in bytes.
        limit: usize,
    },
    /// Not applied: too many proposals are in flight for this priority, on this node or on the leader. Try again later.
    /// [`Config`](crate::Config) has the limits.
    #[error("too many proposals are in flight; it was not applied, try again later")]
    Overloaded,
    /// Not applied: the leader's disk is nearly full, and so are those of the other voters; see
    /// [`Config::free_space_floor_bytes`](crate::Config::free_space_floor_bytes).
    #[error("the disk is nearly full; it was not applied. Free space on the nodes")]
    DiskFull,
    /// Not applied: it cannot be encoded.
    #[error("the command cannot be encoded ({0}); it was not applied")]
    Encoding(String),
    /// Not applied: its encoding cannot be decoded again, so it would stop every node. The text names the cause.
    #[error("the command cannot be decoded again: {0}. It was not applied")]
    Unreadable(String),
    /// Not applied: the cluster has not used this [version](crate::StateMachine::version_of) of commands yet, and a
    /// member has not confirmed that it understands it. Upgrade, start or remove that member.
    #[error(
        "the command has version {version}, and member {member} {}; it was not applied",
        version_answer(*understood)
    )]
    NotUnderstood {
        /// The version of the command.
        version: u32,
        /// The name of one such member.
        member: String,
        /// The member's version. `None` if it has not answered.
        understood: Option<u32>,
    },
    /// The outcome is unknown. A leader may have accepted the proposal, so it may be applied now, later or never.
    #[error("the outcome is unknown: the proposal may have been applied, or may yet be")]
    Unknown,
}

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The current end of the log could not be confirmed before the deadline. Nothing was written.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The node has stopped; nothing was written.
    #[error("this node has stopped: {0}")]
    Stopped(String),
    /// The state could not be written. The partial output is not a backup.
    #[error("the backup could not be written: {0}")]
    Io(#[from] io::Error),
}

/// Why a linearizable read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader confirmed its leadership before the deadline.
    #[error("no leader confirmed its leadership before the deadline")]
    NoLeader,
    /// This node did not apply the necessary entries before the deadline.
    #[error("this node did not catch up with the cluster before the deadline")]
    Behind,
}

/// Why [`Node::wait_for_state`](crate::Node::wait_for_state) has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// This node's state did not meet the condition before the deadline. The cluster's may, if this node is behind.
    #[error("this node's state did not meet the condition before the deadline")]
    TimedOut,
    /// This node applies no more commands. [`RaftNode::failure`](crate::RaftNode::failure) says why.
    #[error("this node has stopped")]
    Stopped,
}

/// Why the states of the members were not compared.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompareError {
    /// [`StateMachine::freeze_for_comparison`](crate::StateMachine::freeze_for_comparison) returned `None`.
    #[error("the state machine does not offer its state for comparisons")]
    Unsupported,
    /// No leader committed the entry at which the members hash their states.
    #[error("no leader committed an entry before the deadline")]
    NoLeader,
}
