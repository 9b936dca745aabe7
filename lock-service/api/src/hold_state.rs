//! Decides how a recorded hold has ended, for `palisade history` and the console.

use std::fmt;

use crate::{EndReason, JobResult, RecordedHold};

/// What has become of a recorded hold. Only for Palisade's own programs.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldState {
    Running,
    Succeeded,
    Failed,
    /// The holder could not start its work, and its note says why.
    NotStarted,
    /// The client has given up waiting just as it got the lock.
    Cancelled,
    /// With the cause, unless the holder's note has it.
    Unfinished(Option<&'static str>),
    /// A hold without a run needs no result.
    Released,
}

impl HoldState {
    pub fn of(hold: &RecordedHold) -> Self {
        let unfinished = |cause| Self::Unfinished(Some(cause));
        match (hold.result, &hold.end) {
            (Some(JobResult::Succeeded), _) => Self::Succeeded,
            (Some(JobResult::Failed), _) => Self::Failed,
            (None, None) => Self::Running,
            (None, Some(EndReason::Cancel)) if hold.note.is_some() => Self::NotStarted,
            (None, Some(EndReason::Cancel)) => Self::Cancelled,
            (None, Some(EndReason::LeaseExpired)) => unfinished("the lease expired"),
            (None, Some(EndReason::LeaseForced | EndReason::LeaseRevokedById)) => {
                unfinished("released by force")
            }
            (None, Some(EndReason::Restored)) => unfinished("the cluster was restored"),
            // `palisade release` revokes its lease instead, so the note of `acquire --reason` does not count here.
            (None, Some(EndReason::Release)) if hold.note.is_some() => Self::Unfinished(None),
            (None, Some(_)) if hold.run.is_some() => {
                unfinished("stopped, or released without a result")
            }
            (None, Some(_)) => Self::Released,
        }
    }

    /// The state's name for people, and the words that explain it.
    pub fn words(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Running => ("running", None),
            Self::Succeeded => ("succeeded", None),
            Self::Failed => ("failed", None),
            Self::NotStarted => ("not started", None),
            Self::Cancelled => ("cancelled", Some("before it began")),
            Self::Unfinished(cause) => ("unfinished", cause),
            Self::Released => ("released", Some("without a result")),
        }
    }
}

impl fmt::Display for HoldState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.words()) {
            (_, (name, None)) => f.write_str(name),
            (Self::Unfinished(_), (name, Some(cause))) => write!(f, "{name}: {cause}"),
            (_, (name, Some(rest))) => write!(f, "{name} {rest}"),
        }
    }
}
