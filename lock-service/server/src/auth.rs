//! Authentication: [`Auth`] stores the access tokens, and finds the [`Caller`] for one. `roles` says what a caller may do.
//!
//! An access token is valid if its SHA-256 hash is in the lock table or in this node's --auth-file. Neither stores the
//! access tokens themselves. The node reloads the file. If that fails, the old entries stay valid. Access tokens
//! are never logged.
//!
//! A workload's access token is no secret. It names an issuer, an audience and a subject, and the workload sends a token
//! that the issuer has signed: see `workloads`.
//!
//! An expired token still has a [`Caller`], because a hold outlives its token. Each port asks [`Auth::expiry`].
//!
//! Requests need an access token if the lock table has access tokens, or if this node has --auth-file or
//! --initial-admin.

mod discovery;
mod file;
mod issuers;
mod jwt;
mod keys;
mod roles;
mod signatures;
mod workloads;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lock_api::{Principal, TokenHash, Workload};
pub use lock_model::Role;
use lock_model::{AccessToken, AccessTokens, LockTable, TokenChange, TokenTerms};
use parking_lot::Mutex;
use tokio::sync::watch;
use user_input::{Contents, Reload, Reloadable};

pub use self::discovery::{IssuerAccess, IssuerFile, discovery_address};
pub use self::file::make_token;
use self::file::{FileTokens, load_file, read_file};
pub use self::jwt::{MAX_CLAIM_BYTES, Rejection};
pub use self::keys::KeySet;
use self::roles::Trust;
pub use self::roles::{Caller, FileRole, TokenOwner};
use self::workloads::Verifier;
pub use self::workloads::{FailingIssuer, VerifyError};
use crate::cluster_clock::unix_ms;
use crate::files::{Trigger, is_stream};
use crate::telemetry::metrics::auth_file_loaded;

/// The name of a new cluster's first access token.
const ADMIN: &str = "admin";

/// Why this token cannot acquire new locks.
#[derive(Debug, thiserror::Error)]
pub enum Expiry {
    #[error("it has expired at {}", humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(*unix_ms)))]
    Secret { unix_ms: u64 },
    #[error("it has expired (`exp`) at {}", humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(*unix_ms)))]
    Signed { unix_ms: u64 },
    #[error("its issuer has withdrawn its key (`kid`)")]
    KeyWithdrawn,
}

#[derive(Debug, Default)]
pub struct Auth {
    /// The --auth-file, and the number of its entries.
    file: Option<(PathBuf, Reloadable<usize, 1>)>,
    /// What the last reload has read.
    last_read: Mutex<Option<Contents<1>>>,
    tokens: watch::Sender<Tokens>,
    verifier: Verifier,
}

type Owners = HashMap<TokenHash, Arc<TokenOwner>>;

#[derive(Debug, Default)]
struct Tokens {
    /// The access tokens in the file; `None` without a file.
    file: Option<FileTokens>,
    /// The access tokens in the lock table.
    cluster: Owners,
    /// Those of `cluster` that belong to workloads.
    workloads: BTreeMap<Workload, Arc<TokenOwner>>,
    /// The access tokens from which `cluster` was made.
    cluster_source: AccessTokens,
    has_lock_table: bool,
    /// The first administrator. This access token is valid only while the lock table has no access tokens, because the
    /// cluster may replace it later.
    initial_admin: Option<Arc<TokenOwner>>,
}

impl Tokens {
    fn find(&self, hash: TokenHash) -> Option<Caller> {
        let has_none = self.has_lock_table && self.cluster_source.is_empty();
        let initial = self
            .initial_admin
            .iter()
            .filter(|admin| has_none && admin.hash == hash);
        self.file
            .iter()
            .filter_map(|file| file.owners.get(&hash))
            .chain(
                self.cluster
                    .get(&hash)
                    .filter(|owner| owner.trust.is_none()),
            )
            .chain(initial)
            .next()
            .cloned()
            .map(Caller::TokenOwner)
    }

