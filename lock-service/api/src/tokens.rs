//! The access tokens that the cluster stores. A client generates an access token, and sends only its hash.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::number::or_zero;
use crate::text::open_enum;
use crate::{LockName, Position, Principal, TokenHash};

open_enum! {
    /// What an access token allows. Each role includes the roles that are listed before it.
    pub enum TokenRole {
        /// Read locks, leases and the state of the cluster.
        Read = "read",
        /// Acquire and release locks.
        Lock = "lock",
        /// End the leases and locks of other clients. If valid for all locks: also change the cluster and take backups.
        Admin = "admin",
    }
}

/// Body of `POST /v1/tokens`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddTokenRequest {
    /// The name of the new access token, for quotas, lists and logs.
    pub name: Principal,
    /// The SHA-256 of the access token. The access token must be random, with at least 128 bits.
    pub sha256: TokenHash,
    /// What the access token allows.
    pub role: TokenRole,
    /// The access token is valid for locks whose names begin with one of these prefixes. If omitted: for all locks.
    pub prefixes: Option<Vec<LockName>>,
}

/// Body of `POST /v1/tokens/rotate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateTokenRequest {
    /// The name of the access token.
    pub name: Principal,
    /// The SHA-256 of the new access token.
    pub sha256: TokenHash,
    /// How long the old access token stays valid, in milliseconds. If omitted, it becomes invalid immediately.
    #[serde(default, deserialize_with = "or_zero")]
    pub overlap_ms: u64,
}

/// Body of `POST /v1/tokens/remove`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveTokenRequest {
    /// The name of the access token.
    pub name: Principal,
}

/// 200 response of every change of the access tokens: this request or an earlier request has made the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokensChangedResponse {
    /// Whether an earlier request had made this change.
    pub repeated: bool,
    /// Names of members that have not confirmed the change yet. They apply it before they change anything else.
    pub unconfirmed: Vec<String>,
    /// Position of this response.
    pub position: Position,
}

/// An access token.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenView {
    /// Stands for its user in logs and quotas.
    pub name: Principal,
    /// What the access token allows.
    pub role: TokenRole,
    /// The access token is valid for locks whose names begin with one of these prefixes. If empty: for all locks.
    pub prefixes: Vec<LockName>,
    /// After a rotation: how long the old access token is still valid, in milliseconds. Absent if it is not valid.
    pub old_valid_ms: Option<u64>,
}

/// 200 response of `GET /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokensResponse {
    /// Whether the answering node requires access tokens, because the cluster has some or its own settings say so.
    pub required: bool,
    /// The access tokens of the cluster, ordered by name. Access tokens in the files of nodes are not listed.
    pub tokens: Vec<TokenView>,
    /// Position of this response.
    pub position: Position,
}
