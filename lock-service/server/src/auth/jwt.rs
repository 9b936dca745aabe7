//! Reads and verifies a workload's token, which is a signed JWT (RFC 7519). Of its header, only `kid` and `alg` are
//! used: a key or URL in a token means nothing.

use std::sync::Arc;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Validation, dangerous, decode, decode_header};
use lock_api::Workload;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::keys::{Key, SUPPORTED_KEYS};
use super::signatures::install_provider;

const MAX_TOKEN_BYTES: usize = 16 * 1_024;
/// The longest issuer, audience or subject.
pub const MAX_CLAIM_BYTES: usize = 1_024;
const MAX_AUDIENCES: usize = 16;
/// How far a node's clock may be behind the issuer's. A new token would otherwise be refused at first. `exp` has no
/// such leeway: a client that is refused reads its next token.
const NOT_BEFORE_LEEWAY_SECONDS: u64 = 60;

/// Why a token is not accepted. A message can quote a claim, but never the token.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    #[error(
        "it is unknown, or was replaced or removed; `palisade token list` shows the names of those in the cluster"
    )]
    Unknown,
    #[error(
        "it is not a well-formed JWT of at most {MAX_TOKEN_BYTES} bytes that is signed with a supported algorithm (`alg`)"
    )]
    Malformed,
    #[error("its claim `{0}` is missing, or has the wrong type or size")]
    BadClaim(&'static str),
    #[error("no access token has its issuer (`iss`) {0:?}")]
    Issuer(String),
    #[error("no access token of the issuer {0:?} has its audience (`aud`) {1:?}")]
    Audience(String, Vec<String>),
    #[error("no access token of the issuer {0:?} and its audience has its subject (`sub`) {1:?}")]
    Subject(String, String),
    #[error("its key (`kid`) is not one of its issuer's keys")]
    UnknownKey,
    #[error("its issuer lists its key (`kid`), but that key cannot be used: {0}")]
    UnusableKey(String),
    #[error(
        "its key (`kid`) is not stored with the access token; store the issuer's current keys with \
         `palisade token rotate NAME --keys FILE`. This takes only signature keys for {SUPPORTED_KEYS}"
    )]
    KeyNotStored,
    #[error("its algorithm (`alg`) is not that of its key; an RSA key without `alg` means RS256")]
    Algorithm,
    #[error("its signature is invalid")]
    Signature,
    #[error(
        "its not-before time (`nbf`) is in the future; compare the clocks of its issuer and this node"
    )]
    NotYetValid,
}

/// What a token says about itself. Nothing of it is proven before [`Unverified::verify`].
#[derive(Clone)]
pub struct Unverified {
    text: String,
    pub key_id: Option<String>,
    pub issuer: String,
    pub audiences: Vec<String>,
    pub subject: String,
    pub expires_unix_ms: u64,
}

impl Unverified {
    pub fn read(token: &str) -> Result<Self, Rejection> {
        if token.split('.').count() != 3 {
            return Err(Rejection::Unknown);
        }
        if token.len() > MAX_TOKEN_BYTES {
            return Err(Rejection::Malformed);
        }
        let header = decode_header(token).map_err(|_| Rejection::Malformed)?;
        let claims: Map<String, Value> =
            dangerous::insecure_decode_claims(token).map_err(|_| Rejection::Malformed)?;
        let text = |claim: &Value| {
            claim
                .as_str()
                .filter(|text| text.len() <= MAX_CLAIM_BYTES)
                .map(str::to_owned)
        };
        let one = |name| {
            claims
                .get(name)
                .and_then(text)
                .ok_or(Rejection::BadClaim(name))
        };
        let audiences = match claims.get("aud") {
            Some(Value::Array(all)) if all.len() <= MAX_AUDIENCES => all
                .iter()
                .map(text)
                .collect::<Option<_>>()
                .ok_or(Rejection::BadClaim("aud")),
            _ => one("aud").map(|only| vec![only]),
        };
        let expires = claims
            .get("exp")
            .and_then(Value::as_f64)
            .filter(|seconds| *seconds >= 0.0);
        Ok(Self {
            text: token.to_owned(),
            key_id: header.kid,
            issuer: one("iss")?,
            audiences: audiences?,
            subject: one("sub")?,
            expires_unix_ms: (expires.ok_or(Rejection::BadClaim("exp"))? * 1_000.0) as u64,
        })
    }

    /// Checks that one of `keys` has signed the token for this workload, and returns that key. Does not compare `exp`
    /// with the clock, because an expired token may still do some things. Takes up to a millisecond for each key.
    pub fn verify(&self, workload: &Workload, keys: Vec<Arc<Key>>) -> Result<Arc<Key>, Rejection> {
        install_provider();
        let mut rejection = Rejection::UnknownKey;
        for key in keys {
            let mut validation = Validation::new(key.algorithm);
            validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
            validation.set_issuer(&[&workload.issuer]);
            validation.set_audience(&[&workload.audience]);
            validation.sub = Some(workload.subject.clone());
            (validation.validate_nbf, validation.validate_exp) = (true, false);
            validation.leeway = NOT_BEFORE_LEEWAY_SECONDS;
            let Err(error) = decode::<IgnoredAny>(&self.text, &key.decoding, &validation) else {
                return Ok(key);
            };
            rejection = match error.kind() {
                ErrorKind::InvalidAlgorithm if matches!(rejection, Rejection::Signature) => {
                    continue;
                }
                ErrorKind::InvalidAlgorithm => Rejection::Algorithm,
                ErrorKind::InvalidSignature => Rejection::Signature,
                ErrorKind::ImmatureSignature => return Err(Rejection::NotYetValid),
                ErrorKind::InvalidClaimFormat(claim) if claim == "nbf" => {
                    return Err(Rejection::BadClaim("nbf"));
                }
                _ => return Err(Rejection::Malformed),
            };
        }
        Err(rejection)
    }
}
