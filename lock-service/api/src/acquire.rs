//! The bodies of the routes that acquire and release locks, update their values, and cancel requests.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::number::{optional, or_zero, positive_ms};
use crate::text::open_enum;
use crate::{
    FencingToken, InvalidRequest, LeaseHold, LeaseId, LeaseSecret, LockMode, LockName, LockValue,
    Mode, Owner, Position, RequestId,
};

/// One of the locks in a request that acquires several locks.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "an object such as {\"name\": \"jobs/a\"}"
)]
pub struct LockRequest {
    /// The lock to acquire.
    pub name: LockName,
    /// How to hold the lock; `exclusive` when absent.
    #[serde(default, deserialize_with = "LockMode::deserialize_known")]
    pub mode: Option<LockMode>,
    /// With the mode `permits`: how many permits to acquire; 1 when absent.
    #[serde(default, deserialize_with = "optional")]
    pub permits: Option<u32>,
    /// How many permits the lock has. Required with the mode `permits`. All holders and waiters of the lock must send
    /// the same number.
    #[serde(default, deserialize_with = "optional")]
    pub limit: Option<u32>,
}

impl LockRequest {
    /// A request for an exclusive lock.
    pub fn exclusive(name: LockName) -> Self {
        Self {
            name,
            mode: None,
            permits: None,
            limit: None,
        }
    }

    /// Checks `mode`, `permits` and `limit`, and combines them into a [`Mode`]. Absent fields get their defaults.
    fn checked_mode(&self) -> Result<Mode, InvalidRequest> {
        let invalid = |field: &str, why: &str| Err(InvalidRequest::field(field, why));
        match self.mode.as_ref().unwrap_or(&LockMode::Exclusive) {
            LockMode::Permits => match (self.permits.unwrap_or(1), self.limit) {
                (_, None) => invalid("limit", "required with the mode `permits`"),
                (_, Some(0)) => invalid("limit", "must be at least 1"),
                (0, _) => invalid("permits", "must be at least 1"),
                (permits, Some(limit)) if permits > limit => {
                    invalid("permits", "must not be larger than `limit`")
                }
                (permits, Some(limit)) => Ok(Mode::Permits { permits, limit }),
            },
            mode => match (self.permits, self.limit, mode) {
                (Some(_), _, _) => invalid("permits", "only allowed with the mode `permits`"),
                (_, Some(_), _) => invalid("limit", "only allowed with the mode `permits`"),
                (None, None, LockMode::Shared) => Ok(Mode::Shared),
                (None, None, LockMode::Exclusive) => Ok(Mode::Exclusive),
                (None, None, other) => invalid("mode", &format!("unknown mode `{other}`")),
            },
        }
    }
}

/// Body of `POST /v1/acquire`: exactly one of `lock`, `locks` and `one_of`.
///
/// Send your own `lease` and `request_id`. Then you can retry the request on any node if the response or the connection
/// is lost. A retry is idempotent, and keeps its place in the queue. It must have the same fields as the first request.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcquireRequest {
    /// The lock to acquire.
    pub lock: Option<LockName>,
    /// The mode of `lock`; `exclusive` when absent.
    #[serde(default, deserialize_with = "LockMode::deserialize_known")]
    pub mode: Option<LockMode>,
    /// With the mode `permits`: how many permits of `lock` to acquire; 1 when absent.
    #[serde(default, deserialize_with = "optional")]
    pub permits: Option<u32>,
    /// How many permits `lock` has. Required with the mode `permits`.
    #[serde(default, deserialize_with = "optional")]
    pub limit: Option<u32>,
    /// The locks to acquire, in any order. Their modes can differ. Either all locks are granted at once, or none.
    pub locks: Option<Vec<LockRequest>>,
    /// Up to 1,024 locks, of which the request gets exactly one, exclusively: the first in this list that is free, or
    /// else the first that becomes free.
    pub one_of: Option<Vec<LockName>>,
    /// Secret of the lease that will hold the locks. The lease is created if it does not exist. If this field is
    /// absent, the node chooses a new secret.
    pub lease: Option<LeaseSecret>,
    /// TTL of a new lease, in milliseconds; 15,000 when absent. The cluster's settings limit it (2 s to 1 h
    /// by default).
    #[serde(default, deserialize_with = "positive_ms")]
    pub ttl_ms: Option<u64>,
    /// Human-readable name of the lease's owner.
    #[serde(default, deserialize_with = "Owner::deserialize_named")]
    pub owner: Option<Owner>,
    /// How long to wait in the queue, in milliseconds. With the default, 0, the request fails immediately if a lock is
    /// not free.
    #[serde(default, deserialize_with = "or_zero")]
    #[schema(value_type = Option<u64>)]
    pub wait_ms: u64,
    /// Value to attach to each of the locks.
    pub value: Option<LockValue>,
    /// How long the locks stay blocked after the lease expires or is revoked by an administrator, in milliseconds; 0
    /// when absent.
    #[serde(default, deserialize_with = "optional")]
    pub lock_delay_ms: Option<u64>,
    /// For this many milliseconds after the grant, nobody else can acquire the locks, even if they are released or lost
    /// earlier. Only for exclusive locks; 0 when absent. Cancelling this request ends the minimum hold.
    #[serde(default, deserialize_with = "optional")]
    pub minimum_hold_ms: Option<u64>,
    /// Id of this request, unique within the lease. If this field is absent, the node chooses an id.
    pub request_id: Option<RequestId>,
}

