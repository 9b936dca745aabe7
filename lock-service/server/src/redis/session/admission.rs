//! The checks that a command passes before it runs or is queued. A command that fails them aborts its transaction.

use super::{Session, not_authenticated};
use crate::auth::Caller;
use crate::redis::command_error::CommandError;
use crate::redis::commands::{self, ANY};
use crate::redis::database::Database;
use crate::redis::operation::{keys_in, needed_role, script_keys};
use crate::redis::protocol::{Reply, Version};
use crate::redis::transaction::{Request, Transaction};

/// The commands that are not about keys: name, minimum and maximum number of arguments.
const COMMANDS: [(&str, usize, usize); 24] = [
    ("AUTH", 1, ANY),
    ("CLIENT", 1, ANY),
    ("COMMAND", 0, ANY),
    ("DISCARD", 0, 0),
    ("ECHO", 1, 1),
    ("EVAL", 2, ANY),
    ("EVALSHA", 2, ANY),
    ("EXEC", 0, 0),
    ("HELLO", 0, ANY),
    ("INFO", 0, ANY),
    ("MULTI", 0, 0),
    ("PING", 0, ANY),
    ("PSUBSCRIBE", 1, ANY),
    ("PUNSUBSCRIBE", 0, ANY),
    ("QUIT", 0, ANY),
    ("RESET", 0, 0),
    ("SCAN", 1, ANY),
    ("SCRIPT", 1, ANY),
    ("SELECT", 1, 1),
    ("SUBSCRIBE", 1, ANY),
    ("UNSUBSCRIBE", 0, ANY),
    ("UNWATCH", 0, 0),
    ("WAIT", 2, 2),
    ("WATCH", 1, ANY),
];

/// Command, subcommand, minimum and maximum number of further arguments.
const SUBCOMMANDS: [(&str, &str, usize, usize); 8] = [
    ("CLIENT", "GETNAME", 0, 0),
    ("CLIENT", "ID", 0, 0),
    ("CLIENT", "NO-EVICT", 1, 1),
    ("CLIENT", "NO-TOUCH", 1, 1),
    ("CLIENT", "SETINFO", 2, 2),
    ("CLIENT", "SETNAME", 1, 1),
    ("SCRIPT", "EXISTS", 1, ANY),
    ("SCRIPT", "LOAD", 1, 1),
];

pub fn all_commands() -> impl Iterator<Item = &'static str> {
    COMMANDS
        .iter()
        .map(|(name, ..)| *name)
        .chain(commands::names())
}

pub fn is_about_channels(name: &str) -> bool {
    matches!(
        name,
        "SUBSCRIBE" | "UNSUBSCRIBE" | "PSUBSCRIBE" | "PUNSUBSCRIBE"
    )
}

impl Session {
    /// Returns the caller, or `None` for a command that needs no authentication.
    pub(super) fn admit(&mut self, request: &Request) -> Result<Option<Caller>, Reply> {
        let name = request.name.as_str();
        let caller = match name {
            "AUTH" | "HELLO" | "RESET" | "QUIT" => None,
            _ => match self.caller() {
                Some(caller) => Some(caller),
                None if self.authenticated.is_some() => {
                    return Err(self.refuse_token("it was replaced or removed"));
                }
                None => return Err(not_authenticated()),
            },
        };
        check_form(request)?;
        // In version 2, a subscribed client cannot tell normal replies from messages.
        if self.subscriptions.is_active()
            && self.version == Version::Two
            && !(is_about_channels(name) || matches!(name, "PING" | "QUIT" | "RESET"))
        {
            return Err(CommandError::Subscribed.into());
        }
        if self.transaction.has_begun() {
            check_may_queue(name)?;
        }
        if let Some(caller) = &caller {
            check_role(caller, self.database, request)?;
        }
        Ok(caller)
    }

    /// Returns the reply to a command that was not admitted.
    pub(super) fn reject(&mut self, request: &Request, error: Reply) -> Reply {
        match error {
            Reply::Error(why) if request.name == "EXEC" => {
                self.transaction = Transaction::default();
                Reply::Error(format!("EXECABORT Transaction discarded because of: {why}"))
            }
            // The client may have sent its transaction already, and relies on these keys.
            error
                if request.name == "WATCH"
                    && !request.arguments.is_empty()
                    && !self.transaction.has_begun() =>
            {
                self.transaction.fail_watch();
                error
            }
            error => {
                self.transaction.abort();
                error
            }
        }
    }
}

fn check_may_queue(name: &str) -> Result<(), CommandError> {
    if is_about_channels(name) || matches!(name, "AUTH" | "HELLO" | "SCAN") {
        return Err(CommandError::NotInTransactions {
            command: name.to_owned(),
        });
    }
    Ok(())
}

/// Checks that this port has the command, and the number of its arguments.
fn check_form(Request { name, arguments }: &Request) -> Result<(), CommandError> {
    let counts = COMMANDS
        .iter()
        .find(|(known, ..)| known == name)
        .map(|(_, min, max)| *min..=*max)
        .or_else(|| commands::argument_counts(name))
        .ok_or_else(|| CommandError::UnknownCommand {
            command: name.clone(),
        })?;
    if !counts.contains(&arguments.len()) {
        return Err(CommandError::argument_count(name));
    }
    if let ("CLIENT" | "SCRIPT", [given, rest @ ..]) = (name.as_str(), arguments.as_slice()) {
        let (_, subcommand, min, max) = SUBCOMMANDS
            .iter()
            .find(|(command, known, ..)| {
                command == name && given.eq_ignore_ascii_case(known.as_bytes())
            })
            .ok_or_else(|| CommandError::UnknownSubcommand {
                command: name.clone(),
            })?;
        if !(*min..=*max).contains(&rest.len()) {
            return Err(CommandError::argument_count(&format!(
                "{name}|{subcommand}"
            )));
        }
    }
    Ok(())
}

/// Checks that the keys of a command can name locks, and that the caller has the needed role on them.
pub fn check_role(caller: &Caller, database: Database, request: &Request) -> Result<(), Reply> {
    let (name, arguments) = (request.name.as_str(), request.arguments.as_slice());
    let keys = match (name, arguments) {
        ("WATCH", keys) => keys,
        // With a wrong number of keys, the script fails when it is run.
        ("EVAL" | "EVALSHA", [_, rest @ ..]) => script_keys(rest).unwrap_or_default(),
        _ if commands::only_reads(name).is_some() => commands::keys_of(name, arguments),
        _ => &[],
    };
    let role = needed_role(name);
    match keys_in(database, keys)?
        .iter()
        .find(|key| !caller.may(role, key.name.as_str()))
    {
        None => Ok(()),
        Some(key) => Err(Reply::Error(format!(
            "NOPERM the access token of '{}' does not have the role `{}` on '{}'",
            caller.name(),
            role.as_str(),
            key.name
        ))),
    }
}
