//! Types that describe headers, paths and responses in the OpenAPI document, and that no client needs.

use lock_api::{
    CancelResult, LockPage, LockResponse, Position, RenewManyResponse, RenewResponse, ResponseBody,
};
use utoipa::{IntoParams, ToSchema};

/// Headers of every request; [`RequestOptions`](super::extract::RequestOptions) decodes them.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "only describes the headers")]
pub struct OptionHeaders {
    /// How long the server may work on this request, in milliseconds. The default is 5,000 plus the request's
    /// `wait_ms`.
    #[param(rename = "palisade-timeout-ms", minimum = 1, maximum = 60_000)]
    timeout_ms: Option<u64>,
    /// The node serves a read only after it has applied this position. Use it to read your own writes on any node.
    #[param(rename = "palisade-min-position")]
    min_position: Option<lock_api::EventPosition>,
}

/// Responses of `POST /v1/renew`.
#[derive(ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only describes the responses")]
pub enum Renewed {
    /// With `leases`.
    Many(RenewManyResponse),
    /// With `lease`.
    One(RenewResponse),
}

/// Responses of `GET /v1/locks`.
#[derive(ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only describes the responses")]
#[expect(clippy::large_enum_variant, reason = "it only describes a response")]
pub enum Locks {
    /// With `prefix`.
    Page(LockPage),
    /// With `name`.
    One(LockResponse),
}

/// A header of `GET /v1/events`.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "only describes the header")]
pub struct LastEventId {
    /// The id of the last event that arrived.
    #[param(rename = "last-event-id")]
    id: Option<lock_api::EventPosition>,
}

/// Query of `GET /metrics/jobs`.
#[derive(serde::Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct JobMetricsQuery {
    /// Only locks whose names have this prefix.
    pub prefix: Option<String>,
    /// With `true`: only jobs that have a due time.
    pub scheduled: Option<bool>,
}

/// The last part of the path `GET /v1/leases/{id}`.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "only describes the path")]
pub struct PathOfLease {
    /// The id of the lease, not its secret.
    id: lock_api::LeaseId,
}

/// The response of `GET /openapi.json`.
#[derive(ToSchema)]
#[schema(value_type = Object)]
#[expect(dead_code, reason = "only describes the response")]
pub struct Document(serde_json::Value);

// `lock_api::CancelResponse` is exhaustive, so a new field there would break released users.
/// 200 response of `POST /v1/cancel`. With every `result`, the cancelled request now holds no lock and does not wait.
#[derive(serde::Serialize, serde::Deserialize, ToSchema)]
pub struct CancelResponse {
    /// What the cancel did.
    pub result: CancelResult,
    /// Position of the cancel.
    pub position: Position,
    /// A human-readable warning, if `lease` was a lease's id instead of its secret. That lease is not affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl ResponseBody for CancelResponse {
    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn decode(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }
}
