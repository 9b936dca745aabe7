//! Turns refusals and failures into the errors that clients see, in `application/problem+json`. Each error says what
//! happened, what that means for the request, and what to do.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use derive_more::From;
use lock_api::{
    BlockReason, END_EARLIER, ErrorCode, InvalidRequest, LockName, NEVER_MS, Obstacle, Outcome,
    PROBLEM_CONTENT_TYPE, Position, Problem,
};
use lock_model::{Field, JobResult, Limit, LockHeldReason, Refusal, TokenRefusal};
use raft_core::{ProposeError, ReadError};

use crate::http::bodies::lease_end;
use crate::http::json::{Json, set_position};
use crate::telemetry::metrics::AnsweredProblem;
use crate::throttle::NoTurn;

#[derive(Debug, From)]
#[from(Problem)]
pub struct Failure(pub Box<Problem>);

impl Failure {
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Problem::new(code, detail).into()
    }

    /// An error that only a bug can cause.
    pub fn internal(error: &dyn std::fmt::Display) -> Self {
        Self::new(ErrorCode::Internal, format!("{error}; this is a bug"))
    }

    /// Whether the request had no effect, and can succeed if it is repeated.
    pub fn is_temporary(&self) -> bool {
        self.0.retryable && self.0.outcome == Outcome::NotApplied
    }
}

pub fn invalid(detail: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, detail)
}

pub fn invalid_field(field: &str, why: impl std::fmt::Display) -> Failure {
    let mut failure = invalid(format!("`{field}`: {why}"));
    failure.0.field = Some(field.to_owned());
    failure
}

impl From<InvalidRequest> for Failure {
    fn from(error: InvalidRequest) -> Self {
        let mut failure = invalid(error.detail);
        failure.0.field = error.field;
        failure
    }
}

/// A temporary failure. The request was not applied, and the client can retry soon.
pub fn unavailable(code: ErrorCode, detail: &str) -> Failure {
    let mut problem = Problem::new(code, detail);
    problem.retry_after_ms = Some(1000);
    problem.into()
}

impl From<NoTurn> for Failure {
    fn from(_: NoTurn) -> Self {
        unavailable(
            ErrorCode::Overloaded,
            "too many large requests wait on this node, such as lists or requests for many locks; this one was not \
             applied. Retry later",
        )
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotProposed => unavailable(
                ErrorCode::NoLeader,
                "no leader with a quorum accepted the request before its deadline; it was not \
                 applied. Retry, on this node or another",
            ),
            ProposeError::Overloaded => unavailable(
                ErrorCode::Overloaded,
                "too many requests are in flight; this one was not applied. Retry later",
            ),
            ProposeError::DiskFull => unavailable(
                ErrorCode::DiskFull,
                "the disks of all nodes that can become the leader are nearly full; this request was not applied. \
                 Renewals, releases and reads still work. Free disk space on the nodes",
            ),
            ProposeError::Unknown => Self::new(
                ErrorCode::DeadlineExceeded,
                "the request was not confirmed before its deadline: it may have been applied, or may \
                 still be. To find out, retry it unchanged (an acquire with its lease and request_id); \
                 retries are idempotent",
            ),
            error => Self::new(ErrorCode::Internal, error.to_string()),
        }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        unavailable(
            ErrorCode::NoLeader,
            &format!(
                "{error}. Retry, on this node or another. With consistency=stale, a node serves \
                 reads from its own state, which can be stale"
            ),
        )
    }
}

/// A refusal by the lock table at `position`.
pub fn refused(refusal: &Refusal, position: Position) -> Failure {
    let mut problem = describe_refusal(refusal);
    problem.position = Some(position);
    problem.into()
}

