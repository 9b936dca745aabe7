//! Finds the access token for a workload's own token, and remembers which tokens are verified.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lock_api::{TokenHash, Workload};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::issuers::Issuer;
use super::jwt::{Rejection, Unverified};
use super::keys::{Key, KeySet};
use super::roles::{Caller, TokenOwner, Trust, Verified};
use super::{Auth, IssuerAccess, Tokens};

/// How many verified tokens a node remembers. Each needs about 150 bytes.
const MAX_VERIFIED: usize = 100_000;
/// How long a token waits for the check of its signature.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// By the hash of the token.
    verified: Mutex<HashMap<TokenHash, Arc<Verified>>>,
    issuers: Mutex<BTreeMap<String, Arc<Issuer>>>,
    /// Locked while a signature is checked, so that bad tokens keep at most one thread busy.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// An issuer whose keys this node cannot fetch.
#[derive(Clone, Debug)]
pub struct FailingIssuer {
    pub issuer: String,
    pub cause: String,
    pub failing_for: Duration,
    /// How many keys the node still accepts.
    pub known_keys: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(
        "this node does not know the key (`kid`) of this token, and cannot fetch the signing keys of its issuer now; \
         `palisade token list` says why"
    )]
    IssuerUnavailable,
    #[error("too many tokens are waiting for signature verification; retry, or ask another node")]
    Overloaded,
    #[error("signature verification failed: {0}")]
    Failed(#[from] tokio::task::JoinError),
}

impl Tokens {
    /// Finds the access token that the claims name. Of several audiences, the first one counts that has an access token.
    fn find_workload(&self, token: &Unverified) -> Result<Arc<TokenOwner>, Rejection> {
        let first_from = |audience: &str, subject: &str| {
            let (issuer, audience, subject) = (
                token.issuer.clone(),
                audience.to_owned(),
                subject.to_owned(),
            );
            let first = self
                .workloads
                .range(
                    Workload {
                        issuer,
                        audience,
                        subject,
                    }..,
                )
                .next();
            first.filter(|(found, _)| found.issuer == token.issuer)
        };
        let mut audiences = token.audiences.iter();
        let exact = audiences.clone().find_map(|audience| {
            first_from(audience, &token.subject)
                .filter(|(found, _)| found.audience == *audience && found.subject == token.subject)
        });
        if let Some((_, owner)) = exact {
            Ok(owner.clone())
        } else if first_from("", "").is_none() {
            Err(Rejection::Issuer(token.issuer.clone()))
        } else if audiences.any(|audience| {
            first_from(audience, "").is_some_and(|(found, _)| found.audience == *audience)
        }) {
            Err(Rejection::Subject(
                token.issuer.clone(),
                token.subject.clone(),
            ))
        } else {
            Err(Rejection::Audience(
                token.issuer.clone(),
                token.audiences.clone(),
            ))
        }
    }
}

impl Auth {
    /// Verifies a token with the access tokens and keys that this node has. For an unknown key, it asks the
    /// issuer if `may_fetch` allows that, and otherwise fails with [`VerifyError::IssuerUnavailable`].
    pub async fn verify(&self, text: &str, may_fetch: bool) -> Result<Caller, VerifyError> {
        let token = Unverified::read(text)?;
        let owner = self.tokens.borrow().find_workload(&token)?;
        let trust = owner.trust.as_ref().ok_or(Rejection::Unknown)?;
        let known = self.keys_of(trust);
        let mut checked = self.check_signature(&token, trust, &known).await?;
        if trust.keys.is_none()
            && let Err(Rejection::UnknownKey | Rejection::Signature | Rejection::Algorithm) =
                checked
        {
            let (issuer, id) = (self.issuer(&token.issuer), token.key_id.as_deref());
            if id.is_some() && known.all().any(|key| key.fits(id)) {
                // It is probably forged. But if the issuer has a new key with the old id, the client's retry gets in.
                issuer.fetch_soon();
            } else if may_fetch {
                let is_fetched = issuer.wait_for_key(id, &known).await;
                let keys = issuer.keys();
                if keys != known {
                    checked = self.check_signature(&token, trust, &keys).await?;
                }
                if checked.is_err() && !is_fetched {
                    return Err(VerifyError::IssuerUnavailable);
                }
            } else {
                return Err(VerifyError::IssuerUnavailable);
            }
        }
        let key = checked.map_err(|rejection| match rejection {
            Rejection::UnknownKey if trust.keys.is_some() => Rejection::KeyNotStored,
            Rejection::UnknownKey => {
                let why = self.keys_of(trust).why_unusable(token.key_id.as_deref());
                why.map_or(Rejection::UnknownKey, Rejection::UnusableKey)
            }
            other => other,
        })?;
        let verified = Arc::new(Verified {
            workload: owner.hash,
            key,
            expires_unix_ms: token.expires_unix_ms,
        });
        let mut all = self.verifier.verified.lock();
        if all.len() >= MAX_VERIFIED {
            all.clear();
        }
        all.insert(TokenHash::of(text), verified.clone());
        drop(all);
        // The access token may have changed meanwhile.
        Ok(self.workload_caller(verified).ok_or(Rejection::Unknown)?)
    }

