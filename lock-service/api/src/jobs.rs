//! The bodies of the routes for jobs: holds that the cluster records, and runs that succeed at most once.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::{IntoParams, ToSchema};

use crate::number::{optional, or_zero, positive_ms};
use crate::text::open_enum;
use crate::{
    AcquireRequest, Consistency, EndReason, FencingToken, GrantedResponse, InvalidRequest, LeaseId,
    LeaseSecret, LockName, LockValue, Owner, Position, RequestId, ResultMessage, RunName,
    TimeZoneName,
};

/// How many attempts a run gets, unless a request allows another number.
pub const DEFAULT_MAX_ATTEMPTS: u32 = 3;
/// The dates that a request may have. A date in seconds or microseconds is outside.
const DATES: RangeInclusive<u64> = 1_000_000_000_000..=253_402_300_799_999;

/// Body of `POST /v1/start`: acquires one exclusive lock like `POST /v1/acquire`, and records the hold in the lock's
/// history.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StartRequest {
    /// The lock to acquire.
    pub lock: LockName,
    /// The name of a run (the job's idempotency key), such as a date or a version. If this run has succeeded, or
    /// succeeds while the request waits, the response is `run_done`.
    pub once: Option<RunName>,
    /// With `once`: the response is `run_failed` if the run has had this many attempts; 3 when absent.
    #[serde(default, deserialize_with = "optional")]
    #[schema(minimum = 1)]
    pub max_attempts: Option<u32>,
    /// With `once`: whether to retry after a failed attempt; `false` when absent.
    pub retry_failed: Option<bool>,
    /// If this hold succeeds, the job's next success is due by this time, in milliseconds since 1970. After that, the
    /// job is overdue. It affects only status displays and alerts.
    #[serde(default, deserialize_with = "optional")]
    #[schema(minimum = 1_000_000_000_000_u64, maximum = 253_402_300_799_999_u64)]
    pub next_due_unix_ms: Option<u64>,
    /// With `next_due_unix_ms` and `next_scheduled_unix_ms`: when this run was scheduled to start. This run then has
    /// the same interval between scheduled start and due time as the next run. It may be at most 15 minutes ahead of a
    /// majority of the nodes' clocks.
    #[serde(default, deserialize_with = "optional")]
    #[schema(minimum = 1_000_000_000_000_u64, maximum = 253_402_300_799_999_u64)]
    pub scheduled_unix_ms: Option<u64>,
    /// With `scheduled_unix_ms`: when the next run is scheduled to start.
    #[serde(default, deserialize_with = "optional")]
    #[schema(minimum = 1_000_000_000_000_u64, maximum = 253_402_300_799_999_u64)]
    pub next_scheduled_unix_ms: Option<u64>,
    /// As for `POST /v1/acquire`.
    pub lease: Option<LeaseSecret>,
    /// As for `POST /v1/acquire`.
    #[serde(default, deserialize_with = "positive_ms")]
    pub ttl_ms: Option<u64>,
    /// As for `POST /v1/acquire`.
    #[serde(default, deserialize_with = "Owner::deserialize_named")]
    pub owner: Option<Owner>,
    /// As for `POST /v1/acquire`.
    #[serde(default, deserialize_with = "or_zero")]
    #[schema(value_type = Option<u64>)]
    pub wait_ms: u64,
    /// As for `POST /v1/acquire`.
    pub value: Option<LockValue>,
    /// As for `POST /v1/acquire`.
    #[serde(default, deserialize_with = "optional")]
    pub lock_delay_ms: Option<u64>,
    /// As for `POST /v1/acquire`.
    #[serde(default, deserialize_with = "optional")]
    pub minimum_hold_ms: Option<u64>,
    /// As for `POST /v1/acquire`.
    pub request_id: Option<RequestId>,
}

/// A run that must succeed at most once, and when a request is willing to try it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Once {
    /// The name of the run.
    pub run: RunName,
    /// The request is refused if the run has had this many attempts.
    pub max_attempts: u32,
    /// Unless this is set, the request is refused if the last attempt has recorded a failure.
    pub retry_failed: bool,
}

