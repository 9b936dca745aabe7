//! Decides which access tokens stay valid in a restored cluster.
//!
//! A backup can contain access tokens that were removed or replaced later, perhaps because they were stolen. So only
//! the access tokens in --keep-tokens stay valid. If none of these belongs to an administrator, one administrator gets
//! a new access token.

use std::fs;
use std::path::Path;

use anyhow::{anyhow, bail};
use itertools::Itertools;
use lock_api::{Principal, TokenHash};
use lock_model::{LockTable, Role, TokenChange};

use crate::auth;
use crate::files::new_files::write_file;

/// What the restore does with the access tokens of a backup.
pub struct RestoredTokens {
    kept: Vec<Principal>,
    ended: Vec<Principal>,
    /// An administrator and the new access token.
    new: Option<(Principal, String)>,
}

impl RestoredTokens {
    /// Keeps the access tokens with these names. `None` if the backup has no access tokens.
    pub fn choose(table: &LockTable, keep: &[String]) -> anyhow::Result<Option<Self>> {
        let all = table.access_tokens();
        let is_kept = |name: &Principal| keep.iter().any(|kept| kept.trim() == name.as_str());
        let (kept, mut ended): (Vec<_>, Vec<_>) =
            all.iter().map(|(name, _)| name.clone()).partition(is_kept);
        let mut missing = keep
            .iter()
            .map(|name| name.trim())
            .filter(|name| !kept.iter().any(|kept| kept.as_str() == *name));
        if let Some(missing) = missing.find(|name| !name.is_empty()) {
            bail!(
                "--keep-tokens: the backup has no access token `{missing}`, only {}",
                ended.iter().join(", ")
            );
        }
        if all.is_empty() {
            return Ok(None);
        }
        let is_administrator = |name: &&Principal| {
            let token = all.get(name);
            token.is_some_and(|token| token.is_lasting_admin())
        };
        let new = match kept.iter().find(is_administrator) {
            Some(_) => None,
            None => ended.iter().find(is_administrator).cloned(),
        };
        ended.retain(|name| Some(name) != new.as_ref());
        let (token, _) = auth::make_token("", Role::Admin, &[]);
        Ok(Some(Self {
            kept,
            ended,
            new: new.map(|name| (name, token)),
        }))
    }

    /// The changes of the lock table, in order.
    pub fn changes(&self) -> impl Iterator<Item = TokenChange> {
        let new = self.new.iter().map(|(name, token)| TokenChange::Rotate {
            name: name.clone(),
            hash: TokenHash::of(token),
            overlap_ms: 0,
        });
        let ended = self.ended.iter().cloned();
        new.chain(ended.map(|name| TokenChange::Remove { name }))
    }

    /// Writes the administrator's new access token, if there is one, into a file that only its owner can read.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let Some((_, token)) = &self.new else {
            return Ok(());
        };
        write_file(path, 0o600, &format!("{token}\n"))
            .map_err(|why| anyhow!("{why:#}. Name another file with --admin-token"))
    }

    /// Removes what [`RestoredTokens::write`] has written.
    pub fn remove(&self, path: &Path) {
        let is_own = self.new.as_ref().is_some_and(|(_, token)| {
            fs::read_to_string(path).is_ok_and(|found| found.trim() == token)
        });
        if is_own {
            // Ignore a failure here: the caller reports the earlier error.
            let _ = fs::remove_file(path);
        }
    }

    /// Logs which access tokens are valid, and what to do next.
    pub fn explain(&self, path: &Path) {
        if let Some((name, _)) = &self.new {
            tracing::warn!(
                "the access token of `{name}` was replaced: use the new one in {} with `palisade login`",
                path.display()
            );
        }
        if !self.ended.is_empty() {
            tracing::warn!(
                "these access tokens were revoked, because the backup may have some that were removed later: {}. \
                 Create new ones with `palisade token add`, or restore again with --keep-tokens",
                self.ended.iter().join(", ")
            );
        }
        if !self.kept.is_empty() {
            tracing::warn!(
                "these access tokens are valid as in the backup: {}. If one was replaced since, its old secret is \
                 valid again: `palisade token rotate NAME --overlap 0s`. So are old OIDC signing keys: replace them \
                 with `--keys`",
                self.kept.iter().join(", ")
            );
        }
    }
}