    async fn check_signature(
        &self,
        token: &Unverified,
        trust: &Trust,
        keys: &KeySet,
    ) -> Result<Result<Arc<Key>, Rejection>, VerifyError> {
        let keys: Vec<_> = keys
            .all()
            .filter(|key| key.fits(token.key_id.as_deref()))
            .cloned()
            .collect();
        if keys.is_empty() {
            return Ok(Err(Rejection::UnknownKey));
        }
        let turn = timeout(TURN_TIMEOUT, self.verifier.turn.clone().lock_owned()).await;
        let turn = turn.map_err(|_| VerifyError::Overloaded)?;
        let (token, workload) = (token.clone(), trust.workload.clone());
        let checked = spawn_blocking(move || {
            let _turn = turn;
            token.verify(&workload, keys)
        });
        Ok(checked.await?)
    }

    /// Returns the caller whose token, with this hash, this node has verified before.
    pub(super) fn verified_caller(&self, hash: TokenHash) -> Option<Caller> {
        let verified = self.verifier.verified.lock().get(&hash).cloned();
        self.workload_caller(verified?)
    }

    /// `None` if the access token was removed, or no longer has the token's key.
    pub(super) fn workload_caller(&self, token: Arc<Verified>) -> Option<Caller> {
        let owner = self.tokens.borrow().cluster.get(&token.workload)?.clone();
        let has_key = self
            .keys_of(owner.trust.as_ref()?)
            .all()
            .any(|key| *key == token.key);
        has_key.then_some(Caller::Workload(owner, token))
    }

    pub(super) fn is_key_withdrawn(&self, trust: &Trust, token: &Verified) -> bool {
        let is_withdrawn = !self.keys_of(trust).keys.contains(&token.key);
        if is_withdrawn && trust.keys.is_none() {
            // During a rotation, an issuer's servers can list different keys for a while.
            self.issuer(&trust.workload.issuer).fetch_soon();
        }
        is_withdrawn
    }

    /// Returns how many keys this node has for a workload, and why it cannot fetch them.
    pub fn key_status(&self, workload: &Workload) -> (usize, Option<String>) {
        let owner = self.tokens.borrow().workloads.get(workload).cloned();
        let Some(trust) = owner.as_ref().and_then(|owner| owner.trust.as_ref()) else {
            return (0, None);
        };
        let issuer = trust.keys.is_none().then(|| self.issuer(&workload.issuer));
        (
            self.keys_of(trust).keys.len(),
            issuer.and_then(|issuer| issuer.problem()),
        )
    }

    pub fn failing_issuers(&self) -> Vec<FailingIssuer> {
        let issuers = self.verifier.issuers.lock();
        let failing = issuers.iter().filter_map(|(name, issuer)| {
            Some(FailingIssuer {
                cause: issuer.problem()?,
                failing_for: issuer.failing_since()?.elapsed(),
                known_keys: issuer.keys().keys.len(),
                issuer: name.clone(),
            })
        });
        failing.collect()
    }

    fn keys_of(&self, trust: &Trust) -> Arc<KeySet> {
        let fetched = || self.issuer(&trust.workload.issuer).keys();
        trust.keys.clone().unwrap_or_else(fetched)
    }

    fn issuer(&self, name: &str) -> Arc<Issuer> {
        let mut issuers = self.verifier.issuers.lock();
        let known = issuers.get(name).cloned();
        known.unwrap_or_else(|| issuers.entry(name.to_owned()).or_default().clone())
    }

    /// Runs a task for each issuer whose keys must be fetched. Never returns.
    pub async fn keep_issuer_keys(self: Arc<Self>, access: IssuerAccess, data_directory: PathBuf) {
        let (mut tokens, mut tasks) = (self.tokens.subscribe(), BTreeMap::new());
        loop {
            let needed: BTreeSet<String> = (tokens.borrow_and_update().workloads.values())
                .filter_map(|owner| owner.trust.as_ref().filter(|trust| trust.keys.is_none()))
                .map(|trust| trust.workload.issuer.clone())
                .collect();
            tasks.retain(|name, _| needed.contains(name));
            self.verifier
                .issuers
                .lock()
                .retain(|name, _| needed.contains(name));
            for name in needed {
                tasks.entry(name).or_insert_with_key(|name| {
                    let keep = self.issuer(name).keep_keys(
                        name.clone(),
                        access.clone(),
                        data_directory.clone(),
                    );
                    AbortOnDropHandle::new(tokio::spawn(keep))
                });
            }
            // Cannot fail, as `self` has the sender.
            let _ = tokens.changed().await;
        }
    }
}
