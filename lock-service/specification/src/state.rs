//! The state, which is the same on all nodes.

use std::collections::BTreeMap;

use lock_model::*;

use crate::Attempts;

/// The state that all nodes of a cluster have.
#[derive(Debug, Default)]
pub struct Specification {
    /// `None` before the bootstrap.
    pub cluster_id: Option<ClusterId>,
    /// 0 before the bootstrap.
    pub model_version: u32,
    pub settings: Settings,
    pub quota: Quota,
    pub clock: Timestamp,
    pub last_token: Token,
    pub restore_hold_until: Option<Timestamp>,
    /// Leases, also overdue ones that have not been ended yet.
    pub leases: BTreeMap<LeaseId, Lease>,
    pub tombstones: BTreeMap<LeaseId, Tombstone>,
    /// All waiting requests, by the positions at which they were queued.
    pub waits: BTreeMap<Position, Wait>,
    pub delays: BTreeMap<LockName, Delay>,
    pub access_tokens: BTreeMap<Principal, AccessToken>,
    pub events: Vec<Event>,
    /// The events of the current entry.
    pub(crate) new_events: Vec<Event>,
    pub(crate) next_position: Position,
    /// Whose quota counts what the current command creates.
    pub(crate) principal: Option<Principal>,
}

#[derive(Debug, Default)]
pub struct Lease {
    pub ttl_ms: u64,
    pub owner: Owner,
    pub metadata: Metadata,
    pub principal: Option<Principal>,
    /// From this moment on, the lease is dead for every command.
    pub deadline: Timestamp,
    pub origin: Origin,
    pub holds: BTreeMap<LockName, Hold>,
    /// Its last decided requests, the oldest first.
    pub decided: Vec<Decided>,
    /// Its last grant, with all fencing tokens.
    pub last_grant: Option<Decided>,
    /// The attempts of this grant. None are known once the client has renewed the lease.
    pub attempts: Attempts,
}

#[derive(Debug)]
pub struct Hold {
    pub mode: Mode,
    pub token: Token,
    /// The request that was granted it, with the value that the holder shows now.
    pub acquire: Acquire,
    /// Where the request was queued, or answered if it did not wait.
    pub(crate) place: Position,
}

/// Until when nobody gets a lock.
#[derive(Debug)]
pub struct Delay {
    pub until: Timestamp,
    pub reason: DelayReason,
    /// The number of permits of the lock, if it has any.
    pub limit: Option<u32>,
    pub principal: Option<Principal>,
}

/// What a lease holds, as responses say it.
pub(crate) fn grants(holds: &BTreeMap<LockName, Hold>) -> Vec<Grant> {
    let grant = |(lock, hold): (&LockName, &Hold)| Grant {
        lock: lock.clone(),
        token: hold.token,
        mode: hold.mode,
    };
    holds.iter().map(grant).collect()
}

#[derive(Debug)]
pub struct Wait {
    /// Its place in all its queues: the position at which it was queued.
    pub place: Position,
    /// The request, with its locks by name.
    pub acquire: Acquire,
    pub deadline: Timestamp,
    pub(crate) minimum_hold_ms: u64,
    pub(crate) attempts: Attempts,
}

/// A request that is over.
#[derive(Clone, Debug)]
pub struct Decided {
    pub(crate) request: RequestId,
    /// `None` if it was cancelled before it came.
    pub(crate) body: Option<BodyHash>,
    /// The fencing tokens that it was granted and no longer has.
    pub(crate) tokens: Vec<Token>,
    /// What a repeat is told.
    pub(crate) refusal: Refusal,
}

/// What is remembered of an ended lease.
#[derive(Debug)]
pub struct Tombstone {
    pub deadline: Timestamp,
    pub principal: Option<Principal>,
    pub(crate) how: LeaseEnd,
    /// Its last grant, and its last request that was refused.
    pub(crate) decided: Vec<Decided>,
}