impl AcquireRequest {
    /// A request for one exclusive lock, with defaults for everything else.
    pub fn exclusive(lock: LockName) -> Self {
        Self {
            lock: Some(lock),
            ..Self::default()
        }
    }

    /// Returns the requested locks with their modes, from the field `lock`, `locks` or `one_of`.
    ///
    /// # Errors
    /// [`InvalidRequest`] names the field:
    /// - unless exactly one of these fields is present, with 1 to [`MAX_BATCH`](crate::MAX_BATCH) locks and no name
    ///   twice;
    /// - if `mode`, `permits` or `limit` stand beside `locks` or `one_of`;
    /// - if `permits` and `limit` do not fit the mode or each other.
    pub fn targets(&self) -> Result<Vec<(LockName, Mode)>, InvalidRequest> {
        let invalid = |field: &str, why: &str| Err(InvalidRequest::field(field, why));
        match (&self.lock, &self.locks, &self.one_of) {
            (None, None, None) => invalid("lock", "missing; send `lock`, `locks` or `one_of`"),
            (Some(_), Some(_), None) => invalid("locks", "send either `lock` or `locks`"),
            (Some(name), None, None) => {
                let request = LockRequest {
                    name: name.clone(),
                    mode: self.mode.clone(),
                    permits: self.permits,
                    limit: self.limit,
                };
                Ok(vec![(name.clone(), request.checked_mode()?)])
            }
            (None, Some(locks), None) => {
                self.check_no_mode("belongs in the entries of `locks`")?;
                check_names("locks", locks.iter().map(|lock| &lock.name))?;
                locks
                    .iter()
                    .map(|lock| Ok((lock.name.clone(), lock.checked_mode()?)))
                    .collect()
            }
            (None, None, Some(names)) => {
                self.check_no_mode("not allowed with `one_of`, which is always exclusive")?;
                check_names("one_of", names.iter())?;
                let exclusive = |name: &LockName| (name.clone(), Mode::Exclusive);
                Ok(names.iter().map(exclusive).collect())
            }
            (_, _, Some(_)) => invalid("one_of", "not allowed with `lock` or `locks`"),
        }
    }

    fn check_no_mode(&self, why: &str) -> Result<(), InvalidRequest> {
        let fields = [
            ("mode", self.mode.is_some()),
            ("permits", self.permits.is_some()),
            ("limit", self.limit.is_some()),
        ];
        match fields.iter().find(|(_, is_present)| *is_present) {
            Some((field, _)) => Err(InvalidRequest::field(field, why)),
            None => Ok(()),
        }
    }
}

/// Checks the number of names in a list, and that no name is there twice.
fn check_names<'a>(
    field: &str,
    mut names: impl ExactSizeIterator<Item = &'a LockName>,
) -> Result<(), InvalidRequest> {
    let invalid = |why: &str| Err(InvalidRequest::field(field, why));
    let max = crate::MAX_BATCH;
    if !(1..=max).contains(&names.len()) {
        return invalid(&format!("expected 1 to {max} locks"));
    }
    let mut seen = BTreeSet::new();
    match names.find(|name| !seen.insert(*name)) {
        Some(duplicate) => invalid(&format!("names {duplicate} twice")),
        None => Ok(()),
    }
}

