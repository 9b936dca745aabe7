//! Serves one Redis client: checks its authentication and runs its commands.

use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use lock_api::Outcome;
use lock_model::{LockChange, LockName, Owner};

use super::command_error::CommandError;
use super::commands::{self, Keys, TtlLimits, lock_name, only_reads};
use super::late_commands::{self, LateCommands};
use super::operation::Operation;
use super::protocol::{CommandLimits, Reply, Version};
use super::script_cache::ScriptCache;
use super::subscriptions::Subscriptions;
use super::transaction::{Queued, Transaction, Watched, are_unchanged};
use super::unanswered::UnansweredLeases;
use crate::auth::{Auth, Caller, Role};
use crate::connections::client_connections::Activity;
use crate::connections::refused_callers::RefusedCallers;
use crate::http::problem::Failure;
use crate::service::{Decision, SeenLock, Service, Taker};
use crate::telemetry::metrics::measure_redis;

/// The Redis version that this port reports, and whose lock commands it supports. Some clients adapt to the version.
const REDIS_VERSION: &str = "7.4.0";
/// The owner of locks whose client has no name.
const DEFAULT_OWNER: &str = "redis client";
/// Shorter than the timeout of most clients, which is 5 s or more. [`UnansweredLeases`] helps the other clients.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);

/// The commands that are not about keys.
const CONNECTION_COMMANDS: [&str; 18] = [
    "AUTH", "CLIENT", "COMMAND", "DISCARD", "ECHO", "EVAL", "EVALSHA", "EXEC", "HELLO", "INFO",
    "MULTI", "PING", "QUIT", "RESET", "SCRIPT", "SELECT", "UNWATCH", "WATCH",
];
const CHANNEL_COMMANDS: [&str; 4] = ["PSUBSCRIBE", "PUNSUBSCRIBE", "SUBSCRIBE", "UNSUBSCRIBE"];

type Answer = Result<Reply, Reply>;

/// Which TTLs this node accepts from Redis clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct TtlPolicy {
    pub must_expire: bool,
    /// Whether the cluster's setting `ttl_max_ms` applies.
    pub is_limited: bool,
}

pub struct Shared {
    pub service: Arc<Service>,
    pub auth: Arc<Auth>,
    pub scripts: ScriptCache,
    pub unanswered: UnansweredLeases,
    pub ttl_policy: TtlPolicy,
    /// Logs only once that a client has sent a password to a node without access tokens.
    pub password_ignored: Once,
    pub refused: RefusedCallers,
}

pub struct Session {
    shared: Arc<Shared>,
    pub activity: Arc<Activity>,
    pub version: Version,
    /// The access token that the client sent as its password. Checked for each command, because it can be revoked.
    token: String,
    /// Whether the access token was valid when the client sent it.
    has_authenticated: bool,
    name: String,
    transaction: Transaction,
    subscriptions: Subscriptions,
    late_commands: LateCommands,
    /// Whether the client has asked to close the connection.
    pub has_quit: bool,
}

impl Session {
    pub fn new(shared: Arc<Shared>, activity: Arc<Activity>, late_commands: LateCommands) -> Self {
        Self {
            shared,
            activity,
            token: String::new(),
            has_authenticated: false,
            version: Version::Two,
            name: String::new(),
            transaction: Transaction::default(),
            subscriptions: Subscriptions::default(),
            late_commands,
            has_quit: false,
        }
    }

    pub fn command_limits(&self) -> CommandLimits {
        if self.has_authenticated || self.shared.auth.requires_token() == Some(false) {
            CommandLimits::DEFAULT
        } else {
            CommandLimits::BEFORE_AUTHENTICATION
        }
    }

    /// Waits for the next messages on the client's channels. Returns `None` if the client may no longer get messages.
    /// Waits forever if the client has not subscribed to a channel.
    ///
    /// Cancellation safe.
    pub async fn messages(&mut self) -> Option<Reply> {
        loop {
            let freed = self.subscriptions.next(&self.shared.service).await?;
            let caller = self.caller()?;
            let messages: Vec<Reply> = freed
                .iter()
                .filter(|lock| caller.may(Role::Read, lock.as_str()))
                .flat_map(|lock| self.subscriptions.messages(lock))
                .collect();
            if !messages.is_empty() {
                return Some(Reply::Batch(messages));
            }
        }
    }

