//! Errors: `application/problem+json` (RFC 9457).

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::text::open_enum;
use crate::{
    EndReason, EventPosition, FencingToken, LeaseId, LeaseSecret, LockName, Owner, Position,
    RequestId,
};

/// A sentence for messages. It tells people how to end the time without grants after a restore.
pub const END_EARLIER: &str =
    "Once all old holders have stopped, end this with `palisade end-restore-hold`";

/// Defines the codes: each with its text on the wire, its HTTP status, and its title.
macro_rules! error_codes {
    ($( $(#[$doc:meta])* $code:ident = $wire:literal, $status:literal, $title:literal; )+) => {
        open_enum! {
            /// The kind of error. Codes are append-only.
            pub enum ErrorCode {
                $( #[doc = concat!($title, ".")] $(#[$doc])* $code = $wire, )+
            }
        }

        impl ErrorCode {
            /// The HTTP status of the code; 500 if this version does not know the code.
            pub fn status(&self) -> u16 {
                match self {
                    $( Self::$code => $status, )+
                    Self::Other(_) => 500,
                }
            }

            /// A short description, for people.
            pub fn title(&self) -> &str {
                match self {
                    $( Self::$code => $title, )+
                    Self::Other(code) => code,
                }
            }
        }
    };
}

error_codes! {
    /// `field` names the invalid field.
    InvalidRequest = "invalid_request", 400, "The request is invalid";
    Unauthenticated = "unauthenticated", 401, "The request is not authenticated";
    Forbidden = "forbidden", 403, "The access token does not allow this";
    NotFound = "not_found", 404, "There is no such resource";
    LeaseNotFound = "lease_not_found", 404, "There is no such lease";
    MethodNotAllowed = "method_not_allowed", 405, "The method is not supported";
    /// `reason` says why.
    LockHeld = "lock_held", 409, "The lock is held";
    /// `token` is the fencing token of the lock.
    AlreadyHeld = "already_held", 409, "This lease already holds the lock";
    /// The waiting request has another request id.
    AlreadyWaiting = "already_waiting", 409, "This lease already waits for the lock";
    /// The lock is held or waited for in another mode or with another limit.
    ModeMismatch = "mode_mismatch", 409, "The lock is used in another mode";
    /// The lease does not hold a lock with this fencing token.
    TokenStale = "token_stale", 409, "The fencing token is stale";
    /// The request is a retry of an acquire that was granted, but the lease no longer holds that grant.
    GrantEnded = "grant_ended", 409, "The grant was released or lost";
    LeaseEnded = "lease_ended", 409, "The lease is no longer live";
    /// To continue waiting, retry the request with `lease` and `request_id`.
    StillWaiting = "still_waiting", 409, "The request is still in the queue";
    WaitTimeout = "wait_timeout", 409, "The wait timed out";
    /// The events after this position are no longer stored, or the position belongs to another cluster.
    PositionGone = "position_gone", 410, "The events are no longer stored";
    TooLarge = "too_large", 413, "The body is too large";
    /// The body's content type is not `application/json`.
    UnsupportedMediaType = "unsupported_media_type", 415, "The content type is not supported";
    QuotaExceeded = "quota_exceeded", 429, "The access token's quota is exhausted";
    /// A bug in the server.
    Internal = "internal", 500, "The server failed";
    NoLeader = "no_leader", 503, "There is no leader with a quorum";
    /// Too many requests are in flight.
    Overloaded = "overloaded", 503, "The cluster is overloaded";
    /// The node needs a key from the issuer of a workload's token, and cannot fetch it.
    IssuerUnavailable = "issuer_unavailable", 503, "The token's issuer cannot be reached";
    DiskFull = "disk_full", 503, "The cluster's disks are nearly full";
    LimitReached = "limit_reached", 503, "A limit is reached";
    /// The cluster was restored from a backup and does not grant locks yet.
    HeldBack = "held_back", 503, "No locks are granted after a restore";
    MemberNotFound = "member_not_found", 404, "There is no such member";
    /// Another change of the membership, or a transfer of the leadership, is under way.
    ChangeInProgress = "change_in_progress", 409, "Another change is in progress";
    ChangeInterrupted = "change_interrupted", 409, "An interrupted change must be finished first";
    /// The membership has another version than the request expects.
    MembershipChanged = "membership_changed", 409, "The membership has changed";
    /// The member has not caught up or is not reachable.
    MemberNotReady = "member_not_ready", 409, "The member is not ready";
    /// The change would endanger the quorum, or contradicts the membership.
    ChangeRefused = "change_refused", 409, "The change was rejected";
    /// Another access token has the same name or the same secret.
    TokenExists = "token_exists", 409, "There is already such an access token";
    TokenNotFound = "token_not_found", 404, "There is no such access token";
    /// There must always be an access token with the role `admin` on all locks.
    AdministratorNeeded = "administrator_needed", 409, "The cluster needs an administrator";
    /// The request was not confirmed in time.
    DeadlineExceeded = "deadline_exceeded", 504, "The outcome is unknown";
    /// `token` and `holder_owner` belong to the attempt that has succeeded.
    RunDone = "run_done", 409, "The run has already succeeded";
    /// Its last attempt has recorded a failure, or it has had all attempts that the request allows.
    RunFailed = "run_failed", 409, "The run has failed";
    /// The lock was not acquired with `/v1/start`, or its history no longer has this hold.
    HoldNotFound = "hold_not_found", 404, "The history has no such hold";
    /// A job holds the lock, or waits for it.
    HistoryInUse = "history_in_use", 409, "The history is in use";
    /// The lock has another delay than the request names.
    DelayChanged = "delay_changed", 409, "The delay has changed";
}

impl ErrorCode {
    /// Whether the request may have had an effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::StillWaiting | Self::Internal | Self::DeadlineExceeded | Self::Other(_) => {
                Outcome::Unknown
            }
            _ => Outcome::NotApplied,
        }
    }

    /// Whether the same request, with the same ids, can succeed if it is repeated.
    pub fn retryable(&self) -> bool {
        matches!(
            self,
            Self::StillWaiting
                | Self::NoLeader
                | Self::Overloaded
                | Self::IssuerUnavailable
                | Self::DiskFull
                | Self::LimitReached
                | Self::QuotaExceeded
                | Self::HeldBack
                | Self::DeadlineExceeded
                | Self::Internal
                | Self::ChangeInProgress
                | Self::MemberNotReady
        )
    }
}

