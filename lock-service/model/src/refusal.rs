//! Refusals: why a command had no effect. A refusal is an ordinary response, the same on every node, and not an error
//! of the node. A refusal changes nothing, except that some are *remembered*: a repeat gets the same refusal.
//! A request whose run is done can also set its job's due date.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{
    FencingToken, LeaseEnd, LeaseId, LockName, Owner, Position, RequestId, RunOver, SettingsError,
    TokenRefusal,
};

/// A part of a command whose size is bounded by a setting.
#[derive(Debug, Clone, Copy, Display, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Field {
    #[display("lock name")]
    LockName,
    #[display("owner")]
    Owner,
    #[display("metadata")]
    Metadata,
    #[display("value")]
    Value,
}

/// Something whose number is limited: by a setting, by a quota, or for fencing tokens by 2^53.
#[derive(Debug, Clone, Copy, Display, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Limit {
    #[display("live leases (leases_max)")]
    Leases,
    #[display("leases and recently finished requests (tombstones_max)")]
    Tombstones,
    #[display("locks (locks_max)")]
    Locks,
    #[display("requests waiting for one lock (queue_max)")]
    Queue,
    #[display("locks per lease (locks_per_lease_max)")]
    LocksPerLease,
    #[display("fencing tokens")]
    Tokens,
    #[display("live leases for one access token (quota leases_max)")]
    LeasesOfPrincipal,
    #[display("leases and recently finished requests for one access token (quota tombstones_max)")]
    TombstonesOfPrincipal,
    #[display("queue entries for one access token (quota queue_places_max)")]
    QueuePlacesOfPrincipal,
    #[display("locks for one access token (quota locks_max)")]
    LocksOfPrincipal,
    #[display("waiting requests for a list of this length")]
    QueueForOneOf,
    #[display("lock histories (locks_max)")]
    Histories,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockHeldReason {
    /// A lease holds the lock.
    Held { lease: LeaseId, owner: Owner },
    /// The lock is free, but other requests are waiting for it.
    Queued,
    /// The lock is free, but the lease of its last holder expired, and the holder had asked for a lock delay.
    Delayed { remaining_ms: u64 },
    /// The lock is free, but an administrator ended the lease of its last holder. The holder may not know this yet.
    HeldBack { remaining_ms: u64 },
    /// The lock is free, but the minimum hold of its last holder is not over.
    MinimumHold { remaining_ms: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the cluster has not been bootstrapped yet")]
    NotBootstrapped,
    /// The index of the entry is 0, or smaller than the last index. This is a bug of the caller: the node must stop.
    #[error("entry {index} was applied after entry {last}")]
    EntryOutOfOrder { index: u64, last: u64 },
    #[error("{0}")]
    InvalidSettings(SettingsError),
    #[error(
        "the fencing token floor {given} is larger than the largest fencing token, {}",
        FencingToken::MAX
    )]
    TokenFloorTooHigh { given: FencingToken },
    #[error("the {field} has {bytes} bytes; at most {max_bytes} are allowed")]
    TooLong {
        field: Field,
        bytes: u64,
        max_bytes: u64,
    },
    #[error("the request names {given} locks; it must name 1 to {max}")]
    LockCount {
        given: u64,
        /// The setting `locks_per_lease_max`.
        max: u64,
    },
    #[error("the release names {given} fencing tokens; it must name 1 to {max}")]
    TokenCount {
        given: u64,
        /// The setting `locks_per_lease_max`.
        max: u64,
    },
    #[error("the TTL is {given_ms} ms; it must be {min_ms} to {max_ms} ms")]
    TtlOutOfBounds {
        given_ms: u64,
        min_ms: u64,
        max_ms: u64,
    },
    #[error("the lease has a TTL of {fixed_ms} ms, which cannot be changed to {given_ms} ms")]
    TtlDiffers { given_ms: u64, fixed_ms: u64 },
    #[error(
        "the lease already exists with another TTL, owner or metadata; use a new secret for a new lease"
    )]
    LeaseExists,
    #[error("the request id was already used for a different request; use a new id")]
    RequestMismatch,
    /// A limit is reached. Nothing is remembered: the same request can succeed later.
    #[error("the limit of {max} {limit} is reached")]
    LimitReached { limit: Limit, max: u64 },
    /// A lock is not free, and the request does not wait. Remembered: a repeat gets the same answer.
    #[error("the lock {lock} is not free")]
    LockHeld {
        lock: LockName,
        reason: LockHeldReason,
        queue_length: u64,
    },
    /// The lease already holds the lock through another request. Remembered.
    #[error("this lease already holds the lock {lock}, with fencing token {token}")]
    AlreadyHeld { lock: LockName, token: FencingToken },
    /// The lease already waits for the lock with another request. Remembered.
    #[error("this lease already waits for the lock {lock}, with request {request}")]
    AlreadyWaiting {
        lock: LockName,
        request: RequestId,
        queued_position: Position,
    },
    /// The request was granted earlier, and the grant has ended. Remembered.
    #[error(
        "the request was granted with fencing token {token}, and the lock has been released or lost since"
    )]
    GrantEnded { token: FencingToken },
    /// The request waited until its deadline. Remembered.
    #[error("the request timed out in the queue")]
    WaitTimedOut,
    /// The request was cancelled, perhaps before it arrived. Remembered.
    #[error("the request was cancelled")]
    Cancelled,
    #[error("the lease is no longer live: {how}")]
    LeaseEnded { how: LeaseEnd },
    #[error("the lease does not exist, or expired or was revoked long ago")]
    LeaseNotFound,
    #[error("the lease holds no lock with fencing token {token}; nothing was changed")]
    TokenStale {
        /// The first such fencing token of the command.
        token: FencingToken,
    },
    #[error("the request names the lock {lock} more than once")]
    LockNamedTwice { lock: LockName },
    #[error("the request asks for {permits} permits; it must ask for 1 to {limit}")]
    PermitsOutOfBounds {
        lock: LockName,
        permits: u32,
        limit: u32,
    },
    #[error("the lock delay is {given_ms} ms; at most {max_ms} ms are allowed")]
    LockDelayTooLong { given_ms: u64, max_ms: u64 },
    /// The lock and the request have different limits of permits, or only one of the two has permits. Remembered.
    #[error("the lock {lock} is in use {}; the request asks for it {}", in_words(.existing), in_words(.wanted))]
    ModeMismatch {
        lock: LockName,
        existing: Option<u32>,
        wanted: Option<u32>,
    },
    /// The cluster was restored from a backup, and locks that were granted after the backup may still
    /// be held. Nothing is remembered: the same request can succeed later.
    #[error(
        "the cluster was restored from a backup and grants no lock for another {remaining_ms} ms"
    )]
    #[serde(rename = "HeldBack")]
    RestoreHold { remaining_ms: u64 },
    #[error("the model version is {current} and cannot be lowered to {given}")]
    ModelVersionGoesBack { current: u32, given: u32 },
    #[error(
        "this needs model version {needed}: upgrade all nodes, then run `palisade members finish-upgrade`"
    )]
    NeedsModelVersion { needed: u32 },
    #[error("the minimum hold is {given_ms} ms; at most {max_ms} ms are allowed")]
    MinimumHoldTooLong { given_ms: u64, max_ms: u64 },
    #[error("the lock {lock} must be exclusive to have a minimum hold")]
    MinimumHoldNotExclusive { lock: LockName },
    #[error("the lock {lock} has changed since it was read; nothing was changed")]
    LockDiffers { lock: LockName },
    #[error("the lock {lock} is held by a lease with a secret, which is needed to change it")]
    SecretNeeded { lock: LockName },
    #[error(transparent)]
    Tokens(TokenRefusal),
    /// See [`Conditions::unchanged_since`](crate::Conditions::unchanged_since). The node can read again.
    #[error("the command is too old, or what it would change has changed since its node read it")]
    Outdated,
    #[error("a job needs exactly one lock, which is exclusive")]
    JobNeedsOneLock,
    /// The run has succeeded, or the request allows no further attempt. Remembered.
    #[error("{0}")]
    RunOver(RunOver),
    #[error("the lock's history has no hold of this lease with fencing token {token}")]
    HoldNotRecorded { token: FencingToken },
    #[error("a different result is already recorded for this hold")]
    ResultDiffers,
    #[error("a job holds the lock {lock}, or waits for it")]
    HistoryInUse { lock: LockName },
    /// See [`Conditions::must_be_repeat`](crate::Conditions::must_be_repeat). The client can get a new token.
    #[error("the access token has expired, and the request is new")]
    NotRepeated,
    /// No delay is long enough for the holder of such a lease to stop.
    #[error("the lease never expires, so its holder would never learn that it has lost the lock")]
    LeaseNeverExpires,
}

fn in_words(limit: &Option<u32>) -> String {
    match limit {
        Some(limit) => format!("with {limit} permits"),
        None => "without permits".to_owned(),
    }
}