    /// Executes a command, whose first string is its name.
    pub async fn run(&mut self, mut command: Vec<Vec<u8>>) -> Reply {
        let began = Instant::now();
        let name = String::from_utf8_lossy(&command.remove(0)).to_ascii_uppercase();
        let reply = match (name.as_str(), command.as_slice()) {
            ("AUTH", [token] | [_, token]) => self.authenticate(token).await,
            ("HELLO", _) => self.hello(&command).await,
            ("RESET", []) => {
                *self = Self::new(
                    self.shared.clone(),
                    self.activity.clone(),
                    self.late_commands.clone(),
                );
                Ok(Reply::Status("RESET".to_owned()))
            }
            ("QUIT", _) => {
                self.has_quit = true;
                Ok(Reply::ok())
            }
            // All other commands need authentication.
            _ => match self.caller() {
                Some(caller) => self.execute(&caller, &name, &command).await,
                None if self.transaction.has_begun() => {
                    Err(self.transaction.queue(Err(not_authenticated()), &[]))
                }
                None => Err(not_authenticated()),
            },
        };
        let reply = reply.unwrap_or_else(|error| error);
        measure_redis(&name, began, matches!(reply, Reply::Error(_)));
        reply
    }

    async fn authenticate(&mut self, token: &[u8]) -> Answer {
        if self.shared.auth.requires_token() == Some(false) {
            self.shared.password_ignored.call_once(|| {
                tracing::warn!(
                    "a client of the Redis port sent a password, which this node does not check: without \
                     access tokens, everybody can change the locks"
                );
            });
        }
        self.token = String::from_utf8_lossy(token).into_owned();
        if self.caller().is_none() {
            // This node may not have received the access token yet.
            self.shared.service.catch_up_on_access_tokens().await?;
        }
        let caller = self.caller();
        self.has_authenticated = caller.is_some();
        if !self.has_authenticated {
            self.shared.refused.log(self.activity.source, "redis");
        }
        let problem = "WRONGPASS invalid token: the password must be an access token";
        let caller = caller.ok_or_else(|| Reply::Error(problem.to_owned()))?;
        self.activity.set_user(caller.name());
        Ok(Reply::ok())
    }

    /// `None` if the client has not authenticated, or its access token is no longer valid.
    fn caller(&self) -> Option<Caller> {
        self.shared.auth.caller(Some(&self.token))
    }