/// Whether a failed request may have had an effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The request had no effect and never will.
    NotApplied,
    /// The request may have been applied, or may be applied later. This is the default if a response has no outcome.
    #[default]
    Unknown,
}

impl<'de> Deserialize<'de> for Outcome {
    /// Treats everything except `not_applied` as `unknown`, which is safe.
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        Ok(match text.as_ref() {
            "not_applied" => Self::NotApplied,
            _ => Self::Unknown,
        })
    }
}

open_enum! {
    /// Why a lock cannot be granted.
    pub enum BlockReason {
        /// The lock is held.
        Held = "held",
        /// The lock is free, but other requests wait for it.
        Queued = "queued",
        /// The lock delay has not passed yet.
        Delayed = "delayed",
        /// The lock was taken from its last holder by force, and that holder may not know this yet.
        HeldBack = "held_back",
        /// The last holder released or lost the lock before the minimum hold was over.
        MinimumHold = "minimum_hold",
        /// The cluster was restored from a backup, and grants no lock yet.
        Restored = "restored",
    }
}

/// Says which field of a request is wrong, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct InvalidRequest {
    /// The path of the invalid field, such as `ttl_ms` or `leases[3]`; `None` if the body as a whole is
    /// invalid.
    pub field: Option<String>,
    /// What is wrong.
    pub detail: String,
}

impl InvalidRequest {
    pub(crate) fn field(field: &str, why: &str) -> Self {
        Self {
            field: Some(field.to_owned()),
            detail: format!("`{field}`: {why}"),
        }
    }
}

