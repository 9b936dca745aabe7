//! Checks the invariants: the conditions that every state must meet between two entries.
//!
//! A large part of the state is indexes: the holders and queues of locks, the deadlines, the usage of quotas.
//! [`LockTable::index`] derives the indexes from the leases, waits, delays, tombstones and access tokens, and rejects a
//! state that contradicts itself. It also runs when a snapshot is read. [`LockTable::check`] derives the indexes again,
//! and compares them with the stored indexes.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::Needs;
use crate::reservations::Reserved;
use crate::state::{Due, Lease, Lock, LockTable, Origin, WaitingRequest, change_lock};
use crate::waiters::{Pool, PoolId};
use crate::{FencingToken, LeaseId, LockName, LockRequest, Mode, RecordedHold};

/// The state breaks an invariant. The message says which, for the person who looks for the bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Contradiction(String);

fn ensure(holds: bool, wrong: impl FnOnce() -> String) -> Result<(), Contradiction> {
    if holds {
        Ok(())
    } else {
        Err(Contradiction(wrong()))
    }
}

fn is_strictly_rising<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    items.into_iter().is_sorted_by(|a, b| a < b)
}

/// Whether the mode asks for a valid number of permits, and has the same limit of permits as the existing lock.
fn is_valid_mode(lock: Option<&Lock>, mode: Mode) -> bool {
    let permits = mode.permits();
    let is_valid = permits.is_none_or(|permits| permits > 0 && Some(permits) <= mode.limit());
    is_valid && lock.is_none_or(|lock| lock.has_limit_of(mode))
}

impl LockTable {
    /// Checks the whole state. A contradiction comes from a bug or from damaged bytes.
    pub fn check(&self) -> Result<(), Contradiction> {
        let mut indexed = self.clone();
        let delayed = self.locks.iter().filter(|(_, lock)| lock.delay.is_some());
        let only_delayed = |(name, lock): (&LockName, &Lock)| {
            let (limit, delay) = (lock.limit, lock.delay);
            let lock = Lock {
                limit,
                delay,
                ..Lock::default()
            };
            (name.clone(), lock)
        };
        indexed.locks = delayed.map(only_delayed).collect();
        (indexed.deadlines, indexed.usage, indexed.delays) = Default::default();
        (indexed.access_tokens.names, indexed.memory) = Default::default();
        (indexed.history_memory, indexed.old_run_memory) = Default::default();
        indexed.old_runs.by_age.clear();
        indexed.older_answers.by_token.clear();
        indexed.pools.clear();
        indexed.contenders.clear();
        indexed.index()?;
        let is_same = [
            ("locks", self.locks == indexed.locks),
            ("pools", self.pools == indexed.pools),
            ("contenders", self.contenders == indexed.contenders),
            ("deadlines", self.deadlines == indexed.deadlines),
            ("usage", self.usage == indexed.usage),
            ("delays", self.delays == indexed.delays),
            (
                "released fencing tokens",
                self.older_answers.by_token == indexed.older_answers.by_token,
            ),
            (
                "hashes of access tokens",
                self.access_tokens.names == indexed.access_tokens.names,
            ),
            ("memory", self.memory == indexed.memory),
            (
                "memory of histories",
                self.history_memory == indexed.history_memory,
            ),
            (
                "old runs",
                self.old_runs.by_age == indexed.old_runs.by_age
                    && self.old_run_memory == indexed.old_run_memory,
            ),
        ];
        is_same.into_iter().try_for_each(|(index, is_same)| {
            ensure(is_same, || format!("the index of {index} is wrong"))
        })
    }

    /// Derives the indexes of a state that has none yet. At the start, `locks` must contain exactly the delayed locks.
    /// Returns the first contradiction as an error.
    pub(crate) fn index(&mut self) -> Result<(), Contradiction> {
        self.check_settings()?;
        self.check_positions()?;
        for (name, lock) in &self.locks.clone() {
            if let Some(delay) = lock.delay {
                self.deadlines
                    .insert((delay.until, Due::Delay(name.clone())));
                *self.delays.count(delay.reason) += 1;
                self.memory.add(None, Self::delay_bytes(name));
            }
        }
        for (name, principal) in &self.delay_principals.clone() {
            let is_delayed = self.locks.contains_key(name);
            ensure(is_delayed, || {
                format!("{principal} has delayed {name}, which is not delayed")
            })?;
            self.change_usage(Some(principal), |usage| usage.locks += 1);
            self.memory
                .transfer(None, Some(principal), Self::delay_bytes(name));
        }
        for (id, tombstone) in &self.tombstones.clone() {
            self.index_tombstone(*id, tombstone);
            self.check_tokens(tombstone.last_grant.iter().flat_map(|grant| grant.tokens()))?;
        }
        for (key, answer) in &self.older_answers.by_request.clone() {
            self.index_answer(key, answer);
            self.check_tokens(answer.decided.tokens())?;
        }
        let mut lock_of = BTreeMap::new();
        for (id, lease) in &self.leases.clone() {
            ensure(!self.tombstones.contains_key(id), || {
                format!("{id} lives and has ended")
            })?;
            self.index_lease(*id, lease);
            self.index_holds(*id, lease, &mut lock_of)?;
        }
        self.index_waits()?;
        self.index_histories()?;
        if let Some(until) = self.restore_hold_until {
            self.deadlines.insert((until, Due::RestoreHold));
        }
        self.check_grants()?;
        self.check_origins()?;
        self.index_access_tokens()
    }

