//! The state, which is the same on all nodes.

use std::collections::{BTreeMap, BTreeSet};

use lock_model::{StoredAcquire as Acquire, *};

use crate::Deliveries;

#[derive(Debug, Default)]
pub struct Specification {
    /// `None` before the bootstrap.
    pub cluster_id: Option<ClusterId>,
    /// 0 before the bootstrap.
    pub model_version: u32,
    pub settings: Settings,
    pub quota: Quota,
    pub clock: Timestamp,
    pub last_token: FencingToken,
    pub token_lead: u64,
    /// `last_token` when the cluster began, was restored, or got model version 8.
    pub first_token: FencingToken,
    /// The floor and `last_token` when a clock was first behind `first_token`.
    pub(crate) late_clock: Option<(FencingToken, FencingToken)>,
    pub restore_hold_until: Option<Timestamp>,
    /// Live leases, and overdue leases that have not been ended yet.
    pub leases: BTreeMap<LeaseId, Lease>,
    pub tombstones: BTreeMap<LeaseId, Tombstone>,
    /// Finished requests that their leases have dropped, since model version 9.
    pub older_answers: BTreeMap<(LeaseId, RequestId), OlderAnswer>,
    /// The first position of the command that has last changed each thing.
    pub(crate) changed_at: BTreeMap<Thing, Position>,
    /// All waiting requests, by the positions at which they were queued.
    pub waits: BTreeMap<Position, Wait>,
    pub delays: BTreeMap<LockName, Delay>,
    pub access_tokens: BTreeMap<Principal, AccessToken>,
    pub histories: BTreeMap<LockName, History>,
    /// The runs that histories have dropped, each with the times of the first and the last run of its generation.
    pub(crate) old_runs: BTreeMap<(LockName, RunName), ((Timestamp, Timestamp), RunOver)>,
    pub restored_unix_ms: Option<u64>,
    /// The time of the last command that had a date, and that date.
    pub(crate) date: (Timestamp, u64),
    pub events: Vec<Event>,
    /// The events of the current entry.
    pub(crate) new_events: Vec<Event>,
    pub(crate) next_position: Position,
    /// The first position of the current command.
    pub(crate) command_start: Position,
    /// The leases and tombstones that the current command creates count against this principal's quota.
    pub(crate) principal: Option<Principal>,
    /// Whether the current command uses overdue items for which its entry had no room.
    pub(crate) has_no_room: bool,
}

#[derive(Debug, Default)]
pub struct Lease {
    pub ttl_ms: u64,
    pub owner: Owner,
    pub metadata: Metadata,
    pub principal: Option<Principal>,
    /// From this moment on, every command treats the lease as ended.
    pub deadline: Timestamp,
    pub origin: Origin,
    pub holds: BTreeMap<LockName, Hold>,
    /// The last finished requests, oldest first.
    pub decided: Vec<Decided>,
    /// The last granted request, with all its fencing tokens.
    pub last_grant: Option<Decided>,
    /// The deliveries of the last granted request. A renewal clears them.
    pub deliveries: Deliveries,
}

#[derive(Debug)]
pub struct Hold {
    pub mode: Mode,
    pub token: FencingToken,
    /// The request that was granted the lock. Its `value` is the value that the holder publishes now.
    pub acquire: Acquire,
    /// The position at which the request was queued. If the request did not wait, the position of its response.
    pub(crate) place: Position,
}

/// A time in which a lock is blocked: nobody can acquire it.
#[derive(Debug)]
pub struct Delay {
    pub until: Timestamp,
    pub reason: DelayReason,
    /// The number of permits of the lock, if it has any.
    pub limit: Option<u32>,
    pub principal: Option<Principal>,
}

/// Converts the holds of a lease to the grants that responses contain.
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
    /// The position at which the request was queued. This is its place in all its queues.
    pub place: Position,
    /// The request, with its locks sorted by name.
    pub acquire: Acquire,
    /// Whether the request wants only one of its locks.
    pub is_one_of: bool,
    /// The place of the first request of its pool.
    pub(crate) pool: Option<Position>,
    pub deadline: Timestamp,
    pub(crate) minimum_hold_ms: u64,
    pub(crate) job: Option<Job>,
    pub(crate) deliveries: Deliveries,
    /// The deliveries that name their node, until they are reported.
    pub(crate) connected: BTreeSet<Position>,
}

/// A request that is over.
#[derive(Clone, Debug)]
pub struct Decided {
    pub(crate) request: RequestId,
    /// `None` if the request was cancelled before it arrived.
    pub(crate) body: Option<BodyHash>,
    /// The fencing tokens of the locks that the request was granted and no longer holds.
    pub(crate) tokens: Vec<FencingToken>,
    /// The response to a repeat.
    pub(crate) refusal: Refusal,
}

#[derive(Debug)]
pub struct OlderAnswer {
    pub deadline: Timestamp,
    pub principal: Option<Principal>,
    pub(crate) decided: Decided,
}

/// The record of a lease that has ended recently.
#[derive(Debug)]
pub struct Tombstone {
    pub deadline: Timestamp,
    pub principal: Option<Principal>,
    pub(crate) how: LeaseEnd,
    /// The last granted request and the last refused request of the lease.
    pub(crate) decided: Vec<Decided>,
}

/// Something that a late command could overwrite.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Thing {
    AccessToken(Principal),
    Delay(LockName),
    Grant(LockName, Value),
    History(LockName),
    Key(LockName),
    Quota,
    Settings,
    Value(LeaseId, FencingToken),
}