impl StartRequest {
    /// Turns an acquire into a start. Returns `None` unless it has the field `lock`, and no mode.
    pub fn new(acquire: AcquireRequest, once: Option<Once>) -> Option<Self> {
        let is_plain = acquire.mode.is_none() && acquire.one_of.is_none();
        Some(Self {
            lock: acquire.lock.filter(|_| is_plain)?,
            max_attempts: once.as_ref().map(|once| once.max_attempts),
            retry_failed: once.as_ref().map(|once| once.retry_failed),
            once: once.map(|once| once.run),
            next_due_unix_ms: None,
            scheduled_unix_ms: None,
            next_scheduled_unix_ms: None,
            lease: acquire.lease,
            ttl_ms: acquire.ttl_ms,
            owner: acquire.owner,
            wait_ms: acquire.wait_ms,
            value: acquire.value,
            lock_delay_ms: acquire.lock_delay_ms,
            minimum_hold_ms: acquire.minimum_hold_ms,
            request_id: acquire.request_id,
        })
    }

    fn check_dates(&self) -> Result<(), InvalidRequest> {
        let invalid = |field: &str, why: &str| Err(InvalidRequest::field(field, why));
        let (this, next, due) = (
            self.scheduled_unix_ms,
            self.next_scheduled_unix_ms,
            self.next_due_unix_ms,
        );
        for (field, date) in [
            ("scheduled_unix_ms", this),
            ("next_scheduled_unix_ms", next),
            ("next_due_unix_ms", due),
        ] {
            if date.is_some_and(|date| !DATES.contains(&date)) {
                return invalid(
                    field,
                    "expected milliseconds since 1970, between the years 2001 and 9999",
                );
            }
        }
        match (this, next) {
            (None, None) => Ok(()),
            (None, Some(_)) => invalid("scheduled_unix_ms", "needed with `next_scheduled_unix_ms`"),
            _ if next <= this => invalid(
                "next_scheduled_unix_ms",
                "expected a timestamp after `scheduled_unix_ms`",
            ),
            _ if due < next => invalid(
                "next_due_unix_ms",
                "expected a timestamp at or after `next_scheduled_unix_ms`",
            ),
            _ => Ok(()),
        }
    }

    /// The opposite of [`Self::new`]. The dates are checked, and left out.
    ///
    /// # Errors
    /// If `max_attempts` is 0, if it or `retry_failed` stands without `once`, or if the dates are wrong.
    pub fn into_parts(self) -> Result<(AcquireRequest, Option<Once>), InvalidRequest> {
        self.check_dates()?;
        let invalid = |field: &str, why: &str| Err(InvalidRequest::field(field, why));
        let once = match (self.once, self.max_attempts, self.retry_failed) {
            (_, Some(0), _) => return invalid("max_attempts", "must be at least 1"),
            (None, Some(_), _) => return invalid("max_attempts", "only allowed with `once`"),
            (None, _, Some(_)) => return invalid("retry_failed", "only allowed with `once`"),
            (run, max_attempts, retry_failed) => run.map(|run| Once {
                run,
                max_attempts: max_attempts.unwrap_or(DEFAULT_MAX_ATTEMPTS),
                retry_failed: retry_failed.unwrap_or(false),
            }),
        };
        let acquire = AcquireRequest {
            lease: self.lease,
            ttl_ms: self.ttl_ms,
            owner: self.owner,
            wait_ms: self.wait_ms,
            value: self.value,
            lock_delay_ms: self.lock_delay_ms,
            minimum_hold_ms: self.minimum_hold_ms,
            request_id: self.request_id,
            ..AcquireRequest::exclusive(self.lock)
        };
        Ok((acquire, once))
    }
}

open_enum! {
    /// The state of a run, or of one of its attempts.
    pub enum RunState {
        /// An attempt holds the lock.
        Running = "running",
        /// The holder has recorded a success.
        Succeeded = "succeeded",
        /// The holder has recorded a failure.
        Failed = "failed",
        /// The lock was released or lost without a result. The work may be done in part, or completely.
        Unfinished = "unfinished",
    }
}

/// 200 response of `POST /v1/start`: the lock is granted.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StartedResponse {
    /// The fields of a response of `POST /v1/acquire`.
    #[serde(flatten)]
    pub granted: GrantedResponse,
    /// With `once`: the number of this attempt, from 1.
    pub attempt: Option<u32>,
    /// From the second attempt on: `failed` or `unfinished`. Also `unfinished` for any attempt that may follow one that
    /// a restore has lost.
    pub previous_attempt: Option<RunState>,
}

