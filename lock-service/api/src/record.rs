//! Bodies of the routes that read a node's record of past holds and waits.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::{IntoParams, ToSchema};

use crate::text::open_enum;
use crate::{EventPosition, FencingToken, LeaseId, LockMode, LockName, Owner, Position, Principal};

/// Query of `GET /v1/record`. A span matches if any part of it is within the range of time.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct RecordQuery {
    /// Only this lock.
    pub lock: Option<LockName>,
    /// Only locks whose names have this prefix. Without `lock` and `prefix`: all locks that the caller may read.
    pub prefix: Option<String>,
    /// Only owners whose names begin with this text.
    pub owner: Option<String>,
    /// The start of the range, in milliseconds since 1970. The default is an hour before its end.
    pub since_unix_ms: Option<u64>,
    /// The end of the range, in milliseconds since 1970. The default is now.
    pub until_unix_ms: Option<u64>,
    /// `true` shows only holds that were lost, and waits that failed.
    pub failed: Option<bool>,
    /// `next_cursor` of the previous page.
    pub cursor: Option<Position>,
    /// The maximum number of ended spans in one page: 1 to 1,000. The default is 1,000.
    pub page_size: Option<u64>,
}

open_enum! {
    /// What a lease did during a span.
    pub enum SpanKind {
        /// It held the lock.
        Hold = "hold",
        /// It waited for the lock.
        Wait = "wait",
    }
}

open_enum! {
    /// Why a span ended.
    pub enum SpanEnd {
        /// The holder released the lock.
        Released = "released",
        /// The lease was not renewed within its TTL.
        Expired = "expired",
        /// An administrator released a lock of the lease by force, or revoked the lease.
        Forced = "forced",
        /// The client cancelled its request, revoked its waiting lease, or went away.
        Cancelled = "cancelled",
        /// The wait ended with a grant. Only waits of a second or more are listed.
        Granted = "granted",
        /// The wait reached its deadline.
        TimedOut = "timed_out",
        /// The lock was not free, and the request did not wait.
        Refused = "refused",
        /// Another holder has finished the run that the request waited for.
        RunOver = "run_over",
    }
}

/// The time during which a lease held one lock, or waited for it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Span {
    /// Whether the lease held the lock or waited for it.
    pub kind: SpanKind,
    /// The lock.
    pub lock: LockName,
    /// The mode of the request.
    pub mode: LockMode,
    /// The lease.
    pub lease_id: LeaseId,
    /// Name of the lease's owner.
    pub owner: Option<Owner>,
    /// Name of the access token that created the lease.
    pub access_token: Option<Principal>,
    /// The fencing token of a hold.
    pub token: Option<FencingToken>,
    /// Position at which the request joined the queue. If it did not wait, the position of its response.
    pub queued_position: Position,
    /// When the span began, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// When the span ended, in milliseconds since 1970; absent while it lasts.
    pub ended_unix_ms: Option<u64>,
    /// Why the span ended; absent while it lasts.
    pub end: Option<SpanEnd>,
    /// Position of the span's end; absent while it lasts.
    pub position: Option<Position>,
    /// When the TTL of a hold's lease last began, in milliseconds since 1970: at a renewal, or at the first grant.
    pub renewed_unix_ms: Option<u64>,
    /// TTL of a hold's lease, in milliseconds; absent if the lease never expires.
    pub ttl_ms: Option<u64>,
}

open_enum! {
    /// How a node was stalled.
    pub enum StallKind {
        /// Its process was paused, or got no CPU time.
        Paused = "paused",
        /// It ran, but applied no entry although there were leases: it was cut off, or the cluster could not commit.
        NoCommits = "no_commits",
        /// Its process was not running. After a crash, the start of this time can be up to 10 s early.
        Down = "down",
    }
}

/// A time in which a node could not serve. If a majority was stalled, holders could not renew their leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Stall {
    /// Name of the node.
    pub node: String,
    /// How it was stalled.
    pub kind: StallKind,
    /// The start, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// The end, in milliseconds since 1970.
    pub ended_unix_ms: u64,
}