/// 200 response of `POST /v1/acquire`: the locks are granted.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantedResponse {
    /// Always `true`.
    pub granted: bool,
    /// The lock, if the request has the field `lock` or `one_of`.
    pub lock: Option<LockName>,
    /// The fencing token of `lock`. Send it to the protected resource with every request.
    pub token: Option<FencingToken>,
    /// All locks granted to this request, ordered by name, with their fencing tokens.
    pub locks: Vec<LeaseHold>,
    /// Secret of the lease that holds the locks.
    pub lease: LeaseSecret,
    /// Identifies the lease in listings and events. It cannot renew or release anything.
    pub lease_id: LeaseId,
    /// Id of the request, chosen by the client or the node.
    pub request_id: RequestId,
    /// TTL of the lease, in milliseconds. It can differ from the TTL in the request.
    pub ttl_ms: u64,
    /// When to renew, in milliseconds after this request was sent: a third of the TTL, or a sixth while the cluster is
    /// slow.
    pub renew_after_ms: u64,
    /// Remaining time of the lease when the response was made, in milliseconds. This is only a hint: a client must
    /// count its local deadline from the moment at which it *sent* the request.
    pub remaining_ms: u64,
    /// Position of this response.
    pub position: Position,
    /// Position at which the request joined the queue. If the request was granted immediately, this is the position of
    /// its first response.
    pub queued_position: Position,
    /// A human-readable warning about this grant.
    pub warning: Option<String>,
}

/// Body of `POST /v1/release`: exactly one of `token` and `tokens`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseRequest {
    /// Secret of the lease that holds the lock.
    pub lease: LeaseSecret,
    /// Fencing token of the lock to release.
    pub token: Option<FencingToken>,
    /// Fencing tokens of the locks to release. All are released, or none.
    pub tokens: Option<Vec<FencingToken>>,
}

impl ReleaseRequest {
    /// Returns the fencing tokens to release. Returns `None` unless the request has exactly one of `token` and
    /// `tokens`. Also returns `None` if `tokens` is empty or longer than [`MAX_BATCH`](crate::MAX_BATCH).
    pub fn targets(&self) -> Option<&[FencingToken]> {
        match (&self.token, &self.tokens) {
            (Some(token), None) => Some(std::slice::from_ref(token)),
            (None, Some(tokens)) if (1..=crate::MAX_BATCH).contains(&tokens.len()) => Some(tokens),
            _ => None,
        }
    }
}

/// 200 response of `POST /v1/release`: this request or an earlier request has released the locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReleaseResponse {
    /// Whether this request released the locks; `false` if they were released before.
    pub was_held: bool,
    /// One entry for each fencing token, in the order of the request.
    pub tokens: Vec<ReleasedToken>,
    /// Position of the release.
    pub position: Position,
}

/// The result for one fencing token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReleasedToken {
    /// As in the request.
    pub token: FencingToken,
    /// Whether the lock with this fencing token was held until this request released it.
    pub was_held: bool,
}

/// Body of `POST /v1/update`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateRequest {
    /// Secret of the lease that holds the lock.
    pub lease: LeaseSecret,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// The new value of the lock; `null` removes it.
    #[serde(deserialize_with = "Option::deserialize")]
    pub value: Option<LockValue>,
}

/// 200 response of `POST /v1/update`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpdateResponse {
    /// The lock that is held under the fencing token.
    pub lock: LockName,
    /// Position of the change.
    pub position: Position,
}

/// Body of `POST /v1/cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelRequest {
    /// Secret of the lease that waits.
    pub lease: LeaseSecret,
    /// Id of the acquire request to cancel.
    pub request_id: RequestId,
}

open_enum! {
    /// What a cancel did. This depends on the state of the acquire request.
    pub enum CancelResult {
        /// The request was waiting, and has now left the queue.
        Cancelled = "cancelled",
        /// The request was granted before the cancel arrived. Its locks have now been released.
        Released = "released",
        /// The request had already completed, and holds no lock.
        AlreadyEnded = "already_ended",
        /// The request has not arrived yet. If it arrives later, it is rejected.
        Recorded = "recorded",
    }
}

/// 200 response of `POST /v1/cancel`. With every `result`, the cancelled request now holds no lock and does not wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CancelResponse {
    /// What the cancel did.
    pub result: CancelResult,
    /// Position of the cancel.
    pub position: Position,
}