fn describe_refusal(refusal: &Refusal) -> Problem {
    let plain = |code: ErrorCode, hint: &str| Problem::new(code, format!("{refusal}{hint}"));
    let invalid = |field: &str, hint: &str| *invalid_field(field, format!("{refusal}{hint}")).0;
    let beyond = |field, setting: &str| invalid(field, &format!(" (the setting `{setting}`)"));
    match refusal {
        Refusal::NotBootstrapped => Problem {
            retry_after_ms: Some(200),
            ..plain(ErrorCode::NoLeader, "; retry in a moment")
        },
        Refusal::Outdated => Problem {
            retry_after_ms: Some(200),
            ..plain(ErrorCode::Overloaded, "; nothing was applied. Retry")
        },
        // These stop the node before a client can see them; see `LockMachine::apply`.
        Refusal::EntryOutOfOrder { .. } | Refusal::TokenFloorTooHigh { .. } => {
            plain(ErrorCode::Internal, "")
        }
        Refusal::InvalidSettings(error) => invalid(&error.setting, ""),
        Refusal::ModelVersionGoesBack { .. } => invalid("model_version", ""),
        Refusal::TooLong { field, .. } => match field {
            Field::LockName => beyond("lock", "name_max_bytes"),
            Field::Owner => beyond("owner", "owner_max_bytes"),
            Field::Metadata => beyond("metadata", "metadata_max_bytes"),
            Field::Value => beyond("value", "value_max_bytes"),
        },
        Refusal::LockCount { given: 1.., .. } => beyond("locks", "locks_per_lease_max"),
        Refusal::LockCount { .. } | Refusal::LockNamedTwice { .. } | Refusal::JobNeedsOneLock => {
            invalid("locks", "")
        }
        Refusal::PermitsOutOfBounds { .. } => invalid("permits", ""),
        Refusal::LockDelayTooLong { .. } => beyond("lock_delay_ms", "lock_delay_max_ms"),
        Refusal::MinimumHoldTooLong { .. } => beyond("minimum_hold_ms", "lock_delay_max_ms"),
        Refusal::MinimumHoldNotExclusive { .. } => invalid("minimum_hold_ms", ""),
        // Only Redis clients get `LockDiffers` and `SecretNeeded`, and they do not see the error code.
        Refusal::NeedsModelVersion { .. }
        | Refusal::LockDiffers { .. }
        | Refusal::SecretNeeded { .. } => plain(ErrorCode::InvalidRequest, ""),
        Refusal::Tokens(refusal) => match refusal {
            TokenRefusal::FirstMustBeAdministrator => plain(
                ErrorCode::AdministratorNeeded,
                ": add that first, with `palisade token add admin --role admin`",
            ),
            TokenRefusal::LastAdministrator { .. } | TokenRefusal::NoLastingAdministrator => {
                plain(ErrorCode::AdministratorNeeded, "")
            }
            TokenRefusal::NameTaken { .. }
            | TokenRefusal::HashTaken { .. }
            | TokenRefusal::WorkloadTaken { .. } => plain(ErrorCode::TokenExists, ""),
            TokenRefusal::NotFound { .. } => plain(ErrorCode::TokenNotFound, ""),
            TokenRefusal::OtherKind { .. } => invalid(
                "name",
                ". For a workload, use `palisade token rotate NAME --keys FILE`",
            ),
            TokenRefusal::TooMany { .. } => plain(ErrorCode::LimitReached, ""),
            TokenRefusal::TooManyPrefixes { .. } => invalid("prefixes", ""),
            TokenRefusal::TooManyOld { .. } | TokenRefusal::OverlapTooLong { .. } => {
                invalid("overlap_ms", "")
            }
        },
        Refusal::ModeMismatch { lock, .. } => Problem {
            lock: Some(lock.clone()),
            ..plain(
                ErrorCode::ModeMismatch,
                "; that cannot change while the lock is held or waited for",
            )
        },
        Refusal::RestoreHold { remaining_ms } => Problem {
            retry_after_ms: Some(*remaining_ms),
            ..plain(
                ErrorCode::HeldBack,
                &format!(
                    ": locks granted after the backup may still be held. Retry after that, or send wait_ms \
                     to wait in the queue. {END_EARLIER}"
                ),
            )
        },
        Refusal::TokenCount { given: 1.., .. } => beyond("tokens", "locks_per_lease_max"),
        Refusal::TokenCount { .. } => invalid("tokens", ""),
        Refusal::TtlOutOfBounds {
            given_ms, min_ms, ..
        } if given_ms < min_ms => beyond("ttl_ms", "ttl_min_ms"),
        Refusal::TtlOutOfBounds { .. } => beyond("ttl_ms", "ttl_max_ms"),
        Refusal::TtlDiffers { .. } => invalid("ttl_ms", "; omit it, or send the TTL of the lease"),
        Refusal::LeaseExists => invalid("lease", ""),
        Refusal::RequestMismatch => invalid("request_id", ""),
        Refusal::LimitReached { limit, .. } => {
            let (code, hint) = match limit {
                Limit::TombstonesOfPrincipal => (
                    ErrorCode::QuotaExceeded,
                    "; nothing was applied. Acquire less often, retry later, or have an administrator increase the \
                     quota",
                ),
                Limit::LeasesOfPrincipal | Limit::QueuePlacesOfPrincipal => (
                    ErrorCode::QuotaExceeded,
                    "; nothing was applied. Hold or wait for fewer locks, retry later, or have an \
                     administrator increase the quota",
                ),
                Limit::LocksOfPrincipal => (
                    ErrorCode::QuotaExceeded,
                    "; nothing was applied. Release locks or delete histories that are not needed, retry later, or have an \
                     administrator increase the quota",
                ),
                Limit::Histories => (
                    ErrorCode::LimitReached,
                    "; nothing was applied. Have an administrator delete histories that are not needed",
                ),
                _ => (
                    ErrorCode::LimitReached,
                    "; nothing was applied. Release locks that are not needed, or retry later",
                ),
            };
            Problem {
                retry_after_ms: Some(5000),
                ..plain(code, hint)
            }
        }
        Refusal::LockHeld {
            lock,
            reason,
            queue_length,
        } => {
            let obstacle = obstacle(lock, reason);
            let detail = format!(
                "the lock {}, and {queue_length} requests wait for it; send wait_ms to wait in the queue, or retry \
                 later with a new request_id",
                obstacle.detail
            );
            Problem {
                queue_length: Some(*queue_length),
                ..blocked(Problem::new(ErrorCode::LockHeld, detail), obstacle)
            }
        }
        Refusal::AlreadyHeld { lock, token } => Problem {
            lock: Some(lock.clone()),
            token: Some(*token),
            ..plain(
                ErrorCode::AlreadyHeld,
                "; to exclude each other, two tasks need separate leases",
            )
        },
        Refusal::AlreadyWaiting { lock, request, .. } => Problem {
            lock: Some(lock.clone()),
            request_id: Some(*request),
            ..plain(
                ErrorCode::AlreadyWaiting,
                "; retry that request to continue waiting, or cancel it",
            )
        },
        Refusal::GrantEnded { token } => Problem {
            token: Some(*token),
            ..plain(ErrorCode::GrantEnded, "; acquire with a new request_id")
        },
        Refusal::WaitTimedOut => Problem {
            reason: Some(BlockReason::Queued),
            ..plain(
                ErrorCode::WaitTimeout,
                " without a grant; acquire with a new request_id to wait again",
            )
        },
        Refusal::Cancelled => plain(
            ErrorCode::WaitTimeout,
            " and holds nothing; acquire with a new request_id",
        ),
        Refusal::LeaseEnded { how } => Problem {
            lease_end: Some(lease_end(*how)),
            ..plain(
                ErrorCode::LeaseEnded,
                "; all its locks are lost. Acquire with a new lease",
            )
        },
        Refusal::RunOver(last) => Problem {
            // The record of an old run has none.
            token: Some(last.token).filter(|token| token.0 > 0),
            ..match last.result {
                Some(JobResult::Succeeded) => plain(ErrorCode::RunDone, "; there is nothing to do"),
                Some(JobResult::Failed) => plain(
                    ErrorCode::RunFailed,
                    "; another attempt needs retry_failed, and a max_attempts above the number of this one",
                ),
                None => plain(
                    ErrorCode::RunFailed,
                    "; another attempt needs a larger max_attempts",
                ),
            }
        },
        Refusal::HoldNotRecorded { token } => Problem {
            token: Some(*token),
            ..plain(
                ErrorCode::HoldNotFound,
                "; the lock was not acquired as a job, or the hold is over and no longer in the history",
            )
        },
        Refusal::NotRepeated => plain(ErrorCode::Unauthenticated, ""),
        Refusal::ResultDiffers => invalid("result", ""),
        Refusal::LeaseNeverExpires => invalid(
            "now",
            "; nothing was changed. Stop the holder, and then send `now`: true",
        ),
        Refusal::HistoryInUse { lock } => Problem {
            lock: Some(lock.clone()),
            ..plain(
                ErrorCode::HistoryInUse,
                "; nothing was deleted. Retry when the job has finished",
            )
        },
        Refusal::LeaseNotFound => plain(ErrorCode::LeaseNotFound, "; acquire with a new lease"),
        Refusal::TokenStale { token } => Problem {
            token: Some(*token),
            ..plain(
                ErrorCode::TokenStale,
                ": the lock may have been lost, or the fencing token belongs to another lease",
            )
        },
    }
}

