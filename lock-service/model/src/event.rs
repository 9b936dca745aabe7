//! Events: what an entry changed. From the events alone, a node can answer a waiting client, even if another node
//! proposed the entry.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{
    FencingToken, LeaseId, LockName, Mode, Owner, Position, RequestId, RunOver, Timestamp,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// No other event or response has the same position.
    pub position: Position,
    pub kind: EventKind,
}

/// What happened to a lock. The encoding is a disk format: variants are append-only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    Queued {
        lock: LockName,
        lease: LeaseId,
        owner: Owner,
        request: RequestId,
        mode: Mode,
        /// The place of the request in the queue, which is the position of its response.
        queued_position: Position,
        deadline: Timestamp,
    },
    Granted {
        lock: LockName,
        lease: LeaseId,
        owner: Owner,
        request: RequestId,
        mode: Mode,
        token: FencingToken,
        /// The place of the request in the queue. If the request did not wait, the position of its response.
        queued_position: Position,
        ttl_ms: u64,
        remaining_ms: u64,
    },
    /// A request left the queue without a grant of this lock.
    WaitEnded {
        lock: LockName,
        lease: LeaseId,
        request: RequestId,
        queued_position: Position,
        reason: WaitEnd,
    },
    Released {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
        by: ReleasedBy,
    },
    /// A lock was lost because the holder's lease expired.
    Expired {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
    },
    /// A lock was lost because an administrator ended the holder's lease.
    Forced {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
        how: LeaseEnd,
        /// Until when the lock is blocked, in cluster time. If the lock is free at once, this is not in the future.
        held_back_until: Timestamp,
    },
    /// A holder changed the value that it publishes with the lock.
    Updated {
        lock: LockName,
        lease: LeaseId,
        token: FencingToken,
    },
}

impl EventKind {
    pub fn lock(&self) -> &LockName {
        match self {
            Self::Queued { lock, .. }
            | Self::Granted { lock, .. }
            | Self::WaitEnded { lock, .. }
            | Self::Released { lock, .. }
            | Self::Expired { lock, .. }
            | Self::Forced { lock, .. }
            | Self::Updated { lock, .. } => lock,
        }
    }

    pub fn lease(&self) -> LeaseId {
        match self {
            Self::Queued { lease, .. }
            | Self::Granted { lease, .. }
            | Self::WaitEnded { lease, .. }
            | Self::Released { lease, .. }
            | Self::Expired { lease, .. }
            | Self::Forced { lease, .. }
            | Self::Updated { lease, .. } => *lease,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WaitEnd {
    TimedOut,
    Cancelled,
    LeaseEnded {
        how: LeaseEnd,
    },
    /// A request for one of several locks has got another of them. This event follows that grant.
    GotOtherLock,
    /// An attempt of the request's run has ended, and the request must not make another.
    RunOver(RunOver),
}

/// The command by which a holder released its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReleasedBy {
    Release,
    /// A cancel of the request, after the grant.
    Cancel,
    /// A revocation of the lease by its owner.
    Revoke,
}

#[derive(Debug, Clone, Copy, Display, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaseEnd {
    #[display("it expired")]
    Expired,
    #[display("it was revoked")]
    Revoked,
    /// An acquire had created the lease, and the lease no longer held a lock or waited for one.
    #[display("it was created by an acquire, and no longer holds or waits for a lock")]
    Unused,
    #[display("its request was cancelled before it arrived")]
    CancelledBefore,
    #[display("an administrator released a lock that it held")]
    Forced,
    #[display("an administrator revoked it")]
    RevokedById,
    #[display("the cluster was restored from a backup")]
    Restored,
}