    fn are_required(&self) -> bool {
        self.file.is_some() || self.initial_admin.is_some() || !self.cluster_source.is_empty()
    }
}

impl Auth {
    /// Reads the --auth-file at `path`, if any. `initial_admin` is the hash in --initial-admin. Blocking.
    pub fn open(path: Option<&Path>, initial_admin: Option<TokenHash>) -> anyhow::Result<Self> {
        let initial_admin = initial_admin.map(administrator).transpose()?;
        let (source, file) = if let Some(path) = path {
            let contents = read_file(path).map_err(anyhow::Error::msg)?;
            let file = load_file(path, &contents, initial_admin.is_some())?;
            let entries = Reloadable::new(contents, file.entries);
            (Some((path.to_owned(), entries)), Some(file))
        } else {
            auth_file_loaded([0; 32]);
            (None, None)
        };
        Ok(Self {
            file: source,
            last_read: Mutex::default(),
            tokens: watch::Sender::new(Tokens {
                file,
                initial_admin,
                ..Tokens::default()
            }),
            verifier: Verifier::default(),
        })
    }

    /// Uses the file if it has changed, and logs the result. If it is unusable, the old access tokens stay valid.
    /// Blocking.
    pub fn reload(&self, trigger: Trigger) {
        let Some((path, entries)) = &self.file else {
            return;
        };
        match trigger {
            Trigger::Hangup => entries.invalidate(),
            Trigger::Poll if is_stream(path) => return,
            Trigger::Poll => {}
        }
        // A half-written file can be valid, and lack an entry or its prefixes. So a poll must see the same file twice.
        let read = read_file(path);
        let before = std::mem::replace(&mut *self.last_read.lock(), read.clone().ok());
        if trigger == Trigger::Poll && before.as_ref() != read.as_ref().ok() {
            return;
        }
        let has_initial_admin = self.tokens.borrow().initial_admin.is_some();
        let load = |contents: &Contents<1>| {
            // With `program > FILE`, the file is empty until the program has its output.
            let is_truncated = trigger == Trigger::Poll && contents[0].is_empty();
            let may_be_empty = has_initial_admin && !is_truncated;
            let file = load_file(path, contents, may_be_empty).map_err(|it| format!("{it:#}"))?;
            let entries = file.entries;
            self.tokens.send_modify(|tokens| tokens.file = Some(file));
            Ok(entries)
        };
        match entries.reload(|| read, load) {
            Reload::Unchanged => {}
            Reload::Done => {
                tracing::info!(entries = entries.current(), "reloaded the access tokens")
            }
            Reload::Failed(why) => {
                tracing::error!("cannot reload the access tokens, the old ones stay valid: {why}");
            }
        }
    }

    /// Returns a hash of the file's entries, by which nodes can be compared. Returns `None` without a file.
    pub fn file_fingerprint(&self) -> Option<String> {
        let tokens = self.tokens.borrow();
        tokens
            .file
            .as_ref()
            .map(|file| TokenHash(file.fingerprint).to_string())
    }

    /// Returns the change that adds the --initial-admin to the lock table. Returns `None` without this setting, or if
    /// the lock table already has access tokens.
    pub fn initial_admin_change(&self) -> Option<TokenChange> {
        let tokens = self.tokens.borrow();
        tokens
            .initial_admin
            .as_ref()
            .filter(|_| tokens.cluster_source.is_empty())
            .map(|admin| TokenChange::Add {
                name: admin.name.clone(),
                hash: admin.hash,
                role: Role::Admin,
                prefixes: Vec::new(),
            })
    }

