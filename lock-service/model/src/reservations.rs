//! Which permits are reserved for waiting requests, so that later requests can have the others.
//!
//! A request reserves the permits that it asks for while it is first in the queues of all its other locks. The oldest
//! request is first everywhere, so nobody starves.
//!
//! A semaphore's queue can have thousands of requests that wait behind one another for some other lock. They can neither
//! reserve permits nor be granted. So an index lists only the *contenders*: requests that are first for their locks
//! without permits, and are not directly behind a request for the same locks.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::Needs;
use crate::state::{Held, Lock, LockTable, Wait};
use crate::{LockName, LockRequest, Mode, Position};

/// For each semaphore, a place in its queue and the permits that are reserved ahead of it. This lets a walk from older to
/// newer requests count each reservation once.
#[derive(Default)]
pub(crate) struct Reserved(BTreeMap<LockName, (Position, u64)>);

impl Lock {
    fn free_permits(&self) -> u64 {
        let used = match self.held {
            Held::Permits { used, .. } => used,
            _ => 0,
        };
        self.limit.unwrap_or(0).saturating_sub(used).into()
    }
}

impl Wait {
    fn semaphores(&self) -> impl Iterator<Item = &LockName> {
        let with_permits = self.locks.iter().filter(|it| it.mode.limit().is_some());
        with_permits.map(|request| &request.lock)
    }

    fn locks_without_permits(&self) -> impl Iterator<Item = &LockName> {
        let others = self.locks.iter().filter(|it| it.mode.limit().is_none());
        others.map(|request| &request.lock)
    }

    fn permits_of(&self, semaphore: &LockName) -> u64 {
        let permits = self.request_for(semaphore).and_then(|it| it.mode.permits());
        permits.unwrap_or(0).into()
    }
}

impl LockTable {
    /// Whether the requests ahead of `place` let a request have the lock in this mode. A new request has no `place`.
    pub(crate) fn has_turn(
        &self,
        (name, lock): (&LockName, &Lock),
        mode: Mode,
        place: Option<Position>,
        reserved: &mut Reserved,
    ) -> bool {
        let head = self.head(lock);
        if head.is_none() || head == place {
            return true;
        }
        let may_pass = self.rules().reserves_only_needed_permits();
        let Some(permits) = mode.permits().filter(|_| may_pass) else {
            return false;
        };
        let free = lock.free_permits();
        let (from, sum) = reserved.0.entry(name.clone()).or_default();
        for (ahead, wait) in self.contenders_from(name, *from) {
            if *sum >= free || place.is_some_and(|place| place <= ahead) {
                break;
            }
            *sum += self.reserved_by(ahead, wait, name);
            *from = Position {
                ordinal: ahead.ordinal.saturating_add(1),
                ..ahead
            };
        }
        *sum + u64::from(permits) <= free
    }

    /// Whether the request can be granted now, with permits that no request ahead of it has reserved.
    pub(crate) fn can_pass(&self, place: Position, wait: &Wait, reserved: &mut Reserved) -> bool {
        let can_have = |LockRequest { lock: name, mode }: &LockRequest| {
            self.locks.get(name).is_some_and(|lock| {
                lock.is_grantable(*mode)
                    && self.has_turn((name, lock), *mode, Some(place), reserved)
            })
        };
        self.rules().reserves_only_needed_permits()
            && self.is_contender(place, wait)
            && self.is_live(wait)
            && wait.locks.iter().all(can_have)
    }

    /// The requests that [may be able to pass](Self::can_pass) after a change of these locks.
    pub(crate) fn passers_after(&self, changed: &[LockName]) -> BTreeSet<Position> {
        let mut passers = BTreeSet::new();
        if self.contenders.is_empty() || !self.rules().reserves_only_needed_permits() {
            return passers;
        }
        let fronts = self.fronts_of(changed.iter());
        let waits = fronts.iter().filter_map(|place| self.waits.get(place));
        let semaphores = BTreeSet::from_iter(waits.flat_map(|wait| wait.semaphores()));
        for name in semaphores {
            let lock = self.locks.get(name).filter(|lock| lock.delay.is_none());
            let mut left = lock.map_or(0, Lock::free_permits);
            for (place, wait) in self.contenders_from(name, Position::default()) {
                if left == 0 {
                    break;
                }
                passers.insert(place);
                left = left.saturating_sub(self.reserved_by(place, wait, name));
            }
        }
        passers
    }