open_enum! {
    /// Why spans are missing from the record.
    pub enum GapReason {
        /// The node's record had not begun.
        NotBegun = "not_begun",
        /// The node got a snapshot instead of the entries of this time.
        Snapshot = "snapshot",
        /// The disk was full, too slow, or failed.
        Disk = "disk",
        /// The record has reached its size limit, and has dropped spans of busy locks.
        EvictedBusy = "evicted_busy",
        /// The record has reached its size limit, and has dropped spans of quiet locks, but no losses.
        EvictedQuiet = "evicted_quiet",
        /// The record has reached its size limit, and has dropped losses.
        EvictedLosses = "evicted_losses",
    }
}

/// Spans that ended in this time may be missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Gap {
    /// Why they are missing.
    pub reason: GapReason,
    /// The start, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// The end, in milliseconds since 1970.
    pub ended_unix_ms: u64,
}

/// The range of time that a response describes, and what the nodes know of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Coverage {
    /// Name of the node whose record was read: the reachable one with the shortest gaps in this range.
    pub node: String,
    /// The start of the range, in milliseconds since 1970.
    pub since_unix_ms: u64,
    /// The end of the range, in milliseconds since 1970.
    pub until_unix_ms: u64,
    /// The gaps from the start of the range on, oldest first. A gap after the range can hide a span that began within it.
    pub gaps: Vec<Gap>,
    /// The stalls of all nodes that responded, oldest first.
    pub stalls: Vec<Stall>,
    /// Names of the members that did not respond.
    pub unreachable: Vec<String>,
}

/// 200 response of `GET /v1/record`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordPage {
    /// On the first page: the matching spans that have not ended, ordered by lock name. At most 1,000.
    pub current: Vec<Span>,
    /// Whether more than these spans have not ended.
    pub has_more_current: bool,
    /// The matching spans that have ended, the last one first.
    pub spans: Vec<Span>,
    /// Cursor of the next page; absent on the last page.
    pub next_cursor: Option<Position>,
    /// The range of time, with its gaps and stalls.
    pub coverage: Coverage,
    /// Position of this response. The events after it continue the record.
    pub position: EventPosition,
}

/// What the rows of `GET /v1/record/top` are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopBy {
    /// One row for each lock.
    #[default]
    Lock,
    /// One row for each owner.
    Owner,
}

/// Which rows of `GET /v1/record/top` come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopSort {
    /// The most grants.
    #[default]
    Grants,
    /// The largest total of waiting time.
    Wait,
    /// The largest total of holding time.
    Hold,
    /// The most losses.
    Losses,
}

/// Query of `GET /v1/record/top`. It counts the spans of which any part is within the range of time.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct TopQuery {
    /// Only locks whose names have this prefix. The default is all locks that the caller may read.
    pub prefix: Option<String>,
    /// Only owners whose names begin with this text.
    pub owner: Option<String>,
    /// The start of the range, in milliseconds since 1970. The default is an hour before its end.
    pub since_unix_ms: Option<u64>,
    /// The end of the range, in milliseconds since 1970. The default is now.
    pub until_unix_ms: Option<u64>,
    /// What the rows are. The default is `lock`.
    #[param(inline)]
    pub by: Option<TopBy>,
    /// Which rows come first. The default is `grants`.
    #[param(inline)]
    pub sort: Option<TopSort>,
    /// The maximum number of rows: 1 to 1,000. The default is 1,000.
    pub page_size: Option<u64>,
}

/// The sums of the spans of one lock or owner. Times count whole, even if a part of them is outside of the range.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct TopRow {
    /// Name of the lock or the owner; empty for leases without an owner.
    pub name: String,
    /// The number of holds.
    pub grants: u64,
    /// Their total time, in milliseconds.
    pub hold_total_ms: u64,
    /// The longest of them, in milliseconds.
    pub hold_max_ms: u64,
    /// The holds that expired, or were released by force.
    pub losses: u64,
    /// The requests that waited in the queue, or were refused because the lock was not free.
    pub waits: u64,
    /// Their total time, in milliseconds.
    pub wait_total_ms: u64,
    /// The longest of them, in milliseconds.
    pub wait_max_ms: u64,
    /// Those of them that ended without a grant.
    pub failed_waits: u64,
}

/// 200 response of `GET /v1/record/top`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopResponse {
    /// The first rows, in the requested order.
    pub rows: Vec<TopRow>,
    /// Whether the range had more than 100,000 names. The smallest rows were then dropped while counting, so the
    /// figures are lower bounds.
    pub is_approximate: bool,
    /// The range of time, with its gaps and stalls.
    pub coverage: Coverage,
}
