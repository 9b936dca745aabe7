//! Fence checks: whether a lock is still held with a fencing token.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::{IntoParams, ToSchema};

use crate::Consistency;
use crate::text::open_enum;
use crate::{FencingToken, LockName, Position};

/// Query of `GET /v1/fence`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct FenceQuery {
    /// The lock that guards the resource.
    pub lock: LockName,
    /// The fencing token to check.
    pub token: FencingToken,
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

open_enum! {
    /// The result of a fence check.
    pub enum FenceVerdict {
        /// 200: the fencing token was current at `position`, but it may be stale when the response arrives. To be
        /// certain, the protected resource itself must store the largest fencing token that it has seen.
        Current = "current",
        /// 409: the lock was released or lost, so the fencing token will never be current again.
        Superseded = "superseded",
        /// 404: the fencing token is larger than all fencing tokens issued up to `position`.
        Unknown = "unknown",
    }
}

/// Response of `GET /v1/fence`. The status is 200, 409 or 404, depending on `verdict`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FenceResponse {
    /// The result.
    pub verdict: FenceVerdict,
    /// As in the request.
    pub lock: LockName,
    /// As in the request.
    pub token: FencingToken,
    /// Position of this response.
    pub position: Position,
    /// With `consistency=stale`: how old the data can be, in milliseconds, if the node knows.
    pub stale_by_ms: Option<u64>,
}

impl FenceVerdict {
    /// The HTTP status of the response.
    pub fn status(&self) -> u16 {
        match self {
            Self::Current => 200,
            Self::Superseded => 409,
            Self::Unknown | Self::Other(_) => 404,
        }
    }
}

/// Body of `POST /v1/fence`. All checks are evaluated against the same state, at one position.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FenceBatchRequest {
    /// The fencing tokens to check, 1 to 1,024.
    pub checks: Vec<FenceCheck>,
    /// Whether stale data is acceptable.
    pub consistency: Option<Consistency>,
}

/// A fencing token to check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "an object such as {\"lock\": \"jobs/a\", \"token\": 7}"
)]
pub struct FenceCheck {
    /// The lock that guards the resource.
    pub lock: LockName,
    /// The fencing token to check.
    pub token: FencingToken,
}

/// 200 response of `POST /v1/fence`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FenceBatchResponse {
    /// One result for each check, in the order of the request.
    pub answers: Vec<FenceAnswer>,
    /// Position of this response.
    pub position: Position,
    /// With `consistency=stale`: how old the data can be, in milliseconds, if the node knows.
    pub stale_by_ms: Option<u64>,
}

/// The result for one fencing token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FenceAnswer {
    /// The result.
    pub verdict: FenceVerdict,
    /// As in the request.
    pub lock: LockName,
    /// As in the request.
    pub token: FencingToken,
}
