//! The bodies of the routes that renew, create, revoke, list and show leases.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::{IntoParams, ToSchema};

use crate::number::positive_ms;
use crate::{
    Consistency, LeaseHold, LeaseId, LeaseSecret, LockMode, LockName, Metadata, Owner, Position,
    Problem, RequestId,
};

/// Body of `POST /v1/renew`: exactly one of `lease` and `leases`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewRequest {
    /// Secret of the lease to renew.
    pub lease: Option<LeaseSecret>,
    /// Secrets of the leases to renew. The response has a separate result for each lease.
    pub leases: Option<Vec<LeaseSecret>>,
}

impl RenewRequest {
    /// Returns the leases to renew. Returns `None` unless the request has exactly one of `lease` and `leases`. Also
    /// returns `None` if `leases` is empty or longer than [`MAX_BATCH`](crate::MAX_BATCH).
    pub fn targets(&self) -> Option<&[LeaseSecret]> {
        match (&self.lease, &self.leases) {
            (Some(lease), None) => Some(std::slice::from_ref(lease)),
            (None, Some(leases)) if (1..=crate::MAX_BATCH).contains(&leases.len()) => Some(leases),
            _ => None,
        }
    }
}

/// A successful renewal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Renewal {
    /// TTL of the lease, in milliseconds.
    pub ttl_ms: u64,
    /// When to renew next, in milliseconds after this renewal was sent.
    pub renew_after_ms: u64,
    /// Remaining time of the lease when the response was made, in milliseconds.
    pub remaining_ms: u64,
    /// Locks that the lease holds.
    pub holds: Vec<LeaseHold>,
    /// Ids of the lease's requests that wait in a queue, oldest first.
    #[serde(default)]
    pub waits: Vec<RequestId>,
}

/// 200 response of `POST /v1/renew` with `lease`. If the lease has expired or was revoked, the response is 409
/// `lease_ended`. If the lease is unknown, the response is 404 `lease_not_found`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RenewResponse {
    /// Identifies the lease in listings and events. It cannot renew or release anything.
    pub lease_id: LeaseId,
    /// Its fields are in the same JSON object as `lease_id`.
    #[serde(flatten)]
    pub renewal: Renewal,
    /// Position of the renewal.
    pub position: Position,
}

/// 200 response of `POST /v1/renew` with `leases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RenewManyResponse {
    /// One result for each lease, in the order of the request.
    pub leases: Vec<RenewAnswer>,
    /// Position of the renewal.
    pub position: Position,
}

/// The result for one lease: either `renewal` or `problem`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RenewAnswer {
    /// Identifies the lease in listings and events. It cannot renew or release anything.
    pub lease_id: LeaseId,
    /// The renewal, if it succeeded.
    pub renewal: Option<Renewal>,
    /// The error, if the renewal failed.
    pub problem: Option<Problem>,
}

/// Body of `POST /v1/leases`: creates a lease that can exist without locks.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateLeaseRequest {
    /// Secret of the lease. If this field is absent, the node chooses a secret. If you send your own secret, you can
    /// retry the request safely.
    pub lease: Option<LeaseSecret>,
    /// TTL in milliseconds; 15,000 when absent.
    #[serde(default, deserialize_with = "positive_ms")]
    pub ttl_ms: Option<u64>,
    /// Human-readable name of the lease's owner.
    #[serde(default, deserialize_with = "Owner::deserialize_named")]
    pub owner: Option<Owner>,
    /// Arbitrary key-value metadata. With the default settings, they can have at most 4 KiB.
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    #[serde(default, deserialize_with = "Metadata::deserialize_optional")]
    #[schema(value_type = Option<Metadata>)]
    pub metadata: Metadata,
}

/// 200 response of `POST /v1/leases`: this request or an earlier request has created the lease.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseCreatedResponse {
    /// Whoever knows this secret can renew and revoke the lease, and acquire locks with it.
    pub lease: LeaseSecret,
    /// Identifies the lease in listings and events. It cannot renew or release anything.
    pub lease_id: LeaseId,
    /// TTL of the lease, in milliseconds.
    pub ttl_ms: u64,
    /// When to renew, in milliseconds after this request was sent.
    pub renew_after_ms: u64,
    /// Remaining time of the lease when the response was made, in milliseconds.
    pub remaining_ms: u64,
    /// Position of the creation.
    pub position: Position,
    /// A human-readable warning about this lease.
    pub warning: Option<String>,
}