    async fn hello(&mut self, arguments: &[Vec<u8>]) -> Answer {
        let mut words = arguments.iter().map(Vec::as_slice);
        let version = match words.next() {
            None => self.version,
            Some(b"2") => Version::Two,
            Some(b"3") => Version::Three,
            Some(_) => {
                return Err(Reply::Error(
                    "NOPROTO unsupported protocol version".to_owned(),
                ));
            }
        };
        while let Some(option) = words.next() {
            match (option.to_ascii_uppercase().as_slice(), words.next()) {
                (b"AUTH", Some(_)) => {
                    self.authenticate(words.next().unwrap_or_default()).await?;
                }
                (b"SETNAME", Some(name)) => {
                    self.set_name(name)?;
                }
                _ => return Err(Reply::error("syntax error in HELLO")),
            }
        }
        if self.caller().is_none() {
            return Err(not_authenticated());
        }
        self.version = version;
        let number = if version == Version::Two { 2 } else { 3 };
        Ok(Reply::Map(vec![
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(number)),
            ("id", Reply::Integer(1)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    fn set_name(&mut self, name: &[u8]) -> Answer {
        let name = String::from_utf8_lossy(name);
        Owner::new(&*name).map_err(Reply::error)?;
        self.name = name.into_owned();
        Ok(Reply::ok())
    }

    async fn execute(&mut self, caller: &Caller, name: &str, arguments: &[Vec<u8>]) -> Answer {
        let is_in_transaction = self.transaction.has_begun();
        match (name, arguments) {
            ("MULTI", _) if is_in_transaction => {
                return Err(Reply::error("MULTI calls can not be nested"));
            }
            ("WATCH", _) if is_in_transaction => {
                return Err(Reply::error("WATCH inside MULTI is not allowed"));
            }
            ("DISCARD", []) if !is_in_transaction => {
                return Err(Reply::error("DISCARD without MULTI"));
            }
            ("MULTI", []) => self.transaction.begin(),
            ("WATCH", [_, ..]) => self.watch(caller, arguments).await?,
            ("EXEC", []) => {
                let (watched, queued) = self.transaction.end()?;
                return self.execute_queued(caller, &watched, queued).await;
            }
            ("DISCARD", []) => self.transaction = Transaction::default(),
            ("UNWATCH", []) if !is_in_transaction => self.transaction = Transaction::default(),
            _ => {
                let command = self.prepare(caller, name, arguments);
                if is_in_transaction {
                    return Ok(self.transaction.queue(command, arguments));
                }
                return match command? {
                    Queued::Done(reply) => Ok(reply),
                    Queued::Operation(operation) => {
                        let mut replies = self
                            .commit(caller, &Watched::new(), &[operation])
                            .await?
                            .into_iter()
                            .flatten();
                        Ok(replies.next().unwrap_or(Reply::Nil))
                    }
                };
            }
        }
        Ok(Reply::ok())
    }

    /// Turns a command on keys, or a script, into an operation that runs later. Runs all other commands immediately.
    fn prepare(
        &mut self,
        caller: &Caller,
        name: &str,
        arguments: &[Vec<u8>],
    ) -> Result<Queued, Reply> {
        let reply = match (name, arguments) {
            ("SUBSCRIBE" | "PSUBSCRIBE" | "UNSUBSCRIBE" | "PUNSUBSCRIBE", channels)
                if name.ends_with("UNSUBSCRIBE") || !channels.is_empty() =>
            {
                let service = self.shared.service.clone();
                self.subscriptions.change(name, channels, &service)
            }
            // In version 2, a subscribed client cannot tell normal replies from messages, so most commands are refused.
            ("PING", text) if self.subscriptions.is_active() && self.version == Version::Two => {
                let text = text.first().cloned().unwrap_or_default();
                Reply::Array(vec![Reply::text("pong"), Reply::Bulk(text)])
            }
            _ if self.subscriptions.is_active() && self.version == Version::Two => Reply::error(
                "a client that has subscribed can only change that, or send PING, QUIT or RESET",
            ),
            ("PING", []) => Reply::Status("PONG".to_owned()),
            ("PING" | "ECHO", [text]) => Reply::Bulk(text.clone()),
            ("SELECT", [database]) if database == b"0" => Reply::ok(),
            ("SELECT", [_]) => Reply::error("there is only database 0, which holds the locks"),
            ("CLIENT", [subcommand, rest @ ..]) => self.client_command(subcommand, rest),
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
                self.script_command(caller.name(), subcommand, rest)
            }
            ("EVAL", [text, rest @ ..]) => {
                let loaded = self.shared.scripts.load(caller.name(), text);
                let operation =
                    loaded.and_then(|(script, hash)| Operation::script(script, hash, rest));
                return authorize(caller, operation);
            }
            ("EVALSHA", [hash, rest @ ..]) => {
                let hash = String::from_utf8_lossy(hash).to_ascii_lowercase();
                let Some(script) = self.shared.scripts.get(caller.name(), &hash) else {
                    let error = "NOSCRIPT No matching script. Use EVAL.";
                    return Err(Reply::Error(error.to_owned()));
                };
                return authorize(caller, Operation::script(script, hash, rest));
            }
            _ if only_reads(name).is_some() => {
                return authorize(caller, Operation::command(name, arguments));
            }
            _ if all_commands().any(|known| known == name) => {
                CommandError::argument_count(name).into()
            }
            _ => Reply::error(format!(
                "unknown command '{}': this is Palisade, a lock service. This port serves locks that are \
                 taken with SET NX, and their scripts; keep using Redis for everything else",
                name.to_lowercase()
            )),
        };
        match reply {
            Reply::Error(_) => Err(reply),
            reply => Ok(Queued::Done(reply)),
        }
    }

    async fn watch(&mut self, caller: &Caller, keys: &[Vec<u8>]) -> Result<(), Reply> {
        let names = allowed_locks(caller, Role::Read, keys)?;
        let see = |seen: &[SeenLock]| {
            let holder = |lock: &SeenLock| lock.holder.as_ref().map(|holder| holder.seen);
            let watched = seen.iter().map(|lock| (lock.lock.clone(), holder(lock)));
            Decision::only(watched.collect::<Watched>())
        };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let (service, taker) = (&self.shared.service, self.taker(caller));
        let watched = service.change_locks(&names, &taker, deadline, see).await?;
        Ok(self.transaction.watch(watched)?)
    }

    async fn execute_queued(
        &mut self,
        caller: &Caller,
        watched: &Watched,
        queued: Vec<Queued>,
    ) -> Answer {
        let (mut operations, mut replies) = (Vec::new(), Vec::new());
        for command in queued {
            replies.push(match command {
                Queued::Done(reply) => Some(reply),
                Queued::Operation(operation) => {
                    operations.push(operation);
                    None
                }
            });
        }
        let Some(changed) = self.commit(caller, watched, &operations).await? else {
            return Ok(Reply::NilArray);
        };
        let mut changed = changed.into_iter();
        let replies = replies
            .into_iter()
            .filter_map(|reply| reply.or_else(|| changed.next()));
        Ok(Reply::Array(replies.collect()))
    }

    fn client_command(&mut self, subcommand: &[u8], arguments: &[Vec<u8>]) -> Reply {
        match (subcommand.to_ascii_uppercase().as_slice(), arguments) {
            (b"SETNAME", [name]) => self.set_name(name).unwrap_or_else(|error| error),
            (b"GETNAME", []) if self.name.is_empty() => Reply::Nil,
            (b"GETNAME", []) => Reply::text(self.name.clone()),
            (b"ID", []) => Reply::Integer(1),
            (b"SETINFO" | b"NO-EVICT" | b"NO-TOUCH", _) => Reply::ok(),
            _ => Reply::error("this subcommand of CLIENT is not supported"),
        }
    }

    fn script_command(&self, user: &str, subcommand: &[u8], arguments: &[Vec<u8>]) -> Reply {
        let scripts = &self.shared.scripts;
        match (subcommand.to_ascii_uppercase().as_slice(), arguments) {
            (b"LOAD", [text]) => match scripts.load(user, text) {
                Ok((_, hash)) => Reply::text(hash),
                Err(error) => error.into(),
            },
            (b"EXISTS", hashes) => {
                let exists =
                    |hash: &Vec<u8>| scripts.get(user, &String::from_utf8_lossy(hash)).is_some();
                let exist = hashes
                    .iter()
                    .map(|hash| Reply::Integer(i64::from(exists(hash))));
                Reply::Array(exist.collect())
            }
            _ => Reply::error("this subcommand of SCRIPT is not supported"),
        }
    }

    /// Runs operations and commits their changes together. Returns their replies; `None` if a watched lock has changed.
    async fn commit(
        &mut self,
        caller: &Caller,
        watched: &Watched,
        operations: &[Operation],
    ) -> Result<Option<Vec<Reply>>, Reply> {
        let mut names: Vec<LockName> = watched.keys().cloned().collect();
        for operation in operations {
            names.extend(allowed_locks(caller, operation.role(), operation.keys())?);
        }
        names.sort_unstable();
        names.dedup();
        let (service, policy) = (&self.shared.service, self.shared.ttl_policy);
        let limits = TtlLimits {
            must_expire: policy.must_expire,
            max_ms: policy
                .is_limited
                .then(|| service.read(|table| table.settings().ttl_max_ms)),
        };
        let attempt = self.shared.unanswered.begin((caller.name(), operations));
        // The answer has the replies, and the locks that are acquired or get a new TTL.
        let decide = |seen: &[SeenLock]| {
            if !are_unchanged(watched, seen) {
                return Decision::only(Ok((None, Vec::new())));
            }
            let repeated = attempt.take_unanswered_leases();
            let mut keys = Keys::new(seen, &repeated, limits);
            let mut steps = 0;
            let run = |operation: &Operation| operation.run(&mut keys, &mut steps);
            let replies: Vec<Reply> = operations.iter().map(run).collect();
            if self.late_commands.is_too_late(seen, &keys.changes) {
                return Decision::only(Err(Reply::error(late_commands::ERROR)));
            }
            let mut kept = Vec::new();
            for (lock, change) in seen.iter().zip(&keys.changes) {
                if let Some(LockChange::Grant { lease, .. }) = change {
                    attempt.add_lease(*lease);
                }
                if let Some(LockChange::Grant { .. } | LockChange::SetTtl { .. }) = change {
                    kept.push(lock.lock.clone());
                }
            }
            Decision {
                answer: Ok((Some(replies), kept)),
                changes: keys.changes,
                uses_remaining_time: keys.uses_remaining_time,
            }
        };
        let (deadline, taker) = (Instant::now() + CHANGE_TIMEOUT, self.taker(caller));
        let (replies, kept) = service
            .change_locks(&names, &taker, deadline, decide)
            .await??;
        attempt.mark_answered();
        if !kept.is_empty() {
            self.late_commands.remember(service.see_locks(&kept));
        }
        Ok(replies)
    }

    fn taker(&self, caller: &Caller) -> Taker {
        let principal = caller.principal();
        let name = match (&*self.name, &principal) {
            ("", None) => DEFAULT_OWNER,
            ("", Some(principal)) => principal.as_str(),
            (name, _) => name,
        };
        Taker {
            owner: Owner::new(name).unwrap_or_default(),
            principal,
        }
    }
}

fn authorize(caller: &Caller, operation: Result<Operation, CommandError>) -> Result<Queued, Reply> {
    let operation = operation?;
    allowed_locks(caller, operation.role(), operation.keys())?;
    Ok(Queued::Operation(operation))
}

/// Checks that the caller has `role` on all keys. Returns their lock names, sorted and without duplicates.
fn allowed_locks(caller: &Caller, role: Role, keys: &[Vec<u8>]) -> Result<Vec<LockName>, Reply> {
    let mut names: Vec<LockName> = keys
        .iter()
        .map(|key| lock_name(key))
        .collect::<Result<_, _>>()?;
    names.sort_unstable();
    names.dedup();
    match names.iter().find(|name| !caller.may(role, name.as_str())) {
        None => Ok(names),
        Some(name) => Err(Reply::Error(format!(
            "NOPERM the access token of '{}' does not have the role `{}` on '{name}'",
            caller.name(),
            role.as_str()
        ))),
    }
}

impl From<Failure> for Reply {
    /// The error for a request that the service did not execute, or whose outcome is unknown.
    fn from(Failure(problem): Failure) -> Self {
        Self::Error(match &problem.outcome {
            // Clients try again after this error.
            Outcome::NotApplied if problem.retryable => format!("LOADING {}", problem.detail),
            Outcome::Unknown => {
                "ERR the command was not confirmed in time. It may have been applied, or may still \
                                 be: read the key to find out"
                    .to_owned()
            }
            _ => format!("ERR {}", problem.detail),
        })
    }
}

fn all_commands() -> impl Iterator<Item = &'static str> {
    CONNECTION_COMMANDS
        .into_iter()
        .chain(CHANNEL_COMMANDS)
        .chain(commands::names())
}

fn not_authenticated() -> Reply {
    let problem = "NOAUTH Authentication required: use an access token as the password";
    Reply::Error(problem.to_owned())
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