    /// Copies the cluster's access tokens from the lock table. The cost depends on how many access tokens have changed,
    /// not on how many exist.
    pub fn update_from(&self, table: &LockTable) {
        let (new, has_lock_table) = (table.access_tokens(), table.cluster_id().is_some());
        let is_old = |tokens: &Tokens| {
            tokens.cluster_source.is_same(new) && tokens.has_lock_table == has_lock_table
        };
        if is_old(&self.tokens.borrow()) {
            return;
        }
        self.tokens.send_modify(|tokens| {
            let before = tokens.cluster_source.clone();
            // Remove all old ones first, because a snapshot can move a hash from one name to another.
            let ended = new
                .changed_since(&before)
                .filter_map(|name| before.get(name));
            for hash in ended.flat_map(|token| token.hashes()) {
                if let Some(trust) = tokens
                    .cluster
                    .remove(&hash)
                    .as_ref()
                    .and_then(|owner| owner.trust.as_ref())
                {
                    tokens.workloads.remove(&trust.workload);
                }
            }
            let begun = new
                .changed_since(&before)
                .filter_map(|name| Some(owners(name, new.get(name)?)));
            for owner in begun.flatten() {
                if let Some(trust) = &owner.trust {
                    tokens
                        .workloads
                        .insert(trust.workload.clone(), owner.clone());
                }
                tokens.cluster.insert(owner.hash, owner);
            }
            tokens.cluster_source = new.clone();
            tokens.has_lock_table = has_lock_table;
        });
    }

    /// Whether requests need an access token. `None` if that is unknown, because this node has not received the lock
    /// table.
    pub fn requires_token(&self) -> Option<bool> {
        let tokens = self.tokens.borrow();
        (tokens.has_lock_table || tokens.are_required()).then(|| tokens.are_required())
    }

    /// Without the lock table, this node knows only the access tokens of its file.
    pub fn has_lock_table(&self) -> bool {
        self.tokens.borrow().has_lock_table
    }

    /// Returns the caller who owns this access token, which may have expired. `None` if it is unknown, or is a workload's
    /// token that [`Self::verify`] has not seen.
    pub fn caller(&self, token: Option<&str>) -> Option<Caller> {
        match (self.requires_token(), token) {
            (Some(false), _) => Some(Caller::Anyone),
            (_, Some("") | None) => None,
            (_, Some(token)) => {
                let hash = TokenHash::of(token);
                let found = self.tokens.borrow().find(hash);
                found.or_else(|| self.verified_caller(hash))
            }
        }
    }

    /// Returns why the caller may only continue what it has begun, or `None` if its token is fully valid.
    pub fn expiry(&self, caller: &Caller) -> Option<Expiry> {
        let past = |date: Option<u64>| date.filter(|date| *date <= unix_ms());
        match caller {
            Caller::Anyone => None,
            Caller::TokenOwner(owner) => {
                past(owner.expires_unix_ms).map(|unix_ms| Expiry::Secret { unix_ms })
            }
            Caller::Workload(owner, token) => match past(Some(token.expires_unix_ms)) {
                Some(unix_ms) => Some(Expiry::Signed { unix_ms }),
                None => self
                    .is_key_withdrawn(owner.trust.as_ref()?, token)
                    .then_some(Expiry::KeyWithdrawn),
            },
        }
    }

    /// Returns the caller with its current permissions. Returns `None` if its access token is no longer valid, or if
    /// the caller has no access token and now needs one.
    pub fn recheck(&self, caller: &Caller) -> Option<Caller> {
        match caller {
            Caller::Anyone => self.caller(None),
            Caller::TokenOwner(owner) => self.tokens.borrow().find(owner.hash),
            Caller::Workload(_, token) => self.workload_caller(token.clone()),
        }
    }

    /// Whether any access token with the caller's name passes `check`. If the caller's own access token is no longer
    /// valid, `true` means that it was replaced, and that the caller can continue with the new access token.
    pub fn has_token(&self, caller: &Caller, check: impl Fn(&Caller) -> bool) -> bool {
        let Some(name) = caller.principal() else {
            return false;
        };
        let tokens = self.tokens.borrow();
        let file = tokens
            .file
            .iter()
            .flat_map(|file| file.owners.values())
            .filter(|owner| owner.name == name)
            .cloned();
        let cluster = tokens
            .cluster_source
            .get(&name)
            .into_iter()
            .flat_map(|token| owners(&name, token));
        file.chain(cluster)
            .any(|owner| check(&Caller::TokenOwner(owner)))
    }