    fn check_settings(&self) -> Result<(), Contradiction> {
        let (now, loosest) = (&self.settings, &self.loosest_settings);
        now.validate()
            .and_then(|()| loosest.validate())
            .map_err(|error| Contradiction(error.to_string()))?;
        ensure(*loosest == loosest.loosest(now), || {
            "the settings allow more than was ever allowed".to_owned()
        })
    }

    /// Checks that the events are sorted by position, and that no event or wait is later than `last_position`.
    fn check_positions(&self) -> Result<(), Contradiction> {
        let events = self.events.iter().map(|event| event.position);
        let events = || std::iter::once(self.forgotten_events).chain(events.clone());
        let last_wait = self.waits.get_max().map(|(place, _)| *place);
        let latest = events().last().max(last_wait);
        ensure(is_strictly_rising(events()), || {
            "the events are out of order".to_owned()
        })?;
        ensure(latest <= Some(self.last_position), || {
            format!("{latest:?} is after {}", self.last_position)
        })
    }

    /// Checks that no fencing token is larger than the counter, and that the counter is below 2^53.
    fn check_tokens(
        &self,
        mut tokens: impl Iterator<Item = FencingToken>,
    ) -> Result<(), Contradiction> {
        let counter = self.token_counter;
        let above = tokens.find(|token| *token > counter.min(FencingToken::MAX));
        ensure(above.is_none() && counter <= FencingToken::MAX, || {
            format!("the token counter is {counter}, with a token {above:?}")
        })
    }

    /// Adds a lease to the holders of its locks. Checks that only holders of one shared lock have equal fencing tokens.
    fn index_holds(
        &mut self,
        id: LeaseId,
        lease: &Lease,
        lock_of: &mut BTreeMap<FencingToken, LockName>,
    ) -> Result<(), Contradiction> {
        let ended = lease.decided.iter().flat_map(|request| request.tokens());
        let last = lease.last_grant.iter().flat_map(|grant| grant.tokens());
        let held = lease.holds.iter().map(|hold| hold.token);
        self.check_tokens(ended.chain(last).chain(held))?;
        let names = lease.holds.iter().map(|hold| &hold.lock);
        ensure(is_strictly_rising(names), || {
            format!("the locks of {id} are out of order")
        })?;
        for hold in &lease.holds {
            let (name, mode, token) = (&hold.lock, hold.mode, hold.token);
            let other = lock_of.insert(token, name.clone());
            let is_own = other.is_none_or(|other| other == *name && mode == Mode::Shared);
            let can_hold = is_own && is_valid_mode(self.locks.get(name), mode);
            let holds = change_lock(&mut self.locks, name, |lock| {
                can_hold && lock.has_room_for(mode) && lock.add_holder(id, mode, token) == token
            });
            ensure(holds, || {
                format!("{id} cannot hold {name} with {mode:?} and token {token}")
            })?;
        }
        Ok(())
    }

    /// Adds the waits to their queues. Checks that each lease lists its waits, and holds or waits for a lock only once.
    fn index_waits(&mut self) -> Result<(), Contradiction> {
        let waits = self.waits.clone();
        let mut of_lease: BTreeMap<LeaseId, Vec<WaitingRequest>> = BTreeMap::new();
        let mut waited = BTreeSet::new();
        for (place, wait) in &waits {
            let names = wait.locks.iter().map(|request| &request.lock);
            let is_sorted = !wait.locks.is_empty() && is_strictly_rising(names);
            let lease = self.leases.get(&wait.lease);
            let can_wait = wait.locks.iter().all(|request| {
                let (name, mode) = (&request.lock, request.mode);
                lease.is_some_and(|lease| lease.hold(name).is_none())
                    && waited.insert((wait.lease, name))
                    && is_valid_mode(self.locks.get(name), mode)
            });
            ensure(is_sorted && can_wait, || {
                format!("{} cannot wait at {place} for {:?}", wait.lease, wait.locks)
            })?;
            let fits_pool = |id: PoolId| {
                let principal = lease.and_then(|lease| lease.principal.as_ref());
                let is_theirs = |pool: &Pool| pool.principal.as_ref() == principal;
                id <= *place
                    && self.can_be_in_pool(&wait.locks, wait.needs)
                    && self.pools.get(&id).is_none_or(is_theirs)
                    && self.member_of(id).is_none_or(|it| it.locks == wait.locks)
            };
            ensure(wait.pool.is_none_or(fits_pool), || {
                format!("the request at {place} is in a wrong pool")
            })?;
            let of_lease = of_lease.entry(wait.lease).or_default();
            of_lease.push(WaitingRequest::new(*place, wait));
            self.index_wait(*place, wait);
        }
        self.leases.iter().try_for_each(|(id, lease)| {
            let waits = of_lease.remove(id).unwrap_or_default();
            ensure(waits == lease.waits, || {
                format!("{id} waits for {waits:?}, and knows {:?}", lease.waits)
            })
        })
    }