/// The result that a holder records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobResult {
    /// The work is done.
    Succeeded,
    /// The work has failed.
    Failed,
}

/// Body of `POST /v1/finish`: records the result of a hold from `POST /v1/start`, and releases its lock.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRequest {
    /// The lock that is held.
    pub lock: LockName,
    /// Secret of the lease that holds the lock.
    pub lease: LeaseSecret,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// Whether the work has succeeded.
    pub result: JobResult,
    /// A short human-readable message, such as `exit status 3`.
    pub message: Option<ResultMessage>,
}

/// 200 response of `POST /v1/finish`: this request or an earlier one has recorded the result, and released the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FinishResponse {
    /// As in the request.
    pub token: FencingToken,
    /// As in the request.
    pub result: JobResult,
    /// Position of this response.
    pub position: Position,
}

/// Query of `GET /v1/history`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    /// Show the history of this lock.
    pub lock: LockName,
    /// Show only the attempts of this run, and its state.
    pub run: Option<RunName>,
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

/// An entry in a lock's history: one period for which the lock was held. Timestamps come from the nodes' wall clocks,
/// in milliseconds since 1970.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordedHold {
    /// Name of the lease's owner.
    pub owner: Option<Owner>,
    /// The lease that held the lock.
    pub lease_id: LeaseId,
    /// The grant's fencing token.
    pub token: FencingToken,
    /// The run, if the request had `once`.
    pub run: Option<RunName>,
    /// With `run`: the number of the attempt, from 1.
    pub attempt: Option<u32>,
    /// When the lock was granted.
    pub began_unix_ms: u64,
    /// When the lock was released or lost; absent while the lock is held.
    pub ended_unix_ms: Option<u64>,
    /// How long the lock was held, or has been held so far, in milliseconds of cluster time.
    pub duration_ms: u64,
    /// How the lock was released or lost; absent while the lock is held.
    pub end: Option<EndReason>,
    /// What the holder has recorded, if anything.
    pub result: Option<JobResult>,
    /// The holder's result message.
    pub message: Option<ResultMessage>,
    /// Why the lock was taken, or why there is no result.
    pub note: Option<ResultMessage>,
    /// As in the request. A request without schedule timestamps inherits those of an earlier attempt of its run.
    pub next_due_unix_ms: Option<u64>,
    /// As in the request.
    pub scheduled_unix_ms: Option<u64>,
    /// As in the request.
    pub next_scheduled_unix_ms: Option<u64>,
    /// `true` if at least one run was missed just before this hold; absent otherwise, and outside of `holds`.
    pub follows_missed_run: Option<bool>,
}

/// Whether a job is on schedule, at the wall-clock time of the response.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct JobHealth {
    /// When the next success is due, in milliseconds since 1970; absent without a schedule, and for a retired job.
    pub due_unix_ms: Option<u64>,
    /// Whether the due time has passed.
    pub overdue: bool,
    /// Whether the holder has run past the due time. Without a due time: whether it has run for more than an hour, and
    /// twice as long as the slowest success in the history.
    pub hanging: bool,
    /// Whether an administrator has retired the job.
    pub retired: bool,
    /// The time zone in which the job names its runs, if one is stored.
    pub time_zone: Option<TimeZoneName>,
    /// When the cluster was restored from a backup, in milliseconds since 1970. The history can lack attempts from
    /// before that. Absent in a list of histories.
    pub restored_unix_ms: Option<u64>,
}

/// The stored state of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunView {
    /// The state of its last attempt.
    pub state: RunState,
    /// How many attempts it has had.
    pub attempts: u32,
    /// The fencing token of its last attempt; 0 if the run is not among the last 1,000 of its lock.
    pub token: FencingToken,
}

/// 200 response of `GET /v1/history`. A lock without a history has no holds.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryResponse {
    /// As in the query.
    pub lock: LockName,
    /// The last 100 recorded holds, newest first.
    pub holds: Vec<RecordedHold>,
    /// The last hold of the lock that has recorded a success, even if it is no longer in `holds`.
    pub last_success: Option<RecordedHold>,
    /// The run of the query; absent if it has had no attempt, or its state was deleted.
    pub run: Option<RunView>,
    /// Whether the job is on schedule.
    #[serde(flatten)]
    pub health: JobHealth,
    /// The wall-clock time, in milliseconds since 1970: the earliest that is not behind a majority of the nodes' clocks.
    pub unix_ms: u64,
    /// Position of this response.
    pub position: Position,
}

