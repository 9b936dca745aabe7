//! Header names and content types of the API.

/// Response header: the position (`index.ordinal`) of the response.
pub const POSITION_HEADER: &str = "palisade-position";
/// Response header: [`LEADER_IS_SELF`] at the leader, and the leader's id at other nodes. Absent if the node knows no
/// leader.
pub const LEADER_HEADER: &str = "palisade-leader";
/// The value of [`LEADER_HEADER`] at the leader.
pub const LEADER_IS_SELF: &str = "self";
/// Request header: the node answers a read only after it has applied this position. With this header, clients can read
/// their own writes on any node.
pub const MIN_POSITION_HEADER: &str = "palisade-min-position";
/// Request header: how long the server can work on the request, in milliseconds.
pub const TIMEOUT_HEADER: &str = "palisade-timeout-ms";
/// Request header: any text, which the node copies into the same header of its response. If a client sends a new one
/// with each attempt, it notices when a faulty proxy gives it the response to an earlier attempt.
pub const NONCE_HEADER: &str = "palisade-nonce";
/// Request header: the trace that the request belongs to, a [`TraceParent`](crate::TraceParent). Ignored if
/// it is malformed.
pub const TRACE_PARENT_HEADER: &str = "traceparent";
/// Request header of `GET /v1/events`: the id of the last received event.
pub const LAST_EVENT_ID_HEADER: &str = "last-event-id";
/// Content type of every request body, and of successful responses in JSON.
pub const JSON_CONTENT_TYPE: &str = "application/json";
/// Content type of every error (RFC 9457).
pub const PROBLEM_CONTENT_TYPE: &str = "application/problem+json";
