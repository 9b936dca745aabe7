//! Tells callers whether to retry a call that has failed. The matches have no wildcard, so that each new error needs a
//! decision.

use std::error::Error;

use crate::error::{BackupError, CompareError, ProposeError, ReadError, WaitError};
use crate::failure::StartError;
use crate::membership::MembershipError;
use crate::sessions::SessionError;

/// Whether to retry a failed call. It describes only this attempt: if an earlier one had an unknown outcome, that
/// outcome stays unknown until a retry succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Retry {
    /// This attempt had no effect, and never will. A retry can succeed later, or on another node. Pause before it.
    Safe,
    /// The outcome is unknown: this attempt may have taken effect, or may do so later. Retry only if a second effect
    /// does no harm, as with the same [`CommandId`](crate::CommandId) in a session, or the same
    /// [`MembershipChange`](crate::MembershipChange).
    IfIdempotent,
    /// This attempt had no effect, and a retry would fail too. The error's message says what must change.
    Never,
}

/// An error that says whether to retry the call.
///
/// ```
/// use raft_core::{RetryAdvice, ProposeError, Retry};
///
/// assert_eq!(ProposeError::Overloaded.retry(), Retry::Safe);
/// assert_eq!(ProposeError::Unknown.retry(), Retry::IfIdempotent);
/// ```
pub trait RetryAdvice: Error {
    /// Whether to retry the call with the same arguments and a new deadline.
    fn retry(&self) -> Retry;
}

impl RetryAdvice for ProposeError {
    fn retry(&self) -> Retry {
        match self {
            Self::NotProposed | Self::Overloaded | Self::DiskFull | Self::NotUnderstood { .. } => {
                Retry::Safe
            }
            Self::Unknown => Retry::IfIdempotent,
            Self::TooLarge { .. } | Self::Encoding(_) | Self::Unreadable(_) => Retry::Never,
        }
    }
}

impl RetryAdvice for SessionError {
    fn retry(&self) -> Retry {
        match self {
            Self::Propose(error) => error.retry(),
            Self::Expired | Self::Superseded { .. } | Self::ResponseLost(_) | Self::Skipped => {
                Retry::Never
            }
        }
    }
}

impl RetryAdvice for ReadError {
    fn retry(&self) -> Retry {
        match self {
            Self::NoLeader | Self::Behind => Retry::Safe,
        }
    }
}

impl RetryAdvice for WaitError {
    fn retry(&self) -> Retry {
        match self {
            Self::TimedOut | Self::Stopped => Retry::Safe,
        }
    }
}

impl RetryAdvice for BackupError {
    fn retry(&self) -> Retry {
        match self {
            Self::Read(error) => error.retry(),
            Self::Stopped(_) => Retry::Safe,
            Self::Io(_) => Retry::Never,
        }
    }
}

impl RetryAdvice for CompareError {
    fn retry(&self) -> Retry {
        match self {
            Self::NoLeader => Retry::Safe,
            Self::Unsupported => Retry::Never,
        }
    }
}

impl RetryAdvice for MembershipError {
    fn retry(&self) -> Retry {
        match self {
            // These pass when members return, catch up, or are upgraded.
            Self::NoLeader
            | Self::InProgress
            | Self::Lagging { .. }
            | Self::Silent { .. }
            | Self::QuorumLost { .. }
            | Self::Unreachable { .. }
            | Self::NoSuccessor
            | Self::OldBuild { .. }
            | Self::NotCompared { .. } => Retry::Safe,
            Self::Unknown => Retry::IfIdempotent,
            Self::Interrupted
            | Self::Changed { .. }
            | Self::UnknownMember { .. }
            | Self::NotAVoter { .. }
            | Self::NotALearner { .. }
            | Self::LastVoter { .. }
            | Self::Duplicate { .. }
            | Self::Invalid { .. }
            | Self::Raft(_)
            | Self::StatesDiffer => Retry::Never,
        }
    }
}

impl RetryAdvice for StartError {
    fn retry(&self) -> Retry {
        match self {
            // The other process may be about to exit.
            Self::InUse(_) | Self::ClusterReplaced => Retry::Safe,
            Self::Configuration(_)
            | Self::NotAMember(_)
            | Self::Storage(_)
            | Self::Raft(_)
            | Self::EmptyDirectory
            | Self::DataMissing { .. }
            | Self::ExposedPlaintext { .. }
            | Self::OwnAddressNotListed { .. }
            | Self::OneInitialPeer
            | Self::PeerAddressDiffers
            | Self::DuplicateNode { .. }
            | Self::DuplicateMachine { .. }
            | Self::DirectoryOfAnotherMember { .. }
            | Self::SecondCluster(_)
            | Self::Removed { .. }
            | Self::Rejected(_)
            | Self::Failed(_) => Retry::Never,
        }
    }
}
