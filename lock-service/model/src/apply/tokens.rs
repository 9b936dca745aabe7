//! Adds, rotates and removes access tokens, and ends replaced access tokens when their overlap is over.

use std::sync::Arc;

use lock_api::TokenHash;

use super::Transition;
use crate::access_tokens::{AccessToken, AccessTokens, TokenChange, TokenRefusal, TokenTerms};
use crate::state::{Due, LockTable};
use crate::{Principal, Refusal, Response};

/// How many access tokens a cluster can have.
const TOKENS_MAX: usize = 100_000;
/// How many lock name prefixes one access token can have.
const PREFIXES_MAX: usize = 64;
/// How many replaced access tokens of one name can still be valid, in addition to the current access token.
const OLD_TOKENS_MAX: usize = 8;
/// The longest time for which an old access token stays valid: 30 days.
const OVERLAP_MAX_MS: u64 = 30 * 24 * 3_600_000;

impl Transition<'_> {
    pub(super) fn change_access_token(
        &mut self,
        change: &TokenChange,
        terms: Option<&TokenTerms>,
    ) -> Result<Response, Refusal> {
        let changed = self
            .table
            .change_access_token(change, terms)
            .map_err(Refusal::Tokens);
        changed.map(|repeated| Response::TokensChanged { repeated })
    }
}

impl LockTable {
    pub fn access_tokens(&self) -> &AccessTokens {
        &self.access_tokens
    }

    /// Changes the access tokens. Returns `true` if the change was already in effect, so that nothing had to be done.
    /// A rotation without `terms` keeps those that the access token has.
    pub(crate) fn change_access_token(
        &mut self,
        change: &TokenChange,
        terms: Option<&TokenTerms>,
    ) -> Result<bool, TokenRefusal> {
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
                    terms: terms.cloned(),
                };
                // The same access token again is a repeat. A different access token with this name is refused.
                if let Some(known) = tokens.get(name) {
                    let is_repeat = (known.role, &known.prefixes, known.hash, &known.terms)
                        == (new.role, &new.prefixes, new.hash, &new.terms);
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
                if tokens.is_empty() && !new.is_lasting_admin() {
                    return Err(TokenRefusal::NoLastingAdministrator);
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
                let mut token = AccessToken::clone(known);
                token.terms = terms.cloned().or(token.terms);
                let has_new_hash = known.hash != *hash;
                if known.is_workload() != token.is_workload()
                    || (known.is_workload() && has_new_hash)
                {
                    return Err(TokenRefusal::OtherKind { name: name.clone() });
                }
                if !has_new_hash && token == **known {
                    return Ok(true);
                }
                if has_new_hash {
                    self.replace_hash(name, &mut token, *hash, *overlap_ms)?;
                }
                if !token.is_lasting_admin() && self.is_only_lasting_admin(name) {
                    return Err(TokenRefusal::NoLastingAdministrator);
                }
                if has_new_hash {
                    self.check_hash(*hash)?;
                }
                self.put_token(name, token);
            }
            TokenChange::Remove { name } => {
                if tokens.get(name).is_none() {
                    return Ok(true);
                }
                if self.is_only_lasting_admin(name) {
                    return Err(TokenRefusal::LastAdministrator { name: name.clone() });
                }
                self.take_token(name);
            }
        }
        Ok(false)
    }

    /// Gives `token` a new hash. Its current hash becomes an old hash, which is valid until the overlap ends.
    fn replace_hash(
        &self,
        name: &Principal,
        token: &mut AccessToken,
        hash: TokenHash,
        overlap_ms: u64,
    ) -> Result<(), TokenRefusal> {
        if overlap_ms > OVERLAP_MAX_MS {
            let (given_ms, max_ms) = (overlap_ms, OVERLAP_MAX_MS);
            return Err(TokenRefusal::OverlapTooLong { given_ms, max_ms });
        }
        let end = self.clock.plus_ms(overlap_ms);
        token.old.push((token.hash, end));
        token.hash = hash;
        // No old access token stays valid for longer than the new overlap. Expired ones are removed.
        for (_, until) in &mut token.old {
            *until = end.min(*until);
        }
        token.old.retain(|(_, until)| !self.is_past(*until));
        if token.old.len() > OLD_TOKENS_MAX {
            let (name, max) = (name.clone(), OLD_TOKENS_MAX as u64);
            return Err(TokenRefusal::TooManyOld { name, max });
        }
        Ok(())
    }

    fn is_only_lasting_admin(&self, name: &Principal) -> bool {
        let tokens = &self.access_tokens;
        tokens
            .get(name)
            .is_some_and(|token| token.is_lasting_admin())
            && !tokens
                .iter()
                .any(|(other, token)| other != name && token.is_lasting_admin())
    }

    pub(crate) fn check_hash(&self, hash: TokenHash) -> Result<(), TokenRefusal> {
        let tokens = &self.access_tokens;
        match tokens.names.get(&hash) {
            Some(name) if tokens.get(name).is_some_and(|token| token.is_workload()) => {
                Err(TokenRefusal::WorkloadTaken { name: name.clone() })
            }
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