/// Body of `POST /v1/leases/revoke`: exactly one of `lease` and `lease_id`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeLeaseRequest {
    /// Secret of the lease to revoke. All locks of the lease become free immediately.
    pub lease: Option<LeaseSecret>,
    /// Id of the lease to revoke, for administrators. The holder may not know that its lease was revoked. So the locks
    /// stay blocked until the lease would have expired and their lock delays have passed.
    pub lease_id: Option<LeaseId>,
    /// With `lease_id`: `true` frees the locks immediately. Only safe if the old holder has stopped.
    pub now: Option<bool>,
}

/// 200 response of `POST /v1/leases/revoke` and `POST /v1/locks/force-release`: this request or an earlier request has
/// revoked the lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevokeLeaseResponse {
    /// The revoked lease.
    pub lease_id: LeaseId,
    /// Whether this request revoked the lease; `false` if the lease was no longer live.
    pub was_live: bool,
    /// Locks that the lease held.
    #[serde(default)]
    pub released: Vec<LeaseHold>,
    /// How long these locks stay blocked at most, in milliseconds; 0 if they are free.
    #[serde(default)]
    pub held_back_ms: u64,
    /// Position of the revocation.
    pub position: Position,
}

/// A lock that a lease waits for.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseWait {
    /// The lock in whose queue the request waits.
    pub lock: LockName,
    /// Needed to retry or cancel the request.
    pub request_id: RequestId,
    /// The requested mode.
    pub mode: LockMode,
    /// With the mode `permits`: how many permits the request asks for.
    pub permits: Option<u32>,
    /// With the mode `permits`: how many permits the lock has.
    pub limit: Option<u32>,
    /// Position at which the request joined the queue.
    pub queued_position: Position,
    /// Remaining time of the wait, in milliseconds.
    pub wait_remaining_ms: u64,
}

/// A lease as others see it: with its holds and waits, and without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseView {
    /// Identifies the lease in listings and events. It cannot renew or release anything.
    pub lease_id: LeaseId,
    /// Name of its owner.
    pub owner: Option<Owner>,
    /// Name of the access token that created the lease; empty if there was none. Only an administrator's access token
    /// for all locks sees this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_token_name: Option<String>,
    /// Keys and values that were set when the lease was created.
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    pub metadata: Metadata,
    /// TTL in milliseconds; 9007199254740991 if the lease never expires.
    pub ttl_ms: u64,
    /// Remaining time, in milliseconds; 9007199254740991 if the lease never expires.
    pub remaining_ms: u64,
    /// Whether the lease was created by `POST /v1/leases`. Such a lease can exist without locks.
    pub explicit: bool,
    /// Locks that the lease holds.
    pub holds: Vec<LeaseHold>,
    /// Locks that the lease waits for.
    pub waits: Vec<LeaseWait>,
}

/// 200 response of `GET /v1/leases/{id}`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseResponse {
    /// Its fields are at the top level of the JSON object.
    #[serde(flatten)]
    pub lease: LeaseView,
    /// Position of this response.
    pub position: Position,
    /// With `consistency=stale`: how old the data can be, in milliseconds, if the node knows.
    pub stale_by_ms: Option<u64>,
}

/// Query of `GET /v1/leases/{id}`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct LeaseQuery {
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

/// Query of `GET /v1/leases`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct LeasesQuery {
    /// `next_cursor` of the previous page.
    pub cursor: Option<String>,
    /// The maximum number of leases in one page: 1 to 1,000. The default is 1,000.
    pub page_size: Option<u64>,
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

/// 200 response of `GET /v1/leases`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeasePage {
    /// The leases, ordered by id.
    pub leases: Vec<LeaseView>,
    /// Cursor of the next page; absent on the last page.
    pub next_cursor: Option<String>,
    /// Position of this response.
    pub position: Position,
    /// With `consistency=stale`: how old the data can be, in milliseconds, if the node knows.
    pub stale_by_ms: Option<u64>,
}
