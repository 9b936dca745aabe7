//! Remembers the scripts that clients have sent, so that EVALSHA can name them by their SHA-1. Each node has its own
//! cache. Each user has a separate part of the cache, so that one user cannot evict the scripts of another user.

use std::collections::BTreeMap;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use sha1::{Digest, Sha1};

use super::command_error::CommandError;
use super::script::Script;

const MAX_SCRIPT_BYTES: usize = 16 * 1_024;
/// If a user's scripts exceed this size together, all of them are forgotten. Clients then send them again.
const MAX_BYTES_PER_USER: usize = 256 * 1_024;

/// The scripts of each user, by the user's name.
#[derive(Default)]
pub struct ScriptCache(Mutex<BTreeMap<String, UserScripts>>);

#[derive(Default)]
struct UserScripts {
    scripts: BTreeMap<String, Arc<Script>>,
    bytes: usize,
}

impl ScriptCache {
    /// Parses and remembers a script. Returns the parsed script and its SHA-1.
    pub fn load(&self, user: &str, text: &[u8]) -> Result<(Arc<Script>, String), CommandError> {
        if text.len() > MAX_SCRIPT_BYTES {
            return Err(CommandError::ScriptTooLong {
                max_bytes: MAX_SCRIPT_BYTES,
            });
        }
        let hash = HEXLOWER.encode(&Sha1::digest(text));
        if let Some(known) = self.get(user, &hash) {
            return Ok((known, hash));
        }
        let text = std::str::from_utf8(text).map_err(CommandError::ScriptNotText)?;
        let script = Arc::new(Script::parse(text)?);
        let mut users = self.0.lock();
        let known = users.entry(user.to_owned()).or_default();
        if known.bytes + text.len() > MAX_BYTES_PER_USER {
            *known = UserScripts::default();
        }
        known.bytes += text.len();
        known.scripts.insert(hash.clone(), script.clone());
        Ok((script, hash))
    }

    pub fn get(&self, user: &str, hash: &str) -> Option<Arc<Script>> {
        let users = self.0.lock();
        let scripts = &users.get(user)?.scripts;
        scripts.get(&hash.to_ascii_lowercase()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_forgotten_when_their_user_has_too_many() {
        let scripts = ScriptCache::default();
        let (_, hash) = scripts.load("a", b"return 1").unwrap();
        assert_eq!(hash, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert!(scripts.get("a", &hash.to_uppercase()).is_some());
        let space = " ".repeat(MAX_SCRIPT_BYTES - 20);
        for number in 0..MAX_BYTES_PER_USER / MAX_SCRIPT_BYTES + 1 {
            let text = format!("return {number}{space}");
            scripts.load("b", text.as_bytes()).unwrap();
            let is_known = scripts.get("a", &hash).is_some();
            assert!(is_known, "another user's scripts");
            scripts.load("a", text.as_bytes()).unwrap();
        }
        assert!(scripts.get("a", &hash).is_none());
        let too_long = " ".repeat(MAX_SCRIPT_BYTES + 1);
        assert!(scripts.load("a", too_long.as_bytes()).is_err());
    }
}
