//! Defines the lock models, and translates lock operations into calls of the specification.

use itertools::Itertools;
use rustc_hash::{FxHashMap, FxHashSet};
use strum::IntoStaticStr;

use super::call::{Action, Grant, LockCall, Returned, TimedLockCall};
use super::expiry::{deadline_ns, expirations};
use super::losses::Losses;
use super::refusal::LockHolder;
use super::specification::LockSpecification;
use crate::lock_operation::{
    Holder, LockAnswer, LockFunction, LockOperation, LockReader, Mode, NamedLock,
};
use crate::models::intern::Interner;
use crate::models::operation::{has_failed, timed, unsupported};
use crate::{History, Malformed, Model, Operation, OperationId, Problem, Value};

/// A family of lock models, which read operations as described in [`lock_operation`](crate::lock_operation).
///
/// If failures are observations ([`FailMeaning`](crate::FailMeaning)), the model checks that these errors
/// were justified; any other error proves nothing:
///
/// | function | error | what it proves |
/// |---|---|---|
/// | `acquire` | `lock_held`, without a `reason` or with `held` | one of the locks could not be granted |
/// | `acquire` | `already_held` | the holder already had one of the locks |
/// | `release` | `token_stale`, `not_held` | the holder did not have the lock, or fewer permits |
/// | `release`, `renew`, `revoke` | `lease_ended`, `lease_not_found` | the lease had no lock |
///
/// A release that answers `was_held: false` also proves that the holder did not have the lock. With
/// [`ObservationOfLoss`](crate::FailMeaning::ObservationOfLoss), the only errors that are checked are a release's
/// `not_held`, `lease_ended` and `lease_not_found`.
#[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Locks {
    /// A lock with one holder at a time. Anybody may release it.
    Mutex,
    /// A mutex that only its holder can release.
    OwnerMutex,
    /// Like `OwnerMutex`, and fencing tokens must rise with every grant. All models below check fencing tokens too.
    FencedMutex,
    /// A lock with one exclusive holder, or with any number of shared holders that all have the same fencing token.
    #[strum(to_string = "rw-lock")]
    ReadWriteLock,
    /// A lock with this many permits. A release without `permits` gives back all permits of its holder.
    Semaphore(u64),
    /// Locks of all modes. One operation may acquire several locks, and then gets all of them or none.
    MultiLock,
    /// Like `MultiLock`, but the holders are leases, which may expire.
    ///
    /// A lease that ended never comes back. Operations must have times. All locks that one lease ever held
    /// are checked together.
    LeaseLock,
}

impl Locks {
    fn allows(self, mode: Mode) -> bool {
        match (self, mode) {
            (Locks::MultiLock | Locks::LeaseLock, _) => true,
            (Locks::Semaphore(_), mode) => matches!(mode, Mode::Permits { .. }),
            (Locks::ReadWriteLock, Mode::Shared) => true,
            (_, mode) => mode == Mode::Exclusive,
        }
    }

    fn is_leased(self) -> bool {
        self == Locks::LeaseLock
    }

    fn is_fenced(self) -> bool {
        !matches!(self, Locks::Mutex | Locks::OwnerMutex)
    }

