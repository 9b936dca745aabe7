//! Why a call on locks is illegal in a state.

use std::fmt;

use derive_more::Display;
use itertools::Itertools;

use crate::lock_operation::Holder;
use crate::{OperationId, Value};

#[derive(Clone, Debug, Display, PartialEq, Eq, Hash)]
pub(super) enum LockHolder {
    /// The model does not distinguish holders.
    #[display("somebody")]
    Anybody,
    Named(Holder),
    /// The implicit lease of an acquire that named no lease.
    #[display("the lease of operation {}", _0.0)]
    LeaseOf(OperationId),
}

/// Shows the name of a lock. A history that names no locks has one lock, whose name is nil.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockName<'s>(pub(super) &'s Value);

impl fmt::Display for LockName<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Nil => out.write_str("the lock"),
            name => write!(out, "lock {name}"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal<'s> {
    #[error("{lock}: {obstacle}")]
    Taken {
        lock: LockName<'s>,
        obstacle: String,
    },
    #[error("{lock}: {wrong}")]
    GrantedToken {
        lock: LockName<'s>,
        wrong: WrongToken<'s>,
    },
    #[error("{holder} does not hold {lock}")]
    NotHeld {
        holder: &'s LockHolder,
        lock: LockName<'s>,
    },
    #[error("{holder} holds {lock} with token {granted}, not this")]
    OtherToken {
        holder: &'s LockHolder,
        lock: LockName<'s>,
        granted: u64,
    },
    #[error("{holder} holds {lock} with a token from {lowest} on, not {presented}")]
    OldToken {
        holder: &'s LockHolder,
        lock: LockName<'s>,
        lowest: u64,
        presented: u64,
    },
    #[error("{holder} has {had} permits, not {back}")]
    TooManyPermits {
        holder: &'s LockHolder,
        had: u64,
        back: u64,
    },
    #[error("all requested locks are free")]
    AllFree,
    #[error("{0} holds nothing of it")]
    HoldsNothing(&'s LockHolder),
    #[error("{0} does hold them")]
    HoldsAll(&'s LockHolder),
    #[error("{0} has expired or was revoked")]
    Ended(&'s LockHolder),
    #[error("{0} is still valid, and holds a lock")]
    Lives(&'s LockHolder),
    #[error("{0} does not exist yet")]
    NotBegun(&'s LockHolder),
    #[error("{0} was renewed since")]
    Renewed(&'s LockHolder),
}

/// Why a grant cannot have its fencing token. The message must name the sharers: the log witness compares messages to
/// see whether an expiry helps.
#[derive(Debug, thiserror::Error)]
pub(super) enum WrongToken<'s> {
    #[error("token {token} is not above {last}, which the last one reached")]
    NotAbove { token: u64, last: u64 },
    #[error("token {token} is not {shared}, which the other sharers have: {}", .sharers.iter().format(", "))]
    NotShared {
        token: u64,
        shared: u64,
        sharers: Vec<&'s LockHolder>,
    },
    #[error(
        "token {token} is below {last}, which the last one reached, and this is shared by {}",
        .sharers.iter().format(", ")
    )]
    Below {
        token: u64,
        last: u64,
        sharers: Vec<&'s LockHolder>,
    },
}
