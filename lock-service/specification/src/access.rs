//! The rules for adding, rotating and removing access tokens. These changes do not affect locks.

use lock_model::*;

use crate::Answer;
use crate::state::Specification;

const TOKENS_MAX: u64 = 100_000;
const PREFIXES_MAX: u64 = 64;
/// How many replaced access tokens of one name can be valid.
const OLD_TOKENS_MAX: u64 = 8;
const OVERLAP_MAX_MS: u64 = 30 * 24 * 3_600_000;

impl Specification {
    pub(crate) fn change_tokens(&mut self, change: &TokenChange) -> Answer {
        let changed = self.change_token(change).map_err(Refusal::Tokens);
        changed.map(|repeated| Response::TokensChanged { repeated })
    }

    /// Returns `true` if the change was already in effect.
    fn change_token(&mut self, change: &TokenChange) -> Result<bool, TokenRefusal> {
        let (name, token) = match change.clone() {
            TokenChange::Add {
                name,
                hash,
                role,
                prefixes,
            } => {
                let old = Vec::new();
                let token = AccessToken {
                    role,
                    prefixes,
                    hash,
                    old,
                };
                if let Some(known) = self.access_tokens.get(&name) {
                    let mut known = known.clone();
                    known.old.clear();
                    let taken = TokenRefusal::NameTaken { name };
                    return check(known == token, taken).map(|()| true);
                }
                let (given, max) = (self.access_tokens.len() as u64 + 1, TOKENS_MAX);
                check(given <= max, TokenRefusal::TooMany { max })?;
                let (given, max) = (token.prefixes.len() as u64, PREFIXES_MAX);
                check(given <= max, TokenRefusal::TooManyPrefixes { given, max })?;
                let is_possible = !self.access_tokens.is_empty() || is_full_admin(&token);
                check(is_possible, TokenRefusal::FirstMustBeAdministrator)?;
                (name, token)
            }
            TokenChange::Rotate {
                name,
                hash,
                overlap_ms,
            } => {
                let missing = TokenRefusal::NotFound { name: name.clone() };
                let mut token = self.access_tokens.get(&name).cloned().ok_or(missing)?;
                if token.hash == hash {
                    return Ok(true);
                }
                let (given_ms, max_ms) = (overlap_ms, OVERLAP_MAX_MS);
                let too_long = TokenRefusal::OverlapTooLong { given_ms, max_ms };
                check(given_ms <= max_ms, too_long)?;
                // The old access token is valid until the overlap ends.
                let end = self.clock.plus_ms(overlap_ms);
                token.old.push((token.hash, end));
                for (_, until) in &mut token.old {
                    *until = end.min(*until);
                }
                token.old.retain(|(_, until)| *until > self.clock);
                let (given, max) = (token.old.len() as u64, OLD_TOKENS_MAX);
                let too_many = TokenRefusal::TooManyOld {
                    name: name.clone(),
                    max,
                };
                check(given <= max, too_many)?;
                token.hash = hash;
                (name, token)
            }
            TokenChange::Remove { name } => {
                let others = self.access_tokens.iter();
                let mut others = others.filter(|(other, _)| **other != name);
                let is_last = !others.any(|(_, other)| is_full_admin(other));
                let Some(known) = self.access_tokens.get(&name) else {
                    return Ok(true);
                };
                let is_needed = is_last && is_full_admin(known);
                let last = TokenRefusal::LastAdministrator { name: name.clone() };
                check(!is_needed, last)?;
                self.access_tokens.remove(&name);
                return Ok(false);
            }
        };
        let has = |other: &AccessToken| other.hashes().any(|hash| hash == token.hash);
        if let Some((name, _)) = self.access_tokens.iter().find(|(_, other)| has(other)) {
            return Err(TokenRefusal::HashTaken { name: name.clone() });
        }
        self.access_tokens.insert(name, token);
        Ok(false)
    }
}

fn is_full_admin(token: &AccessToken) -> bool {
    token.role == Role::Admin && token.prefixes.is_empty()
}

fn check(holds: bool, refusal: TokenRefusal) -> Result<(), TokenRefusal> {
    if holds { Ok(()) } else { Err(refusal) }
}
