//! An operation is a command or a script that reads or changes keys.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::arguments::integer;
use super::command_error::CommandError;
use super::commands::{self, Keys, only_reads};
use super::database::{Database, Key, SeenKeys};
use super::protocol::Reply;
use super::script::Script;
use crate::auth::Role;

/// Each SELECT in a script looks up all keys of the script again. This limits that work for one transaction.
const MAX_SELECTED_KEYS: usize = 8_192;

/// A command or script with its arguments. Its hash depends only on its database, name and arguments.
pub struct Operation {
    database: Database,
    /// The command's name in capital letters, or the script's SHA-1.
    name: String,
    /// `None` for a command.
    script: Option<Arc<Script>>,
    arguments: Vec<Vec<u8>>,
    keys: Vec<Key>,
}

/// What the operations of one transaction share.
pub struct Batch<'a> {
    pub seen: &'a SeenKeys,
    /// Counts the work of all scripts.
    pub steps: usize,
    /// Counts the keys of a script each time that it runs SELECT.
    pub selected_keys: usize,
    /// The keys of the first database that a script has selected, and that was not read. If there are any, the replies
    /// and changes mean nothing, and the operations must run again with these keys.
    pub unread: Vec<Key>,
}

impl Hash for Operation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.database, &self.name, &self.arguments).hash(state);
    }
}

impl Operation {
    /// Creates the operation for a supported command on keys, whose number of arguments has been checked.
    pub fn command(
        database: Database,
        name: &str,
        arguments: &[Vec<u8>],
    ) -> Result<Self, CommandError> {
        Ok(Self {
            database,
            name: name.to_owned(),
            script: None,
            arguments: arguments.to_vec(),
            keys: keys_in(database, commands::keys_of(name, arguments))?,
        })
    }

    /// Creates the operation for a script. `arguments` are as in EVAL: the number of keys, the keys, the other values.
    pub fn script(
        database: Database,
        script: Arc<Script>,
        hash: String,
        arguments: &[Vec<u8>],
    ) -> Result<Self, CommandError> {
        Ok(Self {
            database,
            name: hash,
            script: Some(script),
            arguments: arguments.to_vec(),
            keys: keys_in(database, script_keys(arguments)?)?,
        })
    }

    /// Returns the keys that the operation may use.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    pub fn run(&self, keys: &mut Keys<'_>, batch: &mut Batch<'_>) -> Reply {
        keys.run_with(batch.seen.indexes_of(&self.keys), |keys| {
            let Some(script) = &self.script else {
                return Ok(keys.run(&self.name, &self.arguments));
            };
            let (names, values) = self.arguments[1..].split_at(self.keys.len());
            let mut call = |mut words: Vec<Vec<u8>>| {
                if words.is_empty() {
                    return Reply::error("a command needs a name");
                }
                let name = String::from_utf8_lossy(&words.remove(0)).to_ascii_uppercase();
                if name == "SELECT" {
                    batch.selected_keys += names.len();
                    if batch.selected_keys > MAX_SELECTED_KEYS {
                        let max = MAX_SELECTED_KEYS;
                        return keys.fail(CommandError::TooManySelects { max });
                    }
                    return select(&words, names, keys, batch.seen, &mut batch.unread)
                        .unwrap_or_else(|error| keys.fail(error));
                }
                keys.run_in_script(&name, &words)
            };
            Ok(script.run(names, values, &mut batch.steps, &mut call)?)
        })
    }
}

/// Runs SELECT in a script, whose keys are `names`. As in Redis, the connection stays in its database.
fn select(
    arguments: &[Vec<u8>],
    names: &[Vec<u8>],
    keys: &mut Keys<'_>,
    seen: &SeenKeys,
    unread: &mut Vec<Key>,
) -> Result<Reply, CommandError> {
    let [number] = arguments else {
        return Err(CommandError::argument_count("SELECT"));
    };
    let database = Database::parse(number)?;
    let selected = keys_in(database, names)?;
    keys.use_only(seen.indexes_of(&selected));
    if unread.is_empty() {
        unread.extend(
            selected
                .into_iter()
                .filter(|key| seen.lock_of(key).is_none()),
        );
    }
    Ok(Reply::ok())
}

/// Returns the role that the caller needs on the keys of a command, EVAL and EVALSHA included.
pub fn needed_role(command: &str) -> Role {
    if command == "WATCH" || only_reads(command) == Some(true) {
        Role::Read
    } else {
        Role::Lock
    }
}

/// Returns the keys among the arguments of a script, which begin with the number of keys.
pub fn script_keys(arguments: &[Vec<u8>]) -> Result<&[Vec<u8>], CommandError> {
    let (count, rest) = arguments.split_first().ok_or(CommandError::TooManyKeys)?;
    let count = usize::try_from(integer(count)?).map_err(|_| CommandError::NegativeKeyCount)?;
    rest.get(..count).ok_or(CommandError::TooManyKeys)
}

pub fn keys_in(database: Database, keys: &[Vec<u8>]) -> Result<Vec<Key>, CommandError> {
    keys.iter().map(|key| Key::new(database, key)).collect()
}
