//! What `apply` returns: the response to the command, and the events of the entry.

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Event, FencingToken, LeaseId, LockName, Mode, ModelVersion, Position, Refusal,
    RequestId, Timestamp,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryOutcome {
    /// The position of the response, or of the first renewal. Events at smaller positions happened before the command.
    pub position: Position,
    pub response: Response,
    pub events: Vec<Event>,
    /// Whether overdue items are left, because the entry reached `expiry_cap`. The leader then proposes a `Tick` at
    /// once.
    pub more_due: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Bootstrapped {
        /// If `repeated` is set, this may differ from the id in the command.
        cluster_id: ClusterId,
        repeated: bool,
    },
    Ticked,
    LeaseOpened {
        ttl_ms: u64,
        remaining_ms: u64,
        /// Whether the lease already existed. If so, it was not renewed.
        repeated: bool,
    },
    /// Answers `Acquire`: the lease holds the locks.
    Granted(Granted),
    /// Answers `Acquire`: the request waits.
    Queued(Queued),
    /// Answers `Renew`: one result for each lease, in the order of the command.
    Renewed(Vec<Renewal>),
    /// Answers `Release`: the lease no longer holds a lock with these fencing tokens.
    Released(Vec<Released>),
    /// Answers `Cancel`: the request holds no lock and does not wait. This is final.
    Cancelled(Cancelled),
    Revoked {
        was_live: bool,
        released: Vec<Grant>,
    },
    /// Can answer any command: the command had no effect.
    Refused(Refusal),
    Updated {
        lock: LockName,
    },
    /// Answers `ForceRelease` and `RevokeById`: the lease has ended.
    Ended {
        was_live: bool,
        released: Vec<Grant>,
        /// The time until all these locks can be acquired, in milliseconds of the cluster clock.
        held_back_ms: u64,
    },
    SettingsChanged,
    /// Answers `RaiseModelVersion`: the rules have this version from the next entry on.
    ModelVersionRaised {
        model_version: ModelVersion,
        repeated: bool,
    },
    Restored {
        cluster_id: ClusterId,
        /// Every later fencing token is larger than this.
        token_counter: FencingToken,
        hold_ms: u64,
        repeated: bool,
    },
    DelayEnded {
        /// How much longer the delay would have lasted, in milliseconds of the cluster clock; 0 if there was no delay.
        remaining_ms: u64,
    },
    QuotaChanged,
    /// Answers `CompareAndChange`: all locks were as expected, and have been changed.
    LocksChanged,
    /// Answers `ChangeAccessToken`: the change is in effect.
    TokensChanged {
        repeated: bool,
    },
    RestoreHoldEnded {
        /// How much longer the restore hold would have lasted, in milliseconds of the cluster clock; 0 if it was over.
        remaining_ms: u64,
    },
    #[serde(rename = "AttemptsNoted")] // The JSON of `--record-applied` keeps its released names.
    DeliveriesNoted,
    TokenLeadSet,
    TokensRaised,
    /// Answers `Finish`: this command or an earlier one has recorded the result.
    Finished,
    Forgotten {
        existed: bool,
    },
    DateSet,
    Noted,
    Retired {
        existed: bool,
    },
    /// Answers `ForgetAll` with the histories that were deleted.
    ForgottenAll {
        locks: Vec<LockName>,
    },
    TimeZoneSet {
        existed: bool,
    },
    RestoreDateSet,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub lock: LockName,
    pub token: FencingToken,
    pub mode: Mode,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    pub grants: Vec<Grant>,
    pub ttl_ms: u64,
    pub remaining_ms: u64,
    /// Where the request entered the queue; the position of the response if it did not wait.
    pub queued_position: Position,
    /// Whether the request had been granted before. If so, the lease was not renewed, and the client must renew the
    /// lease before it relies on the lock.
    pub repeated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    /// How many requests are ahead of this request. With several locks, the largest number of all their queues. For
    /// one of several locks, the smallest.
    pub ahead: u64,
    pub queued_position: Position,
    pub deadline: Timestamp,
    pub remaining_ms: u64,
    /// Whether the request was already waiting. If so, its place and its deadline have not changed.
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
    /// The time until the lease expires, in milliseconds of the cluster clock. This time can exceed the TTL if an
    /// acquire created the lease and still waits.
    pub remaining_ms: u64,
    /// The locks that the lease holds, sorted by name.
    pub holds: Vec<Grant>,
    /// The waiting requests of the lease, oldest first.
    pub waits: Vec<RequestId>,
}

/// The result of a release for one fencing token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
    pub token: FencingToken,
    /// Whether the lease held a lock with this fencing token until now.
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
    /// The request has not arrived. If it arrives later, it will be refused.
    Unknown,
}