    /// Calls `check` now and after each change of the access tokens. Returns the first error of `check`.
    pub async fn first_error<E>(&self, check: impl Fn() -> Result<(), E>) -> E {
        let mut tokens = self.tokens.subscribe();
        loop {
            if let Err(error) = check() {
                return error;
            }
            // Cannot fail, as the sender is borrowed.
            let _ = tokens.changed().await;
        }
    }
}

/// The owner of the access token in `--initial-admin`.
fn administrator(hash: TokenHash) -> anyhow::Result<Arc<TokenOwner>> {
    let name = Principal::new(ADMIN)?;
    let owner = TokenOwner::new(name, hash, Role::Admin.into(), Vec::new());
    Ok(Arc::new(owner))
}

/// Returns an owner for each hash of an access token in the lock table.
fn owners<'a>(
    name: &'a Principal,
    token: &'a AccessToken,
) -> impl Iterator<Item = Arc<TokenOwner>> + 'a {
    token.hashes().map(move |hash| {
        let prefixes = token.prefixes.iter().map(ToString::to_string).collect();
        let mut owner = TokenOwner::new(name.clone(), hash, token.role.into(), prefixes);
        owner.expires_unix_ms = token.expiry_of(hash);
        if let Some(TokenTerms::Workload { workload, keys }) = &token.terms {
            let keys = keys.as_deref().map(|keys| {
                Arc::new(KeySet::from_stored(keys).unwrap_or_else(|error| {
                    tracing::error!(%name, "cannot use an access token's signing keys: {error:#}");
                    KeySet::default()
                }))
            });
            let workload = workload.clone();
            owner.trust = Some(Trust { workload, keys });
        }
        Arc::new(owner)
    })
}

#[cfg(test)]
mod tests {
    use lock_model::{
        ClusterId, FencingToken, ModelVersion, Operation, Response, Settings, Timestamp,
    };

    use super::*;

    #[test]
    fn initial_admin_is_valid_until_the_cluster_has_tokens() {
        let hash = TokenHash::of;
        let auth = Auth::open(None, Some(hash("first"))).unwrap();
        // Without the lock table, the node cannot know whether the cluster has replaced this access token.
        assert!(auth.caller(Some("first")).is_none());
        let mut table = LockTable::new();
        let mut apply = |operation: Operation| {
            let (index, now) = (table.last_position().index + 1, Timestamp(0));
            let outcome = table.apply(lock_model::Entry { index, now }, &operation.into());
            let is_refused = matches!(outcome.response, Response::Refused(_));
            assert!(!is_refused, "{outcome:?}");
            auth.update_from(&table);
        };
        let change = |change| Operation::ChangeAccessToken {
            change,
            terms: None,
        };
        apply(Operation::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: FencingToken(0),
            settings: Settings::default(),
            model_version: ModelVersion::LATEST,
        });
        assert!(auth.caller(None).is_none());
        let first = auth.caller(Some("first")).unwrap();
        assert!(first.may(Role::Admin, ""));
        apply(change(auth.initial_admin_change().unwrap()));
        assert!(auth.initial_admin_change().is_none());
        assert_eq!(auth.recheck(&first).unwrap().name(), first.name());
        apply(change(TokenChange::Rotate {
            name: first.principal().unwrap(),
            hash: hash("second"),
            overlap_ms: 0,
        }));
        assert!(auth.recheck(&first).is_none());
        assert!(auth.caller(Some("first")).is_none());
        assert!(auth.caller(Some("second")).is_some());
        assert!(auth.has_token(&first, |new| new.may(Role::Admin, "")));
    }
}
