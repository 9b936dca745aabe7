//! Runs commands on keys, scripts and transactions, and commits their changes.

use std::collections::BTreeSet;

use lock_model::{LockChange, LockName, LockTable, Owner};

use super::admission::check_role;
use super::{Answer, Session};
use crate::auth::{Caller, Expiry};
use crate::redis::command_error::CommandError;
use crate::redis::commands::{Keys, TtlLimits, only_reads};
use crate::redis::database::{Database, Key, SeenKeys};
use crate::redis::operation::{Batch, Operation, keys_in, script_keys};
use crate::redis::own_holds::OwnHolds;
use crate::redis::protocol::Reply;
use crate::redis::transaction::{Request, Watched, WatchedKey, are_unchanged};
use crate::service::{Decision, SeenLock, Taker};

/// The owner of locks whose client has no name.
const DEFAULT_OWNER: &str = "redis client";
const TOO_LATE: &str = "the connection was closed before the command ran, so it was not applied: the client may have \
                        retried it elsewhere. Keep the connection open until the reply arrives";
const SHA_1_DIGITS: usize = 40;
/// Each further database that a script selects makes the transaction run once more.
const MAX_FURTHER_DATABASES: usize = 4;

/// How one run of a transaction's operations has ended.
enum Run {
    Done {
        replies: Vec<Reply>,
        changed: Vec<LockName>,
    },
    WatchedKeyChanged,
    NeedsKeys(Vec<Key>),
    TooLate,
    /// The token has expired, and the operations would do more than continue its holds.
    Expired(Expiry),
}

/// Where EXEC gets the reply to a queued command.
enum Step {
    /// It is the reply of the next operation.
    Operation,
    Known(Reply),
    /// The command runs when the operations have been committed.
    Local(Request),
}

impl Session {
    /// Runs a command outside of a transaction.
    pub(super) async fn execute(&mut self, caller: &Caller, request: &Request) -> Answer {
        let Some(operation) = self.operation(caller, self.database, request)? else {
            return self.run_locally(caller, request);
        };
        let replies = self.commit(caller, &Watched::new(), &[operation]).await?;
        Ok(replies.into_iter().flatten().next().unwrap_or(Reply::Nil))
    }

    pub(super) async fn watch(&mut self, keys: &[Vec<u8>]) -> Answer {
        let answer = self.add_watched(keys).await;
        if answer.is_err() {
            // The client may have sent its transaction already.
            self.transaction.fail_watch();
        }
        answer
    }

    async fn add_watched(&mut self, keys: &[Vec<u8>]) -> Answer {
        let keys = keys_in(self.database, keys)?;
        self.catch_up(self.deadline()).await?;
        let watched = self.shared.service.node().read(|machine| {
            let watch = |key: Key| {
                let lock = SeenLock::read(&machine.table, key.lock(&machine.table));
                (key, WatchedKey::new(&lock, machine.watched_locks()))
            };
            keys.into_iter().map(watch).collect()
        });
        self.transaction.watch(watched)?;
        Ok(Reply::ok())
    }

    /// Runs EXEC.
    pub(super) async fn execute_queued(&mut self, caller: &Caller) -> Answer {
        let (watched, requests) = self.transaction.end()?;
        let (mut database, mut operations, mut steps) = (self.database, Vec::new(), Vec::new());
        for request in requests {
            // The access token may have lost its role since the command was queued.
            check_role(caller, database, &request)?;
            let step = match (request.name.as_str(), request.arguments.as_slice()) {
                ("SELECT", [number]) => Step::Known(match Database::parse(number) {
                    Ok(selected) => {
                        database = selected;
                        Reply::ok()
                    }
                    Err(error) => error.into(),
                }),
                // A later command of the transaction may need the script.
                ("SCRIPT", _) => Step::Known(
                    self.run_locally(caller, &request)
                        .unwrap_or_else(|error| error),
                ),
                _ => match self.operation(caller, database, &request) {
                    Ok(Some(operation)) => {
                        operations.push(operation);
                        Step::Operation
                    }
                    Ok(None) => Step::Local(request),
                    Err(error) => Step::Known(error),
                },
            };
            steps.push(step);
        }
        let committed = self.commit(caller, &watched, &operations).await;
        // After an error, the client cannot know in which database its connection is.
        self.has_quit |= committed.is_err() && database != self.database;
        let Some(changed) = committed? else {
            return Ok(Reply::NilArray);
        };
        self.database = database;
        let mut changed = changed.into_iter();
        let replies = steps.into_iter().filter_map(|step| match step {
            Step::Operation => changed.next(),
            Step::Known(reply) => Some(reply),
            Step::Local(request) => Some(
                self.run_locally(caller, &request)
                    .unwrap_or_else(|error| error),
            ),
        });
        Ok(Reply::Array(replies.collect()))
    }

