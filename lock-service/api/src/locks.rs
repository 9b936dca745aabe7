//! Bodies of the routes that show locks and release them by force.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::{IntoParams, ToSchema};

use crate::number::optional;
use crate::{
    BlockReason, Consistency, FencingToken, LeaseId, LockMode, LockName, LockValue, Owner,
    Position, RequestId,
};

/// Query of `GET /v1/locks`: either `name`, or `prefix` with `cursor` and `page_size`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct LocksQuery {
    /// Show this lock.
    pub name: Option<LockName>,
    /// List locks whose names have this prefix; the empty prefix lists all locks.
    pub prefix: Option<String>,
    /// `next_cursor` of the previous page.
    pub cursor: Option<String>,
    /// The maximum number of locks in one page: 1 to 1,000. The default is 1,000. A page has fewer locks if its locks
    /// have many holders or waiters.
    pub page_size: Option<u64>,
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

/// A holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HolderView {
    /// Name of the lease's owner.
    pub owner: Option<Owner>,
    /// The lease that holds the lock.
    pub lease_id: LeaseId,
    /// Whether other leases can hold the lock at the same time.
    pub mode: LockMode,
    /// With the mode `permits`: how many permits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
    /// The grant's fencing token.
    pub token: FencingToken,
    /// The holder's value.
    pub value: Option<LockValue>,
    /// Time since the grant, in milliseconds.
    pub age_ms: u64,
    /// Remaining time of the lease, in milliseconds; 9007199254740991 if it never expires.
    pub remaining_ms: u64,
    /// TTL of the lease, in milliseconds: the remaining time after each renewal.
    #[serde(default)]
    pub ttl_ms: u64,
}

/// A waiter in the queue of a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaiterView {
    /// 1 for the first in the queue.
    pub place: u64,
    /// Name of the lease's owner.
    pub owner: Option<Owner>,
    /// The lease that will hold the lock.
    pub lease_id: LeaseId,
    /// Identifies the request within its lease.
    pub request_id: RequestId,
    /// The requested mode.
    pub mode: LockMode,
    /// With the mode `permits`: how many permits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
    /// Position at which the request joined the queue.
    pub queued_position: Position,
    /// How long the request has been waiting, in milliseconds; absent if the node does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_ms: Option<u64>,
    /// Remaining time of the wait, in milliseconds.
    pub wait_remaining_ms: u64,
    /// Whether the client is currently disconnected. Other waiters get the lock first, and are listed first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub away: bool,
}

/// Why the first waiter in a queue is not granted the lock.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Obstacle {
    /// The lock that is not available. If the waiter requests several locks, this lock can differ from the lock that
    /// the response describes.
    pub lock: LockName,
    /// Why that lock is not available.
    pub reason: BlockReason,
    /// Name of the owner who holds that lock. If the lock has several holders, only one owner is named.
    pub holder_owner: Option<Owner>,
    /// Id of the lease that holds that lock.
    pub holder_lease_id: Option<LeaseId>,
    /// How long that lock stays blocked, in milliseconds.
    pub remaining_ms: Option<u64>,
    /// The same information as a human-readable sentence.
    pub detail: String,
}

/// Why and how long a lock cannot be granted to anybody.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockDelay {
    /// `delayed`, `held_back`, `minimum_hold` or `restored`.
    pub reason: BlockReason,
    /// Remaining time, in milliseconds; 9007199254740991 if only an administrator can end the delay.
    pub remaining_ms: u64,
    /// Distinguishes this delay from other delays of the lock. Absent before model version 13.
    pub delay_id: Option<u64>,
}

/// A lock, its holders and its queue.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockView {
    /// The name under which clients acquire it.
    pub lock: LockName,
    /// With the mode `permits`: how many permits the lock has.
    pub limit: Option<u32>,
    /// The first 1,000 holders at most. The list is shorter if the holders' values have more than 1 MiB together.
    pub holders: Vec<HolderView>,
    /// The number of all holders.
    #[serde(default)]
    pub holder_count: u64,
    /// The first 1,000 waiters at most, in the order of the queue.
    pub queue: Vec<WaiterView>,
    /// The number of all waiters.
    #[serde(default)]
    pub queue_length: u64,
    /// Why the first waiter cannot get the lock. If the queue is empty: why a new request cannot get it. Absent if the
    /// lock is free.
    pub blocked_by: Option<BlockReason>,
    /// Details about why the first waiter does not get the lock. Absent if nobody waits. Also absent if the waiter is
    /// blocked by another lock, and the sender's access token does not allow reading that other lock.
    pub first_waits_for: Option<Obstacle>,
    /// A delay during which nobody can be granted the lock.
    pub delay: Option<LockDelay>,
}

/// Body of `POST /v1/locks/force-release`. The request names the lock, the fencing token and the lease, so that it
/// cannot affect a later holder.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForceReleaseRequest {
    /// The lock to take from its holder.
    pub lock: LockName,
    /// The fencing token of its holder.
    pub token: FencingToken,
    /// Id of the lease that holds the lock. This lease is revoked, and loses all its locks.
    pub lease_id: LeaseId,
    /// `true` frees the locks immediately. Otherwise they stay blocked until the lease would have expired and their
    /// lock delays have passed, because the old holder may not know that it has lost the locks. A lease that never
    /// expires needs `true`.
    pub now: Option<bool>,
}

/// Body of `POST /v1/locks/end-delay`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndDelayRequest {
    /// The lock that is blocked.
    pub lock: LockName,
    /// The delay to end, from `GET /v1/locks`. If the lock has another delay by now, the response is `delay_changed`.
    /// When absent, any delay ends.
    #[serde(default, deserialize_with = "optional")]
    pub delay_id: Option<u64>,
}

/// 200 response of `POST /v1/locks/end-delay` and `POST /v1/cluster/end-restore-hold`: the delay is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndDelayResponse {
    /// How much longer the delay would have lasted, in milliseconds; 0 if there was no delay.
    pub remaining_ms: u64,
    /// Position of the change.
    pub position: Position,
}

/// 200 response of `GET /v1/locks?name=`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockResponse {
    /// Its holders and its queue.
    #[serde(flatten)]
    pub lock: LockView,
    /// Position of this response.
    pub position: Position,
    /// With `consistency=stale`: how old the data can be, in milliseconds, if the node knows.
    pub stale_by_ms: Option<u64>,
}

/// 200 response of `GET /v1/locks?prefix=`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockPage {
    /// The locks, ordered by name.
    pub locks: Vec<LockView>,
    /// Cursor of the next page; absent on the last page.
    pub next_cursor: Option<String>,
    /// Position of this response.
    pub position: Position,
    /// With `consistency=stale`: how old the data can be, in milliseconds, if the node knows.
    pub stale_by_ms: Option<u64>,
}
