//! Finds the lock that a key names. In database 0, the lock has the key's name. In database 3, the key `job` names the
//! lock `job@redis-db3`, so the prefixes of access tokens cover the same keys in every database.
//!
//! Before model version 8, all databases shared their locks. So a stored lock from that time may belong to any database.
//! Until it is free, its key names it in all databases: its holder can extend and release it, and everybody else finds it
//! taken.

use std::collections::{BTreeMap, BTreeSet};

use lock_model::{LockName, LockTable};

use super::arguments::integer;
use super::command_error::CommandError;
use crate::service::SeenLock;

const SUFFIX: &str = "@redis-db";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u32);

impl Database {
    pub const FIRST: Self = Self(0);

    /// Reads the argument of SELECT. Every database exists that Redis can be configured to have, because a client that
    /// ignores a refusal would go on in the wrong one.
    pub fn parse(number: &[u8]) -> Result<Self, CommandError> {
        i32::try_from(integer(number)?)
            .ok()
            .and_then(|number| u32::try_from(number).ok())
            .map(Self)
            .ok_or(CommandError::DatabaseOutOfRange)
    }

    /// Splits the name of a lock into its database and its key.
    pub fn of_lock(lock: &LockName) -> (Self, &str) {
        split_suffix(lock.as_str()).unwrap_or((Self::FIRST, lock.as_str()))
    }
}

fn split_suffix(name: &str) -> Option<(Database, &str)> {
    let (key, number) = name.rsplit_once(SUFFIX)?;
    Some((Database::parse(number.as_bytes()).ok()?, key))
}

/// A key in a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The key's text, which is also the name of its lock in database 0.
    pub name: LockName,
    /// The name of its lock in its own database.
    own_lock: LockName,
}

impl Key {
    pub fn new(database: Database, key: &[u8]) -> Result<Self, CommandError> {
        let text = std::str::from_utf8(key).map_err(CommandError::KeyNotText)?;
        let name = LockName::new(text).map_err(CommandError::InvalidKey)?;
        if split_suffix(text).is_some() {
            return Err(CommandError::KeyWithDatabase { suffix: SUFFIX });
        }
        let own_lock = match database {
            Database::FIRST => name.clone(),
            Database(number) => LockName::new(format!("{text}{SUFFIX}{number}"))
                .map_err(CommandError::InvalidKey)?,
        };
        Ok(Self { name, own_lock })
    }

    fn is_in_first_database(&self) -> bool {
        self.own_lock == self.name
    }

    /// The lock that this key names now.
    pub fn lock(&self, table: &LockTable) -> &LockName {
        let is_shared = self.is_in_first_database()
            || (table.is_taken_since_before_version_8(&self.name)
                && table.lock(&self.own_lock, 1).is_none());
        if is_shared {
            &self.name
        } else {
            &self.own_lock
        }
    }
}

/// Keys and their locks, all read from the same state.
pub struct SeenKeys {
    /// Sorted by name. Two keys can name the same lock.
    locks: Vec<SeenLock>,
    names: BTreeMap<Key, LockName>,
}

impl SeenKeys {
    pub fn read(table: &LockTable, keys: &BTreeSet<Key>) -> Self {
        let names: BTreeMap<Key, LockName> = keys
            .iter()
            .map(|key| (key.clone(), key.lock(table).clone()))
            .collect();
        let locks: BTreeSet<LockName> = names.values().cloned().collect();
        Self {
            locks: locks
                .iter()
                .map(|lock| SeenLock::read(table, lock))
                .collect(),
            names,
        }
    }

    /// Where the lock of this key is among the locks.
    fn index_of(&self, key: &Key) -> Option<usize> {
        let name = self.names.get(key)?;
        self.locks.binary_search_by(|seen| seen.lock.cmp(name)).ok()
    }

    /// For each of these keys that was read, its text and the index of its lock.
    pub fn indexes_of(&self, keys: &[Key]) -> BTreeMap<LockName, usize> {
        keys.iter()
            .filter_map(|key| Some((key.name.clone(), self.index_of(key)?)))
            .collect()
    }

    pub fn lock_of(&self, key: &Key) -> Option<&SeenLock> {
        self.locks.get(self.index_of(key)?)
    }
}

impl AsRef<[SeenLock]> for SeenKeys {
    fn as_ref(&self) -> &[SeenLock] {
        &self.locks
    }
}

#[cfg(test)]
mod tests;