    /// Returns the operation for a command on keys or a script; `None` for other commands.
    fn operation(
        &self,
        caller: &Caller,
        database: Database,
        request: &Request,
    ) -> Result<Option<Operation>, Reply> {
        let scripts = &self.shared.scripts;
        let no_script = || Reply::Error("NOSCRIPT No matching script. Use EVAL.".to_owned());
        let operation = match (request.name.as_str(), request.arguments.as_slice()) {
            ("EVAL", [text, rest @ ..]) => {
                script_keys(rest)?;
                let (script, hash) = scripts.load(caller.name(), text)?;
                Operation::script(database, script, hash, rest)?
            }
            ("EVALSHA", [hash, ..]) if hash.len() != SHA_1_DIGITS => return Err(no_script()),
            ("EVALSHA", [hash, rest @ ..]) => {
                script_keys(rest)?;
                let hash = String::from_utf8_lossy(hash).to_ascii_lowercase();
                let script = scripts.get(caller.name(), &hash).ok_or_else(no_script)?;
                Operation::script(database, script, hash, rest)?
            }
            (name, arguments) if only_reads(name).is_some() => {
                Operation::command(database, name, arguments)?
            }
            _ => return Ok(None),
        };
        Ok(Some(operation))
    }

    /// Runs operations and commits their changes together. Returns their replies; `None` if a watched key has changed.
    async fn commit(
        &mut self,
        caller: &Caller,
        watched: &Watched,
        operations: &[Operation],
    ) -> Result<Option<Vec<Reply>>, Reply> {
        let deadline = self.deadline();
        if !watched.is_empty() {
            // The lock table does not refuse a command after a change that was undone, so this node must see it.
            self.catch_up(deadline).await?;
        }
        let mut used: BTreeSet<Key> = watched
            .keys()
            .chain(operations.iter().flat_map(Operation::keys))
            .cloned()
            .collect();
        let (service, policy) = (&self.shared.service, self.shared.ttl_policy);
        let limits = TtlLimits {
            must_expire: policy.must_expire,
            max_ms: policy
                .is_limited
                .then(|| service.read(|table| table.settings().ttl_max_ms)),
        };
        let attempt = self.shared.unanswered.begin((caller.name(), operations));
        let decide = |seen: &SeenKeys| {
            if !are_unchanged(watched, seen) {
                return Decision::only(Run::WatchedKeyChanged);
            }
            let (locks, repeated) = (seen.as_ref(), attempt.take_unanswered_leases());
            let mut keys = Keys::new(locks, &repeated, limits);
            let mut batch = Batch {
                seen,
                steps: 0,
                selected_keys: 0,
                unread: Vec::new(),
            };
            let run = |operation: &Operation| operation.run(&mut keys, &mut batch);
            let replies: Vec<Reply> = operations.iter().map(run).collect();
            if !batch.unread.is_empty() {
                return Decision::only(Run::NeedsKeys(batch.unread));
            }
            if let Some(why) = self.shared.auth.expiry(caller)
                && !service.read(|table| only_continues(table, caller, locks, &keys.changes))
            {
                return Decision::only(Run::Expired(why));
            }
            if !self.own_holds.cover(locks, &keys.changes) && !self.client.is_there() {
                return Decision::only(Run::TooLate);
            }
            let mut changed = Vec::new();
            for (lock, change) in locks.iter().zip(&keys.changes) {
                if let Some(LockChange::Grant { lease, .. }) = change {
                    attempt.add_lease(*lease);
                }
                if change.is_some() {
                    changed.push(lock.lock.clone());
                }
            }
            Decision {
                answer: Run::Done { replies, changed },
                changes: keys.changes,
                uses_remaining_time: keys.uses_remaining_time,
            }
        };
        let taker = self.taker(caller);
        for _ in 0..=MAX_FURTHER_DATABASES {
            let see = |table: &LockTable| SeenKeys::read(table, &used);
            match service.change_locks(see, &taker, deadline, &decide).await? {
                Run::Done { replies, changed } => {
                    attempt.mark_answered();
                    let mut holds = OwnHolds::watch(service, &changed);
                    if !holds.is_empty() && !self.client.is_there() {
                        holds.clear();
                    }
                    self.own_holds.replace(&changed, holds);
                    return Ok(Some(replies));
                }
                Run::WatchedKeyChanged => return Ok(None),
                Run::NeedsKeys(keys) => used.extend(keys),
                Run::Expired(why) => {
                    drop(attempt);
                    return Err(self.refuse_token(why));
                }
                Run::TooLate => return Err(Reply::error(TOO_LATE)),
            }
        }
        Err(CommandError::TooManyDatabases {
            max: MAX_FURTHER_DATABASES,
        }
        .into())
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

/// Whether each lock is free and stays free, or is held by the caller's access token.
fn only_continues(
    table: &LockTable,
    caller: &Caller,
    locks: &[SeenLock],
    changes: &[Option<LockChange>],
) -> bool {
    let is_own = |lease| {
        caller
            .principal()
            .is_some_and(|own| table.is_lease_of(lease, &own) == Some(true))
    };
    let grants = |change| matches!(change, &Some(LockChange::Grant { .. }));
    let mut holders = locks.iter().filter_map(|lock| lock.holder.as_ref());
    holders.all(|holder| is_own(holder.lease)) && !changes.iter().any(grants)
}
