//! Adds, rotates and removes access tokens, and ends replaced access tokens when their overlap is over.

use std::sync::Arc;

use lock_api::TokenHash;

use crate::Principal;
use crate::access_tokens::{AccessToken, AccessTokens, TokenChange, TokenRefusal};
use crate::state::{Due, LockTable};

/// How many access tokens a cluster can have.
const TOKENS_MAX: usize = 100_000;
/// How many lock name prefixes one access token can have.
const PREFIXES_MAX: usize = 64;
/// How many replaced access tokens of one name can still be valid, in addition to the current access token.
const OLD_TOKENS_MAX: usize = 8;
/// The longest time for which an old access token stays valid: 30 days.
const OVERLAP_MAX_MS: u64 = 30 * 24 * 3_600_000;

impl LockTable {
    pub fn access_tokens(&self) -> &AccessTokens {
        &self.access_tokens
    }

    /// Changes the access tokens. Returns `true` if the change was already in effect, so that nothing had to be done.
    pub(crate) fn change_tokens(&mut self, change: &TokenChange) -> Result<bool, TokenRefusal> {
        let tokens = &self.access_tokens;
        match change {
            TokenChange::Add {
                name,
                hash,
                role,
                prefixes,
            } => {
                let new = AccessToken {
                    role: *role,
                    prefixes: prefixes.clone(),
                    hash: *hash,
                    old: Vec::new(),
                };
                // The same access token again is a repeat. A different access token with this name is refused.
                if let Some(known) = tokens.get(name) {
                    let is_repeat = (known.role, &known.prefixes, known.hash)
                        == (new.role, &new.prefixes, new.hash);
                    let taken = TokenRefusal::NameTaken { name: name.clone() };
                    return is_repeat.then_some(true).ok_or(taken);
                }
                if tokens.len() >= TOKENS_MAX {
                    let max = TOKENS_MAX as u64;
                    return Err(TokenRefusal::TooMany { max });
                }
                if prefixes.len() > PREFIXES_MAX {
                    let (given, max) = (prefixes.len() as u64, PREFIXES_MAX as u64);
                    return Err(TokenRefusal::TooManyPrefixes { given, max });
                }
                if tokens.is_empty() && !new.is_full_admin() {
                    return Err(TokenRefusal::FirstMustBeAdministrator);
                }
                self.check_hash(*hash)?;
                self.put_token(name, new);
            }
            TokenChange::Rotate {
                name,
                hash,
                overlap_ms,
            } => {
                let known = tokens
                    .get(name)
                    .ok_or_else(|| TokenRefusal::NotFound { name: name.clone() })?;
                if known.hash == *hash {
                    return Ok(true);
                }
                if *overlap_ms > OVERLAP_MAX_MS {
                    let (given_ms, max_ms) = (*overlap_ms, OVERLAP_MAX_MS);
                    return Err(TokenRefusal::OverlapTooLong { given_ms, max_ms });
                }
                // The current hash becomes an old hash, which is valid until the overlap ends.
                let mut token = AccessToken::clone(known);
                let end = self.clock.plus_ms(*overlap_ms);
                token.old.push((token.hash, end));
                // No old access token stays valid for longer than the new overlap. Expired ones are removed.
                for (_, until) in &mut token.old {
                    *until = end.min(*until);
                }
                token.old.retain(|(_, until)| !self.is_past(*until));
                if token.old.len() > OLD_TOKENS_MAX {
                    let (name, max) = (name.clone(), OLD_TOKENS_MAX as u64);
                    return Err(TokenRefusal::TooManyOld { name, max });
                }
                self.check_hash(*hash)?;
                token.hash = *hash;
                self.put_token(name, token);
            }
            TokenChange::Remove { name } => {
                let Some(known) = tokens.get(name) else {
                    return Ok(true);
                };
                let has_another = tokens
                    .iter()
                    .any(|(other, token)| other != name && token.is_full_admin());
                if known.is_full_admin() && !has_another {
                    return Err(TokenRefusal::LastAdministrator { name: name.clone() });
                }
                self.take_token(name);
            }
        }
        Ok(false)
    }

    pub(crate) fn check_hash(&self, hash: TokenHash) -> Result<(), TokenRefusal> {
        match self.access_tokens.names.get(&hash) {
            Some(name) => Err(TokenRefusal::HashTaken { name: name.clone() }),
            None => Ok(()),
        }
    }

    fn put_token(&mut self, name: &Principal, token: AccessToken) {
        self.take_token(name);
        self.index_token(name, &token);
        let tokens = &mut self.access_tokens.by_name;
        tokens.insert(name.clone(), Arc::new(token));
    }

    /// Adds the hashes of the access token to `names`, and the expiry of each old hash to `deadlines`.
    pub(crate) fn index_token(&mut self, name: &Principal, token: &AccessToken) {
        for hash in token.hashes() {
            self.access_tokens.names.insert(hash, name.clone());
        }
        for (hash, until) in &token.old {
            self.deadlines.insert((*until, Due::OldToken(*hash)));
        }
    }

    fn take_token(&mut self, name: &Principal) -> Option<AccessToken> {
        let token = self.access_tokens.by_name.remove(name)?;
        for hash in token.hashes() {
            self.access_tokens.names.remove(&hash);
        }
        for (hash, until) in &token.old {
            self.deadlines.remove(&(*until, Due::OldToken(*hash)));
        }
        Some(Arc::unwrap_or_clone(token))
    }

    /// Ends an old access token whose overlap is over.
    pub(crate) fn end_old_token(&mut self, hash: TokenHash) {
        let Some(name) = self.access_tokens.names.get(&hash).cloned() else {
            return;
        };
        if let Some(mut token) = self.take_token(&name) {
            token.old.retain(|(old, _)| *old != hash);
            self.put_token(&name, token);
        }
    }
}