    /// Indexes the histories. Checks that they agree with the holders, and that no job waits that must not run.
    fn index_histories(&mut self) -> Result<(), Contradiction> {
        for (name, history) in &self.histories.clone() {
            self.index_history(name, history);
            self.check_tokens(history.holds.iter().map(|hold| hold.token))?;
            let is_held = |open: &RecordedHold| {
                let hold = self.leases.get(&open.lease).and_then(|it| it.hold(name));
                hold.is_some_and(|hold| (hold.token, hold.mode) == (open.token, Mode::Exclusive))
            };
            let mut older = history.holds.iter().rev().skip(1);
            let agrees =
                older.all(|it| it.end.is_some()) && history.open_hold().is_none_or(is_held);
            ensure(agrees, || {
                format!("the history of {name} has a hold that is over")
            })?;
        }
        for (name, generations) in &self.old_runs.by_lock.clone() {
            ensure(self.history(name).is_some(), || {
                format!("{name} has old runs, but no history")
            })?;
            for (end, generation) in generations {
                self.index_generation(name, *end, generation);
            }
        }
        self.waits.iter().try_for_each(|(place, wait)| {
            let can_wait = match (&wait.job, wait.locks.as_slice()) {
                (None, _) => true,
                (Some(job), [only]) => {
                    only.mode == Mode::Exclusive
                        && self.history(&only.lock).is_some()
                        && self.refusal_for(&only.lock, job).is_none()
                }
                (Some(_), _) => false,
            };
            ensure(can_wait, || format!("the job at {place} must not wait"))
        })
    }

    /// Checks each lease that `OpenLease` did not create: it must hold or wait, and its origin must fit its last grant.
    fn check_origins(&self) -> Result<(), Contradiction> {
        self.leases.iter().try_for_each(|(id, lease)| {
            let is_used = !lease.holds.is_empty() || !lease.waits.is_empty();
            let agrees = match (lease.origin, &lease.last_grant) {
                (Origin::Explicit, _) => true,
                (Origin::Waiting, grant) => is_used && grant.is_none(),
                (Origin::Granted | Origin::Compared, grant) => is_used && grant.is_some(),
            };
            ensure(agrees, || {
                let origin = lease.origin;
                format!("{id} is {origin:?}, which contradicts what it holds or was granted")
            })
        })
    }

    /// Checks that no waiting request could be granted. During a restore hold, also checks that no lock is held, and
    /// that each lock with waiters is delayed until the restore hold ends.
    fn check_grants(&self) -> Result<(), Contradiction> {
        let tokens_left = FencingToken::MAX.0.saturating_sub(self.token_counter.0);
        let mut reserved = Reserved::default();
        self.waits.iter().try_for_each(|(place, wait)| {
            let has_tokens = wait.needs.count(wait.locks.len()) as u64 <= tokens_left;
            let can_get = |it: &LockRequest| self.grantable_locks(*place, wait, &it.lock).is_some();
            let is_grantable = match wait.needs {
                Needs::All => wait.locks.first().is_some_and(can_get),
                Needs::One => wait.locks.iter().any(can_get),
            } || self.can_pass(*place, wait, &mut reserved);
            ensure(!(has_tokens && is_grantable), || {
                format!("the request at {place} could be granted")
            })
        })?;
        let Some(until) = self.restore_hold_until() else {
            return Ok(());
        };
        self.locks.iter().try_for_each(|(name, lock)| {
            let is_late = lock.delay.is_some_and(|delay| delay.until >= until);
            ensure(
                lock.is_free() && (is_late || self.head(lock).is_none()),
                || format!("nothing is granted until {until}, and {name} is {lock:?}"),
            )
        })
    }

    /// Indexes the access tokens. Checks that each hash belongs to only one access token. If there are access tokens,
    /// checks that at least one has the role `admin` on all locks.
    fn index_access_tokens(&mut self) -> Result<(), Contradiction> {
        let tokens = self.access_tokens.clone();
        for (name, token) in tokens.iter() {
            let is_taken = token.hashes().any(|hash| self.check_hash(hash).is_err());
            ensure(!is_taken, || {
                format!("{name} has the access token of another")
            })?;
            self.index_token(name, token);
        }
        let mut administrators = tokens.iter().filter(|(_, token)| token.is_lasting_admin());
        ensure(tokens.is_empty() || administrators.next().is_some(), || {
            "none of the access tokens is an administrator's".to_owned()
        })
    }
}

#[cfg(test)]
mod tests;
