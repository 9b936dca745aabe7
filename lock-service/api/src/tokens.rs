//! Access tokens that live in the cluster. Their holders make them: the cluster gets only their hashes.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::number::or_zero;
use crate::text::open_enum;
use crate::{LockName, Position, Principal, TokenHash};

open_enum! {
    /// What an access token allows. Each role includes those before it.
    pub enum TokenRole {
        /// Look at locks, leases and the cluster.
        Read = "read",
        /// Take and release locks.
        Lock = "lock",
        /// End what others hold. On all locks: also change the cluster, and take backups.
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
    /// The SHA-256 of the access token, which must be random: use at least 128 bits.
    pub sha256: TokenHash,
    /// What it allows.
    pub role: TokenRole,
    /// It is valid for locks whose names begin with one of these; if omitted, for all locks.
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
    /// How long the old access token stays valid, in milliseconds. Omitted: it ends at once.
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

/// 200 response of every change of the access tokens: made, by this request or an earlier one.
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
    /// Its name.
    pub name: Principal,
    /// What it allows.
    pub role: TokenRole,
    /// It is valid for locks whose names begin with one of these; if there are none, for all locks.
    pub prefixes: Vec<LockName>,
    /// How long an access token that it replaced is still valid, in milliseconds; absent if none is.
    pub old_valid_ms: Option<u64>,
}

/// 200 response of `GET /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokensResponse {
    /// Whether the answering node requires an access token: because the cluster has one, or because of its own settings.
    pub required: bool,
    /// The access tokens of the cluster, by name. Those in the files of nodes are not among them.
    pub tokens: Vec<TokenView>,
    /// Position of this response.
    pub position: Position,
}
