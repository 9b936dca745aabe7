//! An operation is a command or a script that reads or changes keys.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::command_error::CommandError;
use super::commands::{self, Keys, only_reads};
use super::protocol::Reply;
use super::script::Script;
use crate::auth::Role;

/// A command or script with its arguments. Two operations with the same name and arguments have the same hash.
pub struct Operation {
    /// The command's name in capital letters, or the script's SHA-1.
    name: String,
    /// The script and its number of keys; `None` for a command.
    script: Option<(Arc<Script>, usize)>,
    arguments: Vec<Vec<u8>>,
}

impl Hash for Operation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, &self.arguments).hash(state);
    }
}

impl Operation {
    /// Creates the operation for a supported command on keys. Checks the number of arguments.
    pub fn command(name: &str, arguments: &[Vec<u8>]) -> Result<Self, CommandError> {
        commands::check_argument_count(name, arguments)?;
        Ok(Self {
            name: name.to_owned(),
            script: None,
            arguments: arguments.to_vec(),
        })
    }

    /// Creates the operation for a script. `arguments` are as in EVAL: the number of keys, the keys, the other values.
    pub fn script(
        script: Arc<Script>,
        hash: String,
        arguments: &[Vec<u8>],
    ) -> Result<Self, CommandError> {
        let keys = arguments
            .first()
            .map(Vec::as_slice)
            .and_then(|number| std::str::from_utf8(number).ok()?.parse().ok());
        match keys.filter(|keys| *keys < arguments.len()) {
            Some(keys) => Ok(Self {
                name: hash,
                script: Some((script, keys)),
                arguments: arguments.to_vec(),
            }),
            None => Err(CommandError::KeyCount),
        }
    }

    /// Returns the keys that the operation may use.
    pub fn keys(&self) -> &[Vec<u8>] {
        match self.script {
            None => commands::keys_of(&self.name, &self.arguments),
            Some((_, keys)) => &self.arguments[1..=keys],
        }
    }

    /// Returns the role that the caller needs on the operation's keys.
    pub fn role(&self) -> Role {
        if self.script.is_none() && only_reads(&self.name) == Some(true) {
            Role::Read
        } else {
            Role::Lock
        }
    }

    /// Runs the operation. If it fails, it changes nothing. `steps` counts the work of all scripts in a transaction.
    pub fn run(&self, keys: &mut Keys<'_>, steps: &mut usize) -> Reply {
        keys.run_with(self.keys(), |keys| {
            let Some((script, _)) = &self.script else {
                return keys.run(&self.name, &self.arguments);
            };
            let mut call = |mut words: Vec<Vec<u8>>| {
                if words.is_empty() {
                    return Reply::error("a command needs a name");
                }
                let name = String::from_utf8_lossy(&words.remove(0)).to_ascii_uppercase();
                keys.run(&name, &words)
            };
            let values = &self.arguments[1 + self.keys().len()..];
            script
                .run(self.keys(), values, steps, &mut call)
                .unwrap_or_else(Reply::error)
        })
    }
}