    fn reserved_by(&self, place: Position, wait: &Wait, semaphore: &LockName) -> u64 {
        let is_first = |name| self.locks.get(name).and_then(|it| self.head(it)) == Some(place);
        let mut names = wait.locks.iter().map(|request| &request.lock);
        let reserves = names.all(|name| name == semaphore || is_first(name));
        u64::from(reserves) * wait.permits_of(semaphore)
    }

    /// The first two requests in each lock's own queue. The second was the first until an older one came back.
    fn fronts_of<'a>(&self, names: impl Iterator<Item = &'a LockName>) -> BTreeSet<Position> {
        let locks = names.filter_map(|name| self.locks.get(name));
        let fronts = locks.flat_map(|lock| lock.waiters.queue.iter().take(2));
        fronts.collect()
    }

    fn contenders_from<'a>(
        &'a self,
        semaphore: &'a LockName,
        from: Position,
    ) -> impl Iterator<Item = (Position, &'a Wait)> {
        let contenders = self.contenders.range((semaphore.clone(), from)..);
        contenders
            .take_while(move |(name, _)| name == semaphore)
            .filter_map(|(_, place)| Some((*place, self.waits.get(place)?.as_ref())))
    }

    /// Pools are ignored, because each change of a pool would otherwise have to visit all its locks.
    fn is_contender(&self, place: Position, wait: &Wait) -> bool {
        let first = |name| self.locks.get(name)?.waiters.queue.iter().next();
        let mut others = wait.locks_without_permits();
        wait.needs == Needs::All
            && !wait.is_client_away()
            && others.all(|name| first(name) == Some(place))
            && !(wait.locks.len() > 1 && self.follows_same_request(place, wait))
    }

    fn follows_same_request(&self, place: Position, wait: &Wait) -> bool {
        let previous = |name| {
            self.waits
                .get(&self.locks.get(name)?.waiters.queue.before(place)?)
        };
        let mut ahead = wait.semaphores().filter_map(previous);
        ahead.any(|other| other.locks == wait.locks)
    }

    /// The requests that are directly behind `place` in the queues of this request's semaphores.
    pub(crate) fn behind_in_semaphores(
        &self,
        place: Position,
        wait: &Wait,
    ) -> impl Iterator<Item = Position> {
        let next = move |name| self.locks.get(name)?.waiters.queue.after(place);
        wait.semaphores().filter_map(next)
    }

    /// Updates the index for a request that waits.
    pub(crate) fn index_contender(&mut self, place: Position, wait: &Wait) {
        if wait.semaphores().next().is_some() && self.is_contender(place, wait) {
            let keys = wait.semaphores().map(|name| (name.clone(), place));
            self.contenders.extend(keys);
        } else {
            self.remove_contender(place, wait);
        }
    }

    pub(crate) fn remove_contender(&mut self, place: Position, wait: &Wait) {
        for name in wait.semaphores() {
            self.contenders.remove(&(name.clone(), place));
        }
    }

    /// Updates the index for the other requests, after this one has left its queues or come back to them.
    pub(crate) fn index_contenders_around(&mut self, place: Position, wait: &Wait) {
        if wait.pool.is_some() {
            return;
        }
        let mut affected = self.fronts_of(wait.locks_without_permits());
        affected.extend(self.behind_in_semaphores(place, wait));
        for place in affected {
            if let Some(other) = self.waits.get(&place).cloned() {
                self.index_contender(place, &other);
            }
        }
    }
}