    pub(in crate::models) fn has_grant(history: &History) -> Result<bool, Malformed> {
        let mut reader = LockReader::new(history);
        for operation in history.operations() {
            if reader.read(operation)?.is_some_and(|it| {
                it.function == LockFunction::Acquire && matches!(it.answer, LockAnswer::Ok { .. })
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read(
        &self,
        history: &History,
        reader: &mut LockReader<'_>,
        operation: &Operation,
    ) -> Result<LockOperation, Malformed> {
        let read = reader.read(operation)?.filter(|read| match read.function {
            LockFunction::Acquire | LockFunction::Release => true,
            LockFunction::Renew | LockFunction::Revoke => self.is_leased(),
            LockFunction::Cancel => false,
        });
        read.ok_or_else(|| {
            let functions = if self.is_leased() {
                &["acquire", "release", "renew", "revoke"][..]
            } else {
                &["acquire", "release"]
            };
            unsupported(history, operation, self.name(), functions)
        })
    }
}

impl Model for Locks {
    type Specification = LockSpecification;

    fn name(&self) -> &'static str {
        self.into_str()
    }

    fn objects(&self, history: &History, operation: &Operation) -> Result<Vec<Value>, Malformed> {
        let read = self.read(history, &mut LockReader::new(history), operation)?;
        if crate::lock_operation::is_one_of(operation) {
            let problem = format!("a {} cannot check an acquire with `one_of`", self.name());
            return Err(history.bad_request(operation, problem));
        }
        if read.locks.len() > 1 && !matches!(self, Locks::MultiLock | Locks::LeaseLock) {
            let problem = format!("a {} takes one lock at a time", self.name());
            return Err(history.bad_request(operation, problem));
        }
        let mut objects: Vec<Value> = read.locks.into_iter().map(|lock| lock.name).collect();
        if let (Holder::Lease(lease), true) = (read.holder, self.is_leased()) {
            // When a lease expires, it loses all of its locks at once.
            objects.push(Value::list([Value::keyword("lease"), lease]));
        }
        if objects.is_empty() {
            let problem = format!("`{}` names neither a lease nor a lock", operation.function);
            return Err(history.bad_request(operation, problem));
        }
        Ok(objects)
    }

    fn problem(
        &self,
        history: &History,
        operations: &[OperationId],
    ) -> Result<Problem<LockSpecification>, Malformed> {
        let mut reader = LockReader::new(history);
        let mut translator = Translator {
            model: *self,
            specification: LockSpecification {
                repeatable: matches!(self, Locks::Semaphore(_)),
                fenced: self.is_fenced(),
                leased: self.is_leased(),
                single_use: FxHashSet::default(),
                renewed: FxHashSet::default(),
                locks: Interner::new(),
                holders: Interner::new(),
            },
            last_acquire: FxHashMap::default(),
        };
        let mut calls = Vec::with_capacity(operations.len());
        let mut has_tokens = false;
        let mut losses = Losses::new(*self, history);
        for &id in operations {
            let operation = history.operation(id);
            let mut read = self.read(history, &mut reader, operation)?;
            let deadline_ns = match read.function {
                LockFunction::Acquire | LockFunction::Renew if self.is_leased() => {
                    deadline_ns(history, &read)?
                }
                _ => 0,
            };
            let has_failed = if let Some(loss) = losses.find(&read) {
                read.answer = loss;
                true
            } else if let Some(has_failed) = has_failed(history, operation) {
                has_failed
            } else {
                continue;
            };
            let mut modes = read.locks.iter().filter_map(|lock| lock.mode);
            if read.function == LockFunction::Acquire
                && let Some(mode) = modes.find(|mode| !self.allows(*mode))
            {
                let problem = format!("a {} has no mode `{}`", self.name(), mode.into_str());
                return Err(history.bad_request(operation, problem));
            }
            has_tokens |= read.locks.iter().any(|lock| lock.token.is_some());
            let holder = translator.intern_holder(&read);
            let action = translator.translate_action(&read, has_failed, deadline_ns);
            if *self == Locks::FencedMutex
                && read.function == LockFunction::Acquire
                && read.locks.iter().all(|lock| lock.token.is_none())
                && let Some(answer) = operation.answer()
                && !matches!(answer, Value::Nil | Value::Map(_))
            {
                // Reject this answer. Otherwise the history would pass without any check of its fencing tokens.
                let problem =
                    format!("`acquire` must return an integer fencing token, not {answer}");
                return Err(history.bad_answer(operation, problem));
            }
            calls.extend(action.map(|action| {
                let mut timed = timed(operation, LockCall { holder, action });
                if read.answer == LockAnswer::Waiting {
                    timed.returned = None;
                }
                timed
            }));
        }
        // Otherwise the state would count the grants, and the search would try each subset of the unknown acquires.
        translator.specification.fenced &= has_tokens;
        if self.is_leased() {
            let expirations = expirations(history, operations, &calls);
            calls.extend(expirations);
            translator.specification.single_use = find_single_use_leases(&calls);
            let renewals = calls
                .iter()
                .map(|timed| &timed.call)
                .filter(|call| matches!(call.action, Action::Renew { .. }));
            translator.specification.renewed = renewals.map(|call| call.holder).collect();
        }
        Ok(Problem {
            specification: translator.specification,
            calls,
        })
    }
}

/// Finds the leases that acquire only once and are never revoked.
fn find_single_use_leases(calls: &[TimedLockCall]) -> FxHashSet<u32> {
    let calls = || calls.iter().map(|timed| &timed.call);
    let acquires = calls().filter(|call| matches!(call.action, Action::Acquire { .. }));
    let mut counts = acquires.counts_by(|call| call.holder);
    counts.retain(|_, count| *count == 1);
    for revoke in calls().filter(|call| call.action == Action::Revoke) {
        counts.remove(&revoke.holder);
    }
    counts.into_keys().collect()
}

struct Translator {
    model: Locks,
    specification: LockSpecification,
    /// For each owner or client: its last acquire that named no lease. In `LeaseLock`, such an acquire starts a lease.
    last_acquire: FxHashMap<Holder, OperationId>,
}

impl Translator {
    /// Translates an operation into an action; `None` if the operation proves nothing.
    fn translate_action(
        &mut self,
        operation: &LockOperation,
        has_failed: bool,
        deadline_ns: u64,
    ) -> Option<Action> {
        let (code, reason) = match &operation.answer {
            LockAnswer::Failed { code, reason } => (&**code, reason.as_deref()),
            _ => ("", None),
        };
        Some(match operation.function {
            LockFunction::Acquire => {
                let grants = operation.locks.iter().map(|it| self.translate_grant(it));
                let grants = grants.sorted_by_key(|grant| grant.lock).collect();
                match (code, reason) {
                    _ if !has_failed => Action::Acquire {
                        grants,
                        deadline_ns,
                    },
                    ("lock_held", None | Some("held")) => Action::FindHeld(grants),
                    ("already_held", _) => Action::FindOwn(grants),
                    _ => return None,
                }
            }
            _ if has_failed
                && self.model.is_leased()
                && matches!(code, "lease_ended" | "lease_not_found") =>
            {
                Action::FindEnded
            }
            LockFunction::Release => {
                let returned = self.translate_release(operation);
                let was_held = Some(false);
                let is_repeat = operation.answer == LockAnswer::Ok { was_held };
                if is_repeat || matches!(code, "token_stale" | "not_held") {
                    Action::FindNotHeld(returned)
                } else if has_failed {
                    return None;
                } else {
                    Action::Release(returned)
                }
            }
            LockFunction::Renew if !has_failed => Action::Renew { deadline_ns },
            LockFunction::Revoke if !has_failed => Action::Revoke,
            _ => return None,
        })
    }

    fn intern_holder(&mut self, operation: &LockOperation) -> u32 {
        let is_leased = self.model.is_leased();
        let holder = match &operation.holder {
            _ if self.model == Locks::Mutex => LockHolder::Anybody,
            holder if !is_leased || matches!(holder, Holder::Lease(_)) => {
                LockHolder::Named(holder.clone())
            }
            holder if operation.function == LockFunction::Acquire => {
                if !matches!(operation.answer, LockAnswer::Failed { .. }) {
                    self.last_acquire.insert(holder.clone(), operation.id);
                }
                LockHolder::LeaseOf(operation.id)
            }
            holder => LockHolder::LeaseOf(*self.last_acquire.get(holder).unwrap_or(&operation.id)),
        };
        self.specification.holders.intern(&holder)
    }

    fn translate_grant(&mut self, lock: &NamedLock) -> Grant {
        let (default_permits, default_limit) = match self.model {
            Locks::Semaphore(limit) => (Some(1), limit),
            _ => (None, 1),
        };
        let (permits, limit) = match lock.mode {
            Some(Mode::Permits { permits, limit }) => (Some(permits), limit),
            _ => (default_permits, None),
        };
        Grant {
            lock: self.specification.locks.intern(&lock.name),
            permits,
            limit: limit.unwrap_or(default_limit),
            shared: lock.mode == Some(Mode::Shared),
            token: lock.token,
        }
    }

    fn translate_release(&mut self, operation: &LockOperation) -> Returned {
        let is_fenced = self.model.is_fenced();
        let locks = operation.locks.iter().map(|lock| {
            let number = self.specification.locks.intern(&lock.name);
            (number, lock.token.filter(|_| is_fenced))
        });
        let permits = match operation.locks.as_slice() {
            [only] => only.mode.and_then(Mode::permits),
            _ => None,
        };
        Returned {
            locks: locks.collect(),
            permits,
        }
    }
}