/// Adds to `problem` why the lock cannot be granted.
pub fn blocked(problem: Problem, obstacle: Obstacle) -> Problem {
    Problem {
        lock: Some(obstacle.lock),
        reason: Some(obstacle.reason),
        holder_owner: obstacle.holder_owner,
        holder_lease_id: obstacle.holder_lease_id,
        retry_after_ms: obstacle.remaining_ms,
        ..problem
    }
}

/// Describes why a lock cannot be granted. The field `detail` is a sentence that begins with the lock's name.
pub fn obstacle(lock: &LockName, reason: &LockHeldReason) -> Obstacle {
    let mut holder = None;
    let (reason, remaining_ms, why) = match reason {
        LockHeldReason::Held { lease, owner } => {
            holder = Some((owner, *lease));
            let why = match owner.as_str() {
                "" => format!("is held by lease {lease}"),
                owner => format!("is held by {owner} (lease {lease})"),
            };
            (BlockReason::Held, None, why)
        }
        LockHeldReason::Queued => {
            let why = "is about to be granted to the next waiter";
            (BlockReason::Queued, None, why.to_owned())
        }
        LockHeldReason::Delayed { remaining_ms } => {
            let why = format!(
                "is in its lock delay for another {remaining_ms} ms, because its last holder lost it"
            );
            (BlockReason::Delayed, Some(*remaining_ms), why)
        }
        LockHeldReason::HeldBack {
            remaining_ms: NEVER_MS,
        } => {
            let why = "stays blocked until an administrator frees it, because it was held without a TTL before a restore";
            (BlockReason::HeldBack, None, why.to_owned())
        }
        LockHeldReason::HeldBack { remaining_ms } => {
            let why = format!(
                "stays blocked for another {remaining_ms} ms, because its last holder may not know yet that \
                 it was released by force"
            );
            (BlockReason::HeldBack, Some(*remaining_ms), why)
        }
        LockHeldReason::MinimumHold { remaining_ms } => {
            let why = format!(
                "stays blocked for another {remaining_ms} ms, because the minimum hold of its last holder is not over"
            );
            (BlockReason::MinimumHold, Some(*remaining_ms), why)
        }
    };
    Obstacle {
        lock: lock.clone(),
        reason,
        holder_owner: holder.and_then(|(owner, _)| owner.named()),
        holder_lease_id: holder.map(|(_, lease)| lease),
        remaining_ms,
        detail: format!("{lock} {why}"),
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let problem = self.0;
        let status =
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, Json::new(&*problem)).into_response();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static(PROBLEM_CONTENT_TYPE),
        );
        if let Some(retry_after_ms) = problem.retry_after_ms {
            headers.insert(
                header::RETRY_AFTER,
                HeaderValue::from(retry_after_ms.div_ceil(1000)),
            );
        }
        if problem.code == ErrorCode::Unauthenticated {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(position) = problem.position {
            set_position(&mut response, position);
        }
        response
            .extensions_mut()
            .insert(AnsweredProblem(problem.into()));
        response
    }
}
