//! Serves one Redis client: checks its authentication and runs its commands.

mod admission;
mod connection;
mod execution;
mod statistics;

use std::fmt::Display;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use lock_api::Outcome;
use tokio::time::sleep;

use self::statistics::Library;
use super::command_error::CommandError;
use super::database::Database;
use super::own_holds::OwnHolds;
use super::protocol::{CommandLimits, Reply, Version};
use super::script_cache::ScriptCache;
use super::subscriptions::Subscriptions;
use super::transaction::{Request, Transaction};
use super::unanswered::UnansweredLeases;
use crate::auth::{Auth, Caller, Role};
use crate::connections::clients::Visitor;
use crate::connections::open_connections::Activity;
use crate::connections::presence::Presence;
use crate::http::problem::Failure;
use crate::service::Service;
use crate::telemetry::metrics::measure_redis;

/// Shorter than the timeout of most clients, which is 5 s or more. [`UnansweredLeases`] helps the other clients.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a new connection checks whether this node has begun to serve clients.
const READY_INTERVAL: Duration = Duration::from_millis(20);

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
    pub next_session_id: AtomicI64,
}

pub struct Session {
    shared: Arc<Shared>,
    id: i64,
    pub activity: Arc<Activity>,
    pub version: Version,
    /// The access token that the client sent as its password. Checked for each command, because it can be revoked.
    token: String,
    /// Who the client was when it sent a valid access token.
    authenticated: Option<Caller>,
    name: String,
    database: Database,
    transaction: Transaction,
    subscriptions: Subscriptions,
    client: Arc<Presence>,
    visitor: Arc<Visitor>,
    library: Library,
    own_holds: OwnHolds,
    /// Whether the connection ends after the reply.
    pub has_quit: bool,
}

impl Session {
    pub fn new(
        shared: Arc<Shared>,
        activity: Arc<Activity>,
        client: Arc<Presence>,
        visitor: Arc<Visitor>,
    ) -> Self {
        Self {
            id: shared.next_session_id.fetch_add(1, Ordering::Relaxed),
            shared,
            activity,
            token: String::new(),
            authenticated: None,
            version: Version::Two,
            name: String::new(),
            database: Database::FIRST,
            transaction: Transaction::default(),
            subscriptions: Subscriptions::default(),
            client,
            visitor,
            library: Library::default(),
            own_holds: OwnHolds::default(),
            has_quit: false,
        }
    }

    /// Waits until this node serves clients. It then also knows whether they need an access token.
    pub async fn wait_until_ready(&self) -> Result<(), Reply> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while let Err(Failure(problem)) = self.shared.service.check_open() {
            if Instant::now() >= deadline {
                return Err(Reply::Error(format!("LOADING {}", problem.detail)));
            }
            sleep(READY_INTERVAL).await;
        }
        Ok(())
    }

    /// The deadline for a command that begins now. On slow machines, it would otherwise always fail.
    fn deadline(&self) -> Instant {
        Instant::now() + self.shared.service.node().time_limit(CHANGE_TIMEOUT)
    }

    pub fn command_limits(&self) -> CommandLimits {
        if self.authenticated.is_some() || self.shared.auth.requires_token() == Some(false) {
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
            let caller = self
                .caller()
                .filter(|caller| self.shared.auth.expiry(caller).is_none())?;
            let messages: Vec<Reply> = freed
                .iter()
                .map(|lock| Database::of_lock(lock).1)
                .filter(|key| caller.may(Role::Read, key))
                .flat_map(|key| self.subscriptions.messages(key))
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
        let request = Request {
            name: name.clone(),
            arguments: command,
        };
        let answer = match self.admit(&request) {
            Ok(Some(caller)) => self.run_for(&caller, request).await,
            Ok(None) => self.run_for_anybody(&request).await,
            Err(error) => Err(self.reject(&request, error)),
        };
        let reply = answer.unwrap_or_else(|error| error);
        self.client.record_reply();
        self.count(&name, &reply);
        measure_redis(&name, began, matches!(reply, Reply::Error(_)));
        reply
    }

    /// Runs a command that needs no authentication.
    async fn run_for_anybody(&mut self, Request { name, arguments }: &Request) -> Answer {
        match (name.as_str(), arguments.as_slice()) {
            ("AUTH", [token] | [_, token]) => self.authenticate(token).await,
            ("HELLO", _) => self.hello(arguments).await,
            ("RESET", []) => {
                let (shared, activity) = (self.shared.clone(), self.activity.clone());
                *self = Self {
                    id: self.id,
                    own_holds: std::mem::take(&mut self.own_holds),
                    library: std::mem::take(&mut self.library),
                    ..Self::new(shared, activity, self.client.clone(), self.visitor.clone())
                };
                Ok(Reply::Status("RESET".to_owned()))
            }
            ("QUIT", _) => {
                self.has_quit = true;
                Ok(Reply::ok())
            }
            _ => Err(Reply::error("syntax error")),
        }
    }

    async fn run_for(&mut self, caller: &Caller, request: Request) -> Answer {
        let is_in_transaction = self.transaction.has_begun();
        match (request.name.as_str(), request.arguments.as_slice()) {
            ("EXEC", _) => self.execute_queued(caller).await,
            ("MULTI", _) if is_in_transaction => Err(Reply::error("MULTI calls can not be nested")),
            ("WATCH", _) if is_in_transaction => {
                Err(Reply::error("WATCH inside MULTI is not allowed"))
            }
            ("DISCARD", _) if !is_in_transaction => Err(Reply::error("DISCARD without MULTI")),
            (name, _) if is_in_transaction && name != "DISCARD" => self.transaction.queue(request),
            ("DISCARD" | "UNWATCH", _) => {
                self.transaction = Transaction::default();
                Ok(Reply::ok())
            }
            ("MULTI", _) => {
                self.transaction.begin();
                Ok(Reply::ok())
            }
            ("PUBLISH", _) => Err(CommandError::Publish.into()),
            ("WATCH", keys) => self.watch(keys).await,
            ("SELECT", [number]) => self.select(number),
            ("SCAN" | "SUBSCRIBE" | "PSUBSCRIBE", _)
                if let Some(why) = self.shared.auth.expiry(caller) =>
            {
                Err(self.refuse_token(why))
            }
            ("SCAN", [cursor, options @ ..]) => self.scan(caller, cursor, options).await,
            _ => self.execute(caller, &request).await,
        }
    }

    /// `None` if the client has not authenticated, or its access token is no longer valid.
    fn caller(&self) -> Option<Caller> {
        match &self.authenticated {
            Some(workload @ Caller::Workload(..)) => self.shared.auth.recheck(workload),
            _ => self.shared.auth.caller(Some(&self.token)),
        }
    }

    /// Ends the connection, so that a pool connects again with its current token. The client's keys stay held.
    fn refuse_token(&mut self, why: impl Display) -> Reply {
        self.has_quit = true;
        Reply::Error(format!(
            "NOAUTH the access token is not valid: {why}. Connect again with a new one"
        ))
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

fn not_authenticated() -> Reply {
    let problem = "NOAUTH Authentication required: use an access token as the password";
    Reply::Error(problem.to_owned())
}
