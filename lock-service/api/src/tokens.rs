//! The access tokens that the cluster stores. A client generates an access token, and sends only its hash.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use crate::number::or_zero;
use crate::text::open_enum;
use crate::{LockName, Position, Principal, TokenHash};

/// A JSON Web Key has a secret, which must not reach the cluster.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("it has a private or shared key; give only the issuer's public keys")]
pub struct KeyIsSecret;

/// Fails if this JSON Web Key is private (`d`) or shared (`k`).
#[doc(hidden)]
pub fn check_key_is_public(key: &serde_json::Value) -> Result<(), KeyIsSecret> {
    match key.get("d").or(key.get("k")) {
        Some(_) => Err(KeyIsSecret),
        None => Ok(()),
    }
}

open_enum! {
    /// What an access token allows. Each role includes the roles that are listed before it.
    pub enum TokenRole {
        /// Read locks, leases and the state of the cluster.
        Read = "read",
        /// Acquire and release locks.
        Lock = "lock",
        /// Revoke other clients' leases and force-release their locks. If valid for all locks: also change the cluster
        /// and take backups.
        Admin = "admin",
    }
}

/// An application that gets signed tokens (JWTs) from its platform, such as a pod or a pipeline. Its tokens must have
/// exactly these claims.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `aud`, or one of its entries.
    pub audience: String,
    /// The claim `sub`.
    pub subject: String,
}

impl Workload {
    /// Stands for the workload where other access tokens have their hash. No text has this hash, because UTF-8 never
    /// contains the byte 0xff.
    pub fn hash(&self) -> TokenHash {
        let mut hasher = Sha256::new();
        for part in [&self.issuer, &self.audience, &self.subject] {
            hasher.update([0xff]);
            hasher.update(part);
        }
        TokenHash(hasher.finalize().into())
    }
}

/// Body of `POST /v1/tokens`. It has either `sha256` or `workload`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AddTokenRequest)]
pub struct NewTokenRequest {
    /// The name of the new access token, for quotas, lists and logs.
    pub name: Principal,
    /// What the access token allows.
    pub role: TokenRole,
    /// The access token is valid for locks whose names begin with one of these prefixes. If omitted: for all locks.
    pub prefixes: Option<Vec<LockName>>,
    /// The SHA-256 of the access token. The access token must be random, with at least 128 bits.
    pub sha256: Option<TokenHash>,
    /// With `sha256`: when the access token expires, in milliseconds since 1970. If omitted: never.
    pub expires_unix_ms: Option<u64>,
    /// Accepts this workload's own tokens instead of a secret.
    pub workload: Option<Workload>,
    /// With `workload`: the issuer's public keys, as JSON Web Keys. If omitted, each node fetches them from the issuer.
    pub keys: Option<Vec<serde_json::Value>>,
}

/// Body of `POST /v1/tokens/rotate`. It has either `sha256` or `keys`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RotateTokenRequest)]
pub struct ReplaceTokenRequest {
    /// The name of the access token.
    pub name: Principal,
    /// The SHA-256 of the new access token.
    pub sha256: Option<TokenHash>,
    /// How long the old access token stays valid, in milliseconds. If omitted, it becomes invalid immediately.
    #[serde(default, deserialize_with = "or_zero")]
    pub overlap_ms: u64,
    /// With `sha256`: when the new access token expires, in milliseconds since 1970. If omitted: when the old one would.
    pub expires_unix_ms: Option<u64>,
    /// For a workload: the public keys that replace the old ones immediately, as JSON Web Keys.
    pub keys: Option<Vec<serde_json::Value>>,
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
    /// Identifies its user in logs and quotas.
    pub name: Principal,
    /// What the access token allows.
    pub role: TokenRole,
    /// The access token is valid for locks whose names begin with one of these prefixes. If empty: for all locks.
    pub prefixes: Vec<LockName>,
    /// After a rotation: how long the old access token is still valid, in milliseconds. Absent if it is not valid.
    pub old_valid_ms: Option<u64>,
    /// When the access token expires, in milliseconds since 1970. Absent if it does not.
    pub expires_unix_ms: Option<u64>,
    /// The workload whose own tokens are accepted. Absent if the access token is a secret.
    pub workload: Option<Workload>,
    /// For a workload: how many of its issuer's keys the responding node has.
    pub key_count: Option<u64>,
    /// For a workload: why the responding node could not fetch the issuer's keys on its last attempt.
    pub key_problem: Option<String>,
}

/// 200 response of `GET /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokensResponse {
    /// Whether the responding node requires access tokens, because the cluster has some or its own settings say so.
    pub required: bool,
    /// The access tokens of the cluster, ordered by name. Access tokens in the files of nodes are not listed.
    pub tokens: Vec<TokenView>,
    /// Position of this response.
    pub position: Position,
}
