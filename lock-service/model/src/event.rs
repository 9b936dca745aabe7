//! Events: what an entry changed. They contain all that a node needs to answer a waiting client, also
//! if another node proposed the entry.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{LeaseId, LockName, Mode, Owner, Position, RequestId, Timestamp, Token};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its position, which no other event or response has.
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
        /// Its place in the queue, which is the position of its answer.
        queued_position: Position,
        deadline: Timestamp,
    },
    Granted {
        lock: LockName,
        lease: LeaseId,
        owner: Owner,
        request: RequestId,
        mode: Mode,
        token: Token,
        /// Its place in the queue; the position of its answer if it never had to wait.
        queued_position: Position,
        ttl_ms: u64,
        remaining_ms: u64,
    },
    /// A request left the queue without a grant.
    WaitEnded {
        lock: LockName,
        lease: LeaseId,
        request: RequestId,
        /// Its place in the queue.
        queued_position: Position,
        reason: WaitEnd,
    },
    Released {
        lock: LockName,
        lease: LeaseId,
        token: Token,
        by: ReleasedBy,
    },
    /// A lock was lost because the holder's lease expired.
    Expired {
        lock: LockName,
        lease: LeaseId,
        token: Token,
    },
    /// A lock was lost because an administrator ended the holder's lease.
    Forced {
        lock: LockName,
        lease: LeaseId,
        token: Token,
        how: LeaseEnd,
        /// Until when nobody can acquire the lock, in cluster time; not later than now if it is free at
        /// once.
        held_back_until: Timestamp,
    },
    /// A holder changed what it publishes.
    Updated {
        lock: LockName,
        lease: LeaseId,
        token: Token,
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
    LeaseEnded { how: LeaseEnd },
}

/// The command by which a holder released its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReleasedBy {
    /// A release of the fencing token.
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
    /// An acquire had created it, and it neither held nor waited any more.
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