/// Body of every error response.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// A URI for the kind of error.
    #[serde(rename = "type", default)]
    pub type_uri: String,
    /// A short human-readable description of the code.
    #[serde(default)]
    pub title: String,
    /// The HTTP status.
    #[serde(default)]
    pub status: u16,
    /// A human-readable explanation of what happened and what to do.
    #[serde(default)]
    pub detail: String,
    /// The machine-readable error code.
    pub code: ErrorCode,
    /// Whether the request may have had an effect.
    #[serde(default)]
    pub outcome: Outcome,
    /// Whether the same request, with the same ids, can succeed if it is retried.
    #[serde(default)]
    pub retryable: bool,
    /// Path of the invalid field (`invalid_request`), such as `leases[3]`.
    pub field: Option<String>,
    /// The lock that the error is about.
    pub lock: Option<LockName>,
    /// Why the lock was not granted (`lock_held`, `wait_timeout`).
    pub reason: Option<BlockReason>,
    /// Name of the owner who holds the lock (`lock_held`, `wait_timeout`).
    pub holder_owner: Option<Owner>,
    /// Id of the lease that holds the lock (`lock_held`, `wait_timeout`).
    pub holder_lease_id: Option<LeaseId>,
    /// How the lease ended (`lease_ended`).
    pub lease_end: Option<EndReason>,
    /// Number of requests that wait for the lock (`lock_held`).
    pub queue_length: Option<u64>,
    /// The fencing token of the lock (`already_held`), or the rejected fencing token (`token_stale`, `grant_ended`).
    pub token: Option<FencingToken>,
    /// `false` if the request is not granted yet (`still_waiting`).
    pub granted: Option<bool>,
    /// The request's place in the queue of each lock (`still_waiting`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queue: Vec<QueuePlace>,
    /// Secret of the request's lease (`still_waiting`, `deadline_exceeded`). Send it when you retry the request.
    pub lease: Option<LeaseSecret>,
    /// Id of the request's lease.
    pub lease_id: Option<LeaseId>,
    /// Id of the request (`still_waiting`, `deadline_exceeded`). Send it when you retry the request.
    pub request_id: Option<RequestId>,
    /// When to retry, in milliseconds. The header `Retry-After` has the same time in seconds.
    pub retry_after_ms: Option<u64>,
    /// Position of the response, if the request was applied to the log.
    pub position: Option<Position>,
    /// The oldest position after which all events are stored (`position_gone`).
    pub oldest_position: Option<EventPosition>,
}

impl Problem {
    /// Creates a problem, and sets all fields that depend only on the code.
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self {
            type_uri: format!("urn:palisade:problem:{code}"),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.into(),
            outcome: code.outcome(),
            retryable: code.retryable(),
            code,
            field: None,
            lock: None,
            reason: None,
            holder_owner: None,
            holder_lease_id: None,
            lease_end: None,
            queue_length: None,
            token: None,
            granted: None,
            queue: Vec::new(),
            lease: None,
            lease_id: None,
            request_id: None,
            retry_after_ms: None,
            position: None,
            oldest_position: None,
        }
    }
}

/// Released nodes give this reason only as text, which is read here and nowhere else.
#[doc(hidden)]
impl Problem {
    pub fn is_expired_token(&self) -> bool {
        self.code == ErrorCode::Unauthenticated && self.detail.contains("has expired")
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.detail.as_str() {
            "" => write!(f, "{}", self.code),
            detail => write!(f, "{}: {detail}", self.code),
        }
    }
}

/// A request's place in the queue of one lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueuePlace {
    /// The lock in whose queue the request waits.
    pub lock: LockName,
    /// 1 for the first in the queue.
    pub place: u64,
    /// Number of waiters, including this request.
    pub length: u64,
    /// Position at which the request joined the queue.
    pub queued_position: Position,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_survive_the_wire() {
        for code in ErrorCode::ALL {
            let text = serde_json::to_string(code).unwrap();
            assert_eq!(&serde_json::from_str::<ErrorCode>(&text).unwrap(), code);
            assert!((400..600).contains(&code.status()), "{code}");
            assert!(!code.title().is_empty());
        }
    }

    #[test]
    fn outcome_is_unknown_if_a_proposal_may_exist() {
        let unknown = ErrorCode::ALL
            .iter()
            .map(ErrorCode::as_str)
            .filter(|code| ErrorCode::from(*code).outcome() == Outcome::Unknown);
        let expected = ["still_waiting", "internal", "deadline_exceeded"];
        assert_eq!(unknown.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn problem_of_a_newer_server_has_an_unknown_outcome() {
        let body = r#"{"type":"urn:x","code":"too_purple","outcome":"perhaps","colour":"purple",
            "reason":"shared","detail":"paint it"}"#;
        let problem: Problem = serde_json::from_str(body).unwrap();
        assert_eq!(problem.code, ErrorCode::Other("too_purple".into()));
        assert_eq!(problem.outcome, Outcome::Unknown);
        assert_eq!(problem.reason, Some(BlockReason::Other("shared".into())));
        assert_eq!(problem.to_string(), "too_purple: paint it");
        assert!(!problem.retryable);
    }

    #[test]
    fn problem_has_the_members_of_rfc_9457() {
        let problem = Problem::new(ErrorCode::LockHeld, "held by billing-7; wait or try later");
        let json = serde_json::to_value(&problem).unwrap();
        let expected = serde_json::json!({
            "type": "urn:palisade:problem:lock_held", "title": "The lock is held", "status": 409,
            "detail": "held by billing-7; wait or try later", "code": "lock_held",
            "outcome": "not_applied", "retryable": false,
        });
        assert_eq!(json, expected);
    }
}
