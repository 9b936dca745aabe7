//! The commands about the connection and the server, which change no key.

use std::time::Instant;

use lock_api::{Consistency, ErrorCode};
use lock_model::{LockTable, Owner};

use super::admission::{all_commands, is_about_channels};
use super::{Answer, Session, not_authenticated};
use crate::auth::Caller;
use crate::http::problem::Failure;
use crate::redis::arguments::{TimeUnit, integer};
use crate::redis::command_error::CommandError;
use crate::redis::database::Database;
use crate::redis::protocol::{Reply, Version};
use crate::redis::scan::Scan;
use crate::redis::transaction::Request;
use crate::service::invalid_token;

/// The Redis version that this port reports, and whose lock commands it supports. Some clients adapt to the version.
const REDIS_VERSION: &str = "7.4.0";

impl Session {
    pub(super) async fn authenticate(&mut self, token: &[u8]) -> Answer {
        if self.shared.auth.requires_token() == Some(false) {
            self.shared.password_ignored.call_once(|| {
                tracing::warn!(
                    "a client of the Redis port sent a password, which this node does not check: without \
                     access tokens, everybody can change the locks"
                );
            });
        }
        let token = String::from_utf8_lossy(token).into_owned();
        let auth = &self.shared.auth;
        // Without a lease's secret, nothing shows that a new connection continues a hold. So it needs a valid token.
        let found = self.shared.service.authenticate(auth, &token).await;
        let caller = match found.and_then(|caller| {
            auth.expiry(&caller)
                .map_or(Ok(caller), |why| Err(invalid_token(why)))
        }) {
            Ok(caller) => caller,
            Err(Failure(problem)) if problem.code == ErrorCode::Unauthenticated => {
                let why = problem.detail;
                return Err(Reply::Error(format!(
                    "WRONGPASS invalid token: the password must be an access token, and {why}"
                )));
            }
            Err(failure) => return Err(failure.into()),
        };
        // Not earlier: a token that becomes valid later would let the connection work although its SELECT was refused.
        self.activity.set_user(caller.name());
        (self.token, self.authenticated) = (token, Some(caller));
        Ok(Reply::ok())
    }

