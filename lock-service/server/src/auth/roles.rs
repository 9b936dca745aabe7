//! Authorization: who a [`Caller`] is, and what its role allows on which locks.

use std::sync::Arc;

use derive_more::From;
use lock_api::{Principal, TokenHash, Workload};
use lock_model::Role;
use serde::Deserialize;

use super::keys::{Key, KeySet};

/// The job with which `backup-palisade` records each verified backup.
const BACKUP_JOB: &str = "palisade/backup";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, From)]
#[serde(try_from = "String")]
pub enum FileRole {
    #[from]
    OnLocks(Role),
    /// May only read backups, and run the job [`BACKUP_JOB`].
    Backup,
}

impl FileRole {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::OnLocks(role) => role.as_str(),
            Self::Backup => "backup",
        }
    }

    pub fn all() -> impl Iterator<Item = Self> {
        Role::ALL
            .into_iter()
            .map(Self::OnLocks)
            .chain([Self::Backup])
    }
}

impl TryFrom<String> for FileRole {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::all()
            .find(|role| role.as_str().eq_ignore_ascii_case(name.trim()))
            .ok_or("unknown role, expected `read`, `lock`, `admin` or `backup`")
    }
}

#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub role: Role,
    pub prefix: String,
}

#[derive(Clone, Debug)]
pub enum Caller {
    /// This node requires no authentication: everything is allowed.
    Anyone,
    TokenOwner(Arc<TokenOwner>),
    Workload(Arc<TokenOwner>, Arc<Verified>),
}

#[derive(Debug)]
pub struct TokenOwner {
    pub name: Principal,
    pub(super) grants: Vec<Grant>,
    /// Whether the owner may read backups without being an administrator.
    pub(super) reads_backups: bool,
    pub(super) hash: TokenHash,
    pub(super) expires_unix_ms: Option<u64>,
    /// `None` unless the owner is a workload.
    pub(super) trust: Option<Trust>,
}

impl TokenOwner {
    /// If `prefixes` is empty, the role applies to all lock names.
    pub(super) fn new(
        name: Principal,
        hash: TokenHash,
        role: FileRole,
        mut prefixes: Vec<String>,
    ) -> Self {
        if prefixes.is_empty() {
            prefixes.push(String::new());
        }
        let grant = |prefix| match role {
            FileRole::OnLocks(role) => Grant { role, prefix },
            FileRole::Backup => Grant {
                role: Role::Lock,
                prefix: BACKUP_JOB.to_owned(),
            },
        };
        Self {
            name,
            grants: prefixes.into_iter().map(grant).collect(),
            reads_backups: role == FileRole::Backup,
            hash,
            expires_unix_ms: None,
            trust: None,
        }
    }

    /// The prefixes of the lock names on which the owner has `role`.
    pub fn prefixes(&self, role: Role) -> impl Iterator<Item = &str> {
        self.grants
            .iter()
            .filter(move |grant| grant.role >= role)
            .map(|grant| grant.prefix.as_str())
    }
}

impl Caller {
    /// `None` without authentication.
    pub fn owner(&self) -> Option<&TokenOwner> {
        match self {
            Self::Anyone => None,
            Self::TokenOwner(owner) | Self::Workload(owner, _) => Some(owner),
        }
    }

    /// Whether the caller has `role` on the lock `name`. If so, it also has `role` on all locks that begin with `name`.
    pub fn may(&self, role: Role, name: &str) -> bool {
        self.owner()
            .is_none_or(|owner| owner.prefixes(role).any(|prefix| name.starts_with(prefix)))
    }

    pub fn may_somewhere(&self, role: Role) -> bool {
        self.owner()
            .is_none_or(|owner| owner.prefixes(role).next().is_some())
    }

    pub fn may_read_backups(&self) -> bool {
        self.owner().is_some_and(|owner| owner.reads_backups) || self.may(Role::Admin, "")
    }

    /// Returns the name whose quota the caller's requests use, or `None` without authentication.
    pub fn principal(&self) -> Option<Principal> {
        self.owner().map(|owner| owner.name.clone())
    }

    pub fn name(&self) -> &str {
        self.owner().map_or("anyone", |owner| owner.name.as_str())
    }
}

/// An access token's workload, and where its keys come from.
#[derive(Debug)]
pub(super) struct Trust {
    pub workload: Workload,
    /// `None` if they are fetched from the issuer.
    pub keys: Option<Arc<KeySet>>,
}

/// A token whose signature and claims are verified, except for its expiry.
#[derive(Debug)]
pub struct Verified {
    /// [`Workload::hash`]
    pub(super) workload: TokenHash,
    pub(super) key: Arc<Key>,
    pub(super) expires_unix_ms: u64,
}
