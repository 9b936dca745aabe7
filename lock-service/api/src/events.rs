//! The events of locks. They are streamed as server-sent events, and each event is one JSON object.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay, skip_serializing_none};
use utoipa::{IntoParams, ToSchema};

use crate::text::open_enum;
use crate::{
    FencingToken, InvalidPosition, LeaseId, LockMode, LockName, Owner, Position, RequestId,
};

/// A position with the id of its cluster: `index.ordinal@CLUSTER`. A cluster that is restored from a backup gets a new
/// id, because its positions start again. A position without an id (`index.ordinal`) belongs to the cluster that
/// receives the request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct EventPosition {
    /// The part before the `@`.
    pub position: Position,
    /// The part after the `@`, if there is one.
    pub cluster_id: Option<String>,
}

impl From<Position> for EventPosition {
    /// A position of the cluster that receives the request.
    fn from(position: Position) -> Self {
        Self {
            position,
            cluster_id: None,
        }
    }
}

impl fmt::Display for EventPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cluster_id {
            None => self.position.fmt(f),
            Some(cluster_id) => write!(f, "{}@{cluster_id}", self.position),
        }
    }
}

impl FromStr for EventPosition {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let (position, cluster_id) = match text.split_once('@') {
            None => (text, None),
            Some((_, "")) => return Err(InvalidPosition),
            Some((position, cluster_id)) => (position, Some(cluster_id.to_owned())),
        };
        Ok(Self {
            position: position.parse()?,
            cluster_id,
        })
    }
}

/// Query of `GET /v1/events`: exactly one of `lock` and `prefix`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
    /// Send the events of this lock.
    pub lock: Option<LockName>,
    /// Send the events of all locks whose names have this prefix; the empty prefix means all locks.
    pub prefix: Option<String>,
    /// Send the events after this position. If it is absent, only new events are sent. The header `last-event-id`
    /// overrides this parameter.
    pub after: Option<EventPosition>,
}

open_enum! {
    /// What happened. Also the name of the server-sent event.
    pub enum EventType {
        /// A request was queued. A request with `one_of` has this event and `wait_ended` only for its first lock by name.
        Queued = "queued",
        /// A request was granted its lock.
        Granted = "granted",
        /// A request left the queue without a grant of this lock; `reason` says why.
        WaitEnded = "wait_ended",
        /// A lock was released by its holder; `reason` says which kind of request released it.
        Released = "released",
        /// A lock was lost because its lease expired.
        Expired = "expired",
        /// A lock was lost because an administrator revoked its lease; `reason` says how.
        Forced = "forced",
        /// A holder changed the value of its lock.
        Updated = "updated",
    }
}

open_enum! {
    /// Why a wait, a hold or a lease ended.
    pub enum EndReason {
        /// The wait reached its deadline.
        TimedOut = "timed_out",
        /// The wait was cancelled.
        Cancelled = "cancelled",
        /// The holder released the lock with its fencing token.
        Release = "release",
        /// The request was cancelled after the grant.
        Cancel = "cancel",
        /// The lease was revoked with its secret.
        Revoke = "revoke",
        /// The lease was not renewed within its TTL.
        LeaseExpired = "lease_expired",
        /// The lease was revoked with its secret.
        LeaseRevoked = "lease_revoked",
        /// An acquire had created the lease, and the lease no longer held a lock or waited for a lock.
        LeaseUnused = "lease_unused",
        /// A lock of the lease was released by force.
        LeaseForced = "lease_forced",
        /// An administrator revoked the lease by its id.
        LeaseRevokedById = "lease_revoked_by_id",
        /// The cluster was restored from a backup.
        Restored = "restored",
        /// A request with `one_of` was granted another lock from its list.
        GotOtherLock = "got_other_lock",
        /// Another holder has successfully completed the run that the request waited for.
        RunDone = "run_done",
        /// The run that the request waited for has failed, and the request does not retry it.
        RunFailed = "run_failed",
    }
}

/// An event of one lock. An optional field is present only in the types of events that its description names.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockEvent {
    /// What happened.
    #[serde(rename = "type")]
    pub event_type: EventType,
    /// Position of the event. Events are sent in this order.
    pub position: Position,
    /// The lock whose holders or queue have changed.
    pub lock: LockName,
    /// The lease that holds the lock, waits for it, or has lost it.
    pub lease_id: LeaseId,
    /// Name of the lease's owner (`queued`, `granted`; also `expired` and `forced`, if the node has applied that entry).
    pub owner: Option<Owner>,
    /// Id of the request (`queued`, `granted`, `wait_ended`).
    pub request_id: Option<RequestId>,
    /// The mode of the request (`queued`, `granted`).
    pub mode: Option<LockMode>,
    /// With the mode `permits`: how many permits the request asks for.
    pub permits: Option<u32>,
    /// With the mode `permits`: how many permits the lock has.
    pub limit: Option<u32>,
    /// The fencing token (all types except `queued` and `wait_ended`).
    pub token: Option<FencingToken>,
    /// Position at which the request joined the queue (`queued`, `granted`, `wait_ended`). If the request was granted
    /// immediately, this is the position of its response.
    pub queued_position: Option<Position>,
    /// TTL of the lease, in milliseconds (`granted`); 9007199254740991 if the lease never expires.
    pub ttl_ms: Option<u64>,
    /// Why the wait or the hold ended (`wait_ended`, `released`, `forced`).
    pub reason: Option<EndReason>,
}

/// The data of a server-sent event about a lock.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatedEvent {
    /// What happened.
    #[serde(flatten)]
    pub event: LockEvent,
    /// When the node that sends the stream learned of the event, in milliseconds since 1970. Absent for an event from
    /// before the node started.
    pub unix_ms: Option<u64>,
}

/// Name of the server-sent event that tells the client which position the stream has reached.
pub const HEARTBEAT_EVENT: &str = "heartbeat";
/// Name of the server-sent event that ends a stream. Its data is a [`Problem`](crate::Problem). The code is
/// `position_gone` if the next events are no longer stored. The code is `unauthenticated` or `forbidden` if the access
/// token no longer allows the client to read the events.
pub const PROBLEM_EVENT: &str = "problem";

/// The data of a [`HEARTBEAT_EVENT`]. A stream begins with a heartbeat, and repeats it while there are no events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeartbeatEvent {
    /// All events up to this position have been sent.
    pub position: Position,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_position_may_name_its_cluster() {
        let position = Position {
            index: 7,
            ordinal: 1,
        };
        for (text, cluster_id) in [("7.1@c0ffee", Some("c0ffee")), ("7.1", None)] {
            let place: EventPosition = text.parse().unwrap();
            assert_eq!(place.cluster_id.as_deref(), cluster_id);
            assert_eq!((place.position, &*place.to_string()), (position, text));
        }
        for text in ["", "@c", "7.1@", "7@c"] {
            assert!(text.parse::<EventPosition>().is_err(), "{text}");
        }
    }
}