    pub(super) async fn hello(&mut self, arguments: &[Vec<u8>]) -> Answer {
        let version = match arguments.first().map(|word| integer(word)) {
            None => self.version,
            Some(Ok(2)) => Version::Two,
            Some(Ok(3)) => Version::Three,
            Some(Ok(_)) => {
                return Err(Reply::Error(
                    "NOPROTO unsupported protocol version".to_owned(),
                ));
            }
            Some(Err(_)) => {
                return Err(Reply::error(
                    "Protocol version is not an integer or out of range",
                ));
            }
        };
        let (mut token, mut name) = (None, None);
        let mut options = arguments.get(1..).unwrap_or_default();
        while let [option, rest @ ..] = options {
            options = match (option.to_ascii_uppercase().as_slice(), rest) {
                (b"AUTH", [_user, given, rest @ ..]) => {
                    token = Some(given);
                    rest
                }
                (b"SETNAME", [given, rest @ ..]) => {
                    name = Some(client_name(given)?);
                    rest
                }
                _ => return Err(Reply::error("Syntax error in HELLO")),
            };
        }
        if let Some(token) = token {
            self.authenticate(token).await?;
        }
        if self.caller().is_none() {
            return Err(not_authenticated());
        }
        if let Some(name) = name {
            self.name = name;
        }
        self.version = version;
        let number = if version == Version::Two { 2 } else { 3 };
        Ok(Reply::Map(vec![
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(number)),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    pub(super) fn select(&mut self, number: &[u8]) -> Answer {
        self.database = Database::parse(number)?;
        Ok(Reply::ok())
    }

    pub(super) async fn scan(&self, caller: &Caller, cursor: &[u8], options: &[Vec<u8>]) -> Answer {
        let scan = Scan::parse(cursor, options)?;
        self.catch_up(self.deadline()).await?;
        let (service, database, owned) = (&self.shared.service, self.database, caller.clone());
        let run = move |table: &LockTable| scan.run(table, database, &owned);
        Ok(service
            .build_listing(caller.principal(), self.deadline(), run)
            .await?)
    }

    /// Waits until this node has applied every change that was acknowledged before this call.
    pub(super) async fn catch_up(&self, deadline: Instant) -> Result<(), Reply> {
        let service = &self.shared.service;
        service
            .wait_for_consistency(Consistency::Linearizable, None, deadline)
            .await?;
        Ok(())
    }

    /// Runs a command that needs neither the locks nor other nodes.
    pub(super) fn run_locally(
        &mut self,
        caller: &Caller,
        Request { name, arguments }: &Request,
    ) -> Answer {
        let is_subscriber = self.subscriptions.is_active() && self.version == Version::Two;
        Ok(match (name.as_str(), arguments.as_slice()) {
            (name, channels) if is_about_channels(name) => {
                self.subscriptions
                    .change(name, channels, &self.shared.service)
            }
            ("PING", text @ ([] | [_])) if is_subscriber => {
                let text = text.first().cloned().unwrap_or_default();
                Reply::Array(vec![Reply::text("pong"), Reply::Bulk(text)])
            }
            ("PING", []) => Reply::Status("PONG".to_owned()),
            ("PING" | "ECHO", [text]) => Reply::Bulk(text.clone()),
            ("CLIENT", [subcommand, rest @ ..]) => self.client_command(subcommand, rest)?,
            ("COMMAND", [subcommand]) if subcommand.eq_ignore_ascii_case(b"COUNT") => {
                Reply::Integer(i64::try_from(all_commands().count()).unwrap_or(i64::MAX))
            }
            ("COMMAND", [subcommand]) if subcommand.eq_ignore_ascii_case(b"LIST") => {
                Reply::Array(all_commands().map(Reply::text).collect())
            }
            // Clients also work without the descriptions of the commands.
            ("COMMAND", _) => Reply::Array(Vec::new()),
            ("INFO", _) => Reply::text(info()),
            // Within a transaction, UNWATCH has no effect.
            ("UNWATCH", []) => Reply::ok(),
            ("SCRIPT", [subcommand, rest @ ..]) => {
                self.script_command(caller.name(), subcommand, rest)?
            }
            ("WAIT", [replicas, timeout_ms]) => self.wait(replicas, timeout_ms)?,
            _ => return Err(CommandError::argument_count(name).into()),
        })
    }

    /// A change is acknowledged only when a majority of the voters has it on disk, so there is nothing to wait for. The
    /// reply counts this majority without one node, as Redis counts replicas without their primary.
    fn wait(&self, replicas: &[u8], timeout_ms: &[u8]) -> Result<Reply, CommandError> {
        integer(replicas)?;
        if integer(timeout_ms).map_err(|_| CommandError::InvalidTimeout)? < 0 {
            return Err(CommandError::NegativeTimeout);
        }
        TimeUnit::Milliseconds
            .ms_from_now(timeout_ms)
            .map_err(|_| CommandError::InvalidTimeout)?;
        let membership = self.shared.service.node().membership();
        let others = membership
            .voters
            .iter()
            .map(|voters| lock_api::majority_of(voters.len()) - 1)
            .min();
        Ok(Reply::Integer(
            i64::try_from(others.unwrap_or(0)).unwrap_or(0),
        ))
    }

    fn client_command(&mut self, subcommand: &[u8], arguments: &[Vec<u8>]) -> Answer {
        let is_one_of = |word: &[u8], known: [&str; 2]| {
            known
                .iter()
                .any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
        };
        match (subcommand.to_ascii_uppercase().as_slice(), arguments) {
            (b"SETNAME", [name]) => {
                self.name = client_name(name)?;
                Ok(Reply::ok())
            }
            (b"GETNAME", []) if self.name.is_empty() => Ok(Reply::Nil),
            (b"GETNAME", []) => Ok(Reply::text(self.name.clone())),
            (b"ID", []) => Ok(Reply::Integer(self.id)),
            (b"SETINFO", [field, value]) if is_one_of(field, ["LIB-NAME", "LIB-VER"]) => {
                self.library.set(field, value);
                Ok(Reply::ok())
            }
            (b"NO-EVICT" | b"NO-TOUCH", [state]) if is_one_of(state, ["ON", "OFF"]) => {
                Ok(Reply::ok())
            }
            _ => Err(Reply::error("syntax error")),
        }
    }

    fn script_command(&self, user: &str, subcommand: &[u8], arguments: &[Vec<u8>]) -> Answer {
        let scripts = &self.shared.scripts;
        match (subcommand.to_ascii_uppercase().as_slice(), arguments) {
            (b"LOAD", [text]) => Ok(Reply::text(scripts.load(user, text)?.1)),
            (b"EXISTS", hashes) => {
                let exist = hashes
                    .iter()
                    .map(|hash| scripts.get(user, &String::from_utf8_lossy(hash)))
                    .map(|script| Reply::Integer(i64::from(script.is_some())));
                Ok(Reply::Array(exist.collect()))
            }
            _ => Err(Reply::error("syntax error")),
        }
    }
}

fn client_name(name: &[u8]) -> Result<String, Reply> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Reply::error(
            "Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    let name = String::from_utf8_lossy(name).into_owned();
    Owner::new(&name).map_err(Reply::error)?;
    Ok(name)
}

fn info() -> String {
    format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\npalisade_version:{}\r\nredis_mode:standalone\r\n\
         arch_bits:{}\r\n\
         # Persistence\r\nloading:0\r\n# Replication\r\nrole:master\r\n# Cluster\r\ncluster_enabled:0\r\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
    )
}