/// Query of `GET /v1/histories`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct HistoriesQuery {
    /// List locks whose names have this prefix; all locks when absent.
    pub prefix: Option<String>,
    /// `next_cursor` of the previous page.
    pub cursor: Option<LockName>,
    /// The maximum number of locks in one page: 1 to 1,000. The default is 1,000.
    pub page_size: Option<u64>,
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

/// A lock that has a history.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistorySummary {
    /// The name of the lock.
    pub lock: LockName,
    /// Its newest recorded hold.
    pub last_hold: Option<RecordedHold>,
    /// The time of its last success, in milliseconds since 1970.
    pub last_success_unix_ms: Option<u64>,
    /// Whether the job is on schedule.
    #[serde(flatten)]
    pub health: JobHealth,
}

/// 200 response of `GET /v1/histories`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryPage {
    /// Ordered by name.
    pub histories: Vec<HistorySummary>,
    /// The `cursor` of the next page; absent on the last page.
    pub next_cursor: Option<LockName>,
    /// The responding node's wall-clock time, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Position of this response.
    pub position: Position,
}

/// Body of `POST /v1/history/forget`. Deletes stored run state, so that a run can be executed again.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForgetRequest {
    /// The lock whose history is changed.
    pub lock: LockName,
    /// Delete only this run's state, and keep the recorded holds. When absent, the whole history is deleted, with all
    /// runs.
    pub run: Option<RunName>,
}

/// 200 response of `POST /v1/history/forget`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ForgetResponse {
    /// Whether there was such a history or run until this request.
    pub existed: bool,
    /// Position of the change.
    pub position: Position,
}

/// Body of `POST /v1/histories/forget`: deletes old histories, whose runs can then run again. One request looks at up
/// to 500 histories. It keeps those that are in use, and those of jobs that have a due time.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForgetOldRequest {
    /// Only locks whose names have this prefix.
    pub prefix: String,
    /// Only histories whose lock was last held before this time, in milliseconds since 1970.
    pub ended_before_unix_ms: u64,
    /// With `true`, nothing is deleted, and the response says what would be.
    pub dry_run: Option<bool>,
    /// `next_cursor` of the previous response.
    pub cursor: Option<LockName>,
}

/// 200 response of `POST /v1/histories/forget`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ForgetOldResponse {
    /// The locks whose histories this request has deleted.
    pub forgotten: Vec<LockName>,
    /// How many old histories were kept, because they are in use or have a due time.
    pub kept: u64,
    /// The `cursor` of the next request; absent after the last history.
    pub next_cursor: Option<LockName>,
    /// Position of this response.
    pub position: Position,
}

/// Body of `POST /v1/history/note`: sets the note of a recorded hold that has no result. The lock need not be held any
/// more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NoteRequest {
    /// The lock of the hold.
    pub lock: LockName,
    /// Secret of the lease of the hold.
    pub lease: LeaseSecret,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// A short human-readable message, such as `killed by SIGKILL`.
    pub note: ResultMessage,
}

/// 200 response of `POST /v1/history/note`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NoteResponse {
    /// Position of the change.
    pub position: Position,
}

/// Body of `POST /v1/history/retire`: turns off the job's overdue alert until a request has `next_due_unix_ms` again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RetireRequest {
    /// The lock of the job. Its history and its runs stay.
    pub lock: LockName,
}

/// 200 response of `POST /v1/history/retire`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetireResponse {
    /// Whether the lock has a history. If not, nothing was changed.
    pub existed: bool,
    /// Position of the change.
    pub position: Position,
}

/// Body of `POST /v1/history/time-zone`: stores the time zone in which a job names its runs. `palisade lock` reads it
/// from the history, and does not start if its own zone gives another run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TimeZoneRequest {
    /// The lock of the job.
    pub lock: LockName,
    /// A name from the tz database.
    pub time_zone: TimeZoneName,
}

/// 200 response of `POST /v1/history/time-zone`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimeZoneResponse {
    /// Whether the lock has a history. If not, nothing was changed.
    pub existed: bool,
    /// Position of the change.
    pub position: Position,
}
