//! Access tokens: who may use the cluster. They are in the state, so they are the same on all nodes, in snapshots and
//! in backups. Commands carry no access token, so the model checks none. Instead, each node compares the access token
//! of a request with [`LockTable::access_tokens`](crate::LockTable::access_tokens).

use std::sync::Arc;

use imbl::OrdMap;
use lock_api::{TokenHash, Workload};
use serde::{Deserialize, Serialize};

use crate::{LockName, Principal, Timestamp};

/// What an access token may do with the locks for which it is valid. Each role includes the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May read locks, leases and the cluster's state, and check fencing tokens.
    Read,
    /// May acquire and release locks.
    Lock,
    /// May end the leases of other clients. If valid for all locks, may also change the cluster and take backups.
    Admin,
}

impl Role {
    /// All roles, the least powerful first.
    pub const ALL: [Self; 3] = [Self::Read, Self::Lock, Self::Admin];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Lock => "lock",
            Self::Admin => "admin",
        }
    }
}

/// What nodes check in addition to an access token's hash, or instead of it. The model only stores this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenTerms {
    /// The access token expires at this date, by the clock of the node that checks it.
    Expires {
        unix_ms: u64,
        /// The dates that replaced access tokens keep during their overlap.
        old: Vec<(TokenHash, u64)>,
    },
    /// The access token is no secret: nodes accept the tokens that the workload's issuer has signed. Its hash is
    /// [`Workload::hash`], so a workload has only one access token.
    Workload {
        workload: Workload,
        /// The issuer's public keys as a JSON Web Key Set. Without them, each node fetches the keys.
        keys: Option<String>,
    },
}

/// A change of the access tokens. A repeat changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenChange {
    /// Adds an access token. The first access token must have the role `admin` on all locks, because from then on nodes
    /// reject requests without an access token.
    Add {
        /// Must be unique.
        name: Principal,
        /// Must be unique.
        hash: TokenHash,
        role: Role,
        /// The access token is valid for locks whose names begin with one of these prefixes. Empty means all locks.
        prefixes: Vec<LockName>,
    },
    /// Replaces an access token by a new one with the same role and prefixes.
    Rotate {
        name: Principal,
        hash: TokenHash,
        /// How long older access tokens of this name stay valid, in milliseconds of the cluster clock.
        overlap_ms: u64,
    },
    /// Removes an access token, unless it is the last one with the role `admin` on all locks.
    Remove { name: Principal },
}

impl TokenChange {
    pub(crate) fn name(&self) -> &Principal {
        match self {
            Self::Add { name, .. } | Self::Rotate { name, .. } | Self::Remove { name } => name,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TokenRefusal {
    #[error(
        "the first access token of a cluster must have the role `admin` on all locks, because requests without an access token \
         are rejected from then on"
    )]
    FirstMustBeAdministrator,
    #[error(
        "`{name}` is the last access token with the role `admin` on all locks that is a secret and never expires; add \
         another one first"
    )]
    LastAdministrator { name: Principal },
    #[error(
        "access token `{name}` already exists; choose another name, rotate its secret \
         with `palisade token rotate`, or replace its OIDC signing keys with `palisade token rotate --keys`"
    )]
    NameTaken { name: Principal },
    #[error("`{name}` has, or recently had, the same access token; make a new one")]
    HashTaken { name: Principal },
    #[error("there is no access token with the name `{name}` in the cluster")]
    NotFound { name: Principal },
    #[error("the cluster has {max} access tokens, which is the maximum")]
    TooMany { max: u64 },
    #[error("the access token has {given} prefixes; at most {max} are allowed")]
    TooManyPrefixes { given: u64, max: u64 },
    #[error(
        "{max} old access tokens of `{name}` are still valid; rotate it without an overlap, which revokes them"
    )]
    TooManyOld { name: Principal, max: u64 },
    #[error("the overlap is {given_ms} ms; at most {max_ms} ms are allowed")]
    OverlapTooLong { given_ms: u64, max_ms: u64 },
    #[error(
        "only a workload's access token gets new keys, and only a secret gets a new secret; `{name}` is the other kind"
    )]
    OtherKind { name: Principal },
    #[error(
        "one access token with the role `admin` on all locks must be a secret that never expires; add one first"
    )]
    NoLastingAdministrator,
    #[error(
        "`{name}` has the same issuer, audience and subject; choose another audience, or give it all keys that it \
         needs with `palisade token rotate --keys`"
    )]
    WorkloadTaken { name: Principal },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    pub role: Role,
    /// The access token is valid for locks whose names begin with one of these prefixes. Empty means all locks.
    pub prefixes: Vec<LockName>,
    pub hash: TokenHash,
    /// The replaced access tokens that are still valid, oldest first: the hash of each, and when it expires.
    pub old: Vec<(TokenHash, Timestamp)>,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub terms: Option<TokenTerms>,
}

impl AccessToken {
    /// All valid hashes: the old hashes and the current hash.
    pub fn hashes(&self) -> impl Iterator<Item = TokenHash> + '_ {
        self.old.iter().map(|(hash, _)| *hash).chain([self.hash])
    }

    /// Whether it may do everything, and depends neither on a date nor on an issuer. A cluster keeps one such access
    /// token.
    pub fn is_lasting_admin(&self) -> bool {
        self.is_full_admin() && self.terms.is_none()
    }

    pub(crate) fn is_full_admin(&self) -> bool {
        self.role == Role::Admin && self.prefixes.is_empty()
    }

    /// When the secret with this one of [`Self::hashes`] expires. `None` if it has no date.
    pub fn expiry_of(&self, hash: TokenHash) -> Option<u64> {
        let Some(TokenTerms::Expires { unix_ms, old }) = &self.terms else {
            return None;
        };
        let own = old
            .iter()
            .find(|(old, _)| *old == hash && hash != self.hash);
        Some(own.map_or(*unix_ms, |(_, date)| *date))
    }

    pub fn is_workload(&self) -> bool {
        matches!(self.terms, Some(TokenTerms::Workload { .. }))
    }
}

/// All access tokens. Copies are cheap and share memory.
#[derive(Debug, Clone, Default)]
pub struct AccessTokens {
    pub(crate) by_name: OrdMap<Principal, Arc<AccessToken>>,
    /// For each valid hash, the name of its access token. Derived from `by_name`.
    pub(crate) names: OrdMap<TokenHash, Principal>,
}

impl AccessTokens {
    /// Whether there are no access tokens, so that the cluster requires none.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Principal, &Arc<AccessToken>)> {
        self.by_name.iter()
    }

    pub fn get(&self, name: &Principal) -> Option<&Arc<AccessToken>> {
        self.by_name.get(name)
    }

    /// Whether `self` and `other` are unchanged copies of each other. Takes constant time.
    pub fn is_same(&self, other: &Self) -> bool {
        self.by_name.ptr_eq(&other.by_name)
    }

    /// The names of the access tokens that differ from `before`. Fast if few differ, however many there are.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Principal> {
        use imbl::ordmap::DiffItem::{Add, Remove, Update};
        before.by_name.diff(&self.by_name).map(|item| match item {
            Add(name, _) | Remove(name, _) | Update { new: (name, _), .. } => name,
        })
    }
}
