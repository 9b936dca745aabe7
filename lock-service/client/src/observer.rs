//! What the client tells the program's observers.

use std::time::Duration;

use lock_api::{FencingToken, LockName};

use crate::{Error, LossCause};

pub(crate) type Observer = Box<dyn Fn(&LockObservation<'_>) + Send + Sync>;

/// What has happened to one request for locks. See [`ClientBuilder::observer`](crate::ClientBuilder::observer).
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct LockObservation<'a> {
    /// What has happened.
    pub kind: ObservationKind,
    /// The locks of the request.
    pub locks: &'a [LockName],
    /// The fencing token of the first lock, once it is acquired.
    pub token: Option<FencingToken>,
    /// How long the program has waited (`Acquired`, `Failed`), or has held the locks (`Released`, `Lost`).
    pub duration: Duration,
    /// The reason for `Failed` and `Lost`. It is `None` if the program has dropped the waiting future.
    pub error: Option<&'a Error>,
    /// For `Lost`: see [`LockGuard::loss_cause`](crate::LockGuard::loss_cause).
    pub loss_cause: Option<LossCause>,
}

/// Each `Waiting` is followed by one `Acquired` or `Failed`, and each `Acquired` by one `Released` or `Lost`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ObservationKind {
    /// The program asks for the locks.
    Waiting,
    /// It has got them.
    Acquired,
    /// It has not got them.
    Failed,
    /// It gives them up. The cluster may not know yet.
    Released,
    /// It has lost them.
    Lost,
}

impl ObservationKind {
    /// The name in lower case, for example for the label of a metric.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Acquired => "acquired",
            Self::Failed => "failed",
            Self::Released => "released",
            Self::Lost => "lost",
        }
    }
}
