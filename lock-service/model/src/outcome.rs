//! What `apply` returns: the response to the command, and the events of the entry.

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Event, LeaseId, LockName, Mode, ModelVersion, Position, Refusal, RequestId,
    Timestamp, Token,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryOutcome {
    /// The position of the response, or of the first renewal. Events with a smaller position happened
    /// before the command ran.
    pub position: Position,
    pub response: Response,
    pub events: Vec<Event>,
    /// Whether something is still overdue because the entry reached its cap. The leader then proposes
    /// a `Tick` at once.
    pub more_due: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Bootstrapped {
        /// Its id. When `repeated`, it may differ from the one proposed.
        cluster_id: ClusterId,
        repeated: bool,
    },
    Ticked,
    LeaseOpened {
        ttl_ms: u64,
        remaining_ms: u64,
        /// Whether it existed before. Then it was not renewed.
        repeated: bool,
    },
    /// To `Acquire`: the lease holds the locks.
    Granted(Granted),
    /// To `Acquire`: the request waits.
    Queued(Queued),
    /// To `Renew`: one answer for each lease named, in the order named.
    Renewed(Vec<Renewal>),
    /// To `Release`: the lease no longer holds anything under these fencing tokens.
    Released(Vec<Released>),
    /// To `Cancel`: the request neither holds nor waits, and never will again.
    Cancelled(Cancelled),
    Revoked {
        was_live: bool,
        released: Vec<Grant>,
    },
    /// To any command: it had no effect.
    Refused(Refusal),
    Updated {
        lock: LockName,
    },
    /// To `ForceRelease` and `RevokeById`: the lease has ended.
    Ended {
        was_live: bool,
        released: Vec<Grant>,
        /// How long it takes until all these locks can be taken, in milliseconds of the cluster
        /// clock.
        held_back_ms: u64,
    },
    SettingsChanged,
    /// To `RaiseModelVersion`: the rules have this version from the next entry on.
    ModelVersionRaised {
        model_version: ModelVersion,
        repeated: bool,
    },
    Restored {
        cluster_id: ClusterId,
        /// The token counter. Every later fencing token is larger.
        token_counter: Token,
        hold_ms: u64,
        repeated: bool,
    },
    DelayEnded {
        /// How long it would have lasted, in milliseconds of the cluster clock; 0 if there was none.
        remaining_ms: u64,
    },
    QuotaChanged,
    /// To `CompareAndChange`: all locks were as expected, and have been changed.
    LocksChanged,
    /// To `ChangeTokens`: the access tokens are as the command wants them.
    TokensChanged {
        repeated: bool,
    },
    RestoreHoldEnded {
        /// How much longer nothing would have been granted, in milliseconds of the cluster clock; 0
        /// if locks were granted already.
        remaining_ms: u64,
    },
    AttemptsNoted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub lock: LockName,
    pub token: Token,
    pub mode: Mode,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    pub grants: Vec<Grant>,
    pub ttl_ms: u64,
    pub remaining_ms: u64,
    /// Where the request entered the queue; the position of the response if it did not wait.
    pub queued_position: Position,
    /// Whether the request had been granted before. Then the lease was not renewed: a client must
    /// renew it before it relies on the lock.
    pub repeated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    /// How many requests are ahead of it; for several locks, the largest number.
    pub ahead: u64,
    pub queued_position: Position,
    pub deadline: Timestamp,
    pub remaining_ms: u64,
    /// Whether it waited before. Then its place and its deadline have not changed.
    pub repeated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    pub lease: LeaseId,
    pub position: Position,
    pub result: Result<Renewed, Refusal>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    pub ttl_ms: u64,
    /// The time until it expires, in milliseconds of the cluster clock. It can exceed the TTL while a
    /// lease that an acquire created still waits.
    pub remaining_ms: u64,
    /// What it holds, locks by name.
    pub holds: Vec<Grant>,
    /// What it waits for, in the order of queueing.
    pub waits: Vec<RequestId>,
}

/// One fencing token of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
    pub token: Token,
    /// Whether the lease held something under it until now.
    pub was_held: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cancelled {
    /// The request waited. It has left its queues.
    Waiting,
    /// The request had been granted. Its locks are released.
    Granted { released: Vec<Grant> },
    /// The request was over already: refused, timed out, cancelled, or released.
    Decided,
    /// The request has not arrived. If it does, it will be refused.
    Unknown,
}
