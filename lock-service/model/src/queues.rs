//! Who waits for a lock: the requests in its own queues, and those in its pools.
//!
//! A request for one of 1,024 locks would have to join and leave 1,024 queues. So the requests with the same list wait
//! together in a *pool*, and each lock of the list refers to this pool. The queue of a lock is its own queue and the
//! queues of its pools, merged by age.

use std::iter::once;
use std::sync::Arc;

use crate::command::Needs;
use crate::state::{Lock, LockTable, Wait, change_lock};
use crate::waiters::{Pool, PoolId, Waiters};
use crate::{LockRequest, Mode, Position, Principal};

/// Each look at a lock's queue visits all its pools.
const POOLS_PER_LOCK_MAX: usize = 8;

impl Wait {
    /// How many places the request takes for quotas, without those of its pool.
    pub(crate) fn places(&self) -> u64 {
        self.pool.map_or(self.locks.len() as u64, |_| 1)
    }

    /// What a pool adds to the place of its first request.
    pub(crate) fn places_of_pool(&self) -> u64 {
        self.pool.map_or(0, |_| self.locks.len() as u64 - 1)
    }
}

impl LockTable {
    /// The lock's own waiters, then those of each of its pools.
    pub(crate) fn waiters_of<'a>(&'a self, lock: &'a Lock) -> impl Iterator<Item = &'a Waiters> {
        let pools = lock.pools.iter().filter_map(|id| self.pools.get(&id));
        once(&lock.waiters).chain(pools.map(|pool| &pool.waiters))
    }

    /// The place of the first request in the lock's queue.
    pub(crate) fn head(&self, lock: &Lock) -> Option<Position> {
        let heads = self.waiters_of(lock).flat_map(|it| it.queue.iter().next());
        heads.min()
    }

    /// Without the requests whose clients are away.
    pub(crate) fn queue_length(&self, lock: &Lock) -> usize {
        self.waiters_of(lock).map(|it| it.queue.len()).sum()
    }

    /// Including the requests whose clients are away.
    pub(crate) fn waiter_count(&self, lock: &Lock) -> usize {
        self.waiters_of(lock).map(Waiters::len).sum()
    }

    pub(crate) fn ahead_in_queue(&self, lock: &Lock, place: Position) -> usize {
        let ahead = self.waiters_of(lock).map(|it| it.queue.ahead_of(place));
        ahead.sum()
    }

    /// Any request of a pool. All have the same list.
    pub(crate) fn member_of(&self, id: PoolId) -> Option<&Wait> {
        let place = self.pools.get(&id)?.waiters.iter().next()?;
        self.waits.get(&place).map(Arc::as_ref)
    }

    pub(crate) fn can_be_in_pool(&self, locks: &[LockRequest], needs: Needs) -> bool {
        let is_exclusive = |request: &LockRequest| request.mode == Mode::Exclusive;
        self.rules().has_pools() && needs == Needs::One && locks.iter().all(is_exclusive)
    }

    /// The pool in which a new request for the sorted `locks` would wait. It gets the id `new` if it does not exist yet.
    pub(crate) fn pool_for(
        &self,
        locks: &[LockRequest],
        needs: Needs,
        principal: Option<&Principal>,
        new: PoolId,
    ) -> Option<PoolId> {
        if !self.can_be_in_pool(locks, needs) {
            return None;
        }
        let existing = || locks.iter().filter_map(|it| self.locks.get(&it.lock));
        let is_same = |id: &PoolId| {
            let pool = self.pools.get(id);
            pool.is_some_and(|pool| pool.principal.as_ref() == principal)
                && self.member_of(*id).is_some_and(|wait| wait.locks == locks)
        };
        let same = existing()
            .next()
            .and_then(|it| it.pools.iter().find(is_same));
        let has_room = |lock: &Lock| lock.pools.len() < POOLS_PER_LOCK_MAX;
        same.or_else(|| existing().all(has_room).then_some(new))
    }

    /// Applies `change` to the waiters of the request's pool, or else to those of each of its locks.
    fn change_waiters(&mut self, wait: &Wait, change: impl Fn(&mut Waiters)) {
        if let Some(pool) = wait.pool.and_then(|id| self.pools.get_mut(&id)) {
            return change(&mut pool.waiters);
        }
        for request in &wait.locks {
            change_lock(&mut self.locks, &request.lock, |lock| {
                lock.limit = request.mode.limit();
                change(&mut lock.waiters);
            });
        }
    }

    pub(crate) fn join_queues(
        &mut self,
        place: Position,
        wait: &Wait,
        principal: Option<&Principal>,
    ) {
        if let Some(id) = wait.pool.filter(|id| !self.pools.contains_key(id)) {
            for request in &wait.locks {
                change_lock(&mut self.locks, &request.lock, |lock| lock.pools.insert(id));
            }
            self.memory.add(principal, wait.bytes_of_pool());
            self.change_usage(principal, |it| it.queue_places += wait.places_of_pool());
            let (principal, waiters) = (principal.cloned(), Waiters::default());
            self.pools.insert(id, Pool { principal, waiters });
        }
        self.change_waiters(wait, |it| it.queue_of(wait.is_client_away()).insert(place));
        self.index_contender(place, wait);
    }

    pub(crate) fn leave_queues(&mut self, place: Position, wait: &Wait) {
        self.change_waiters(wait, |it| it.queue_of(wait.is_client_away()).remove(place));
        self.remove_contender(place, wait);
        self.index_contenders_around(place, wait);
        if let Some(id) = wait.pool
            && self.pools.get(&id).is_some_and(|it| it.waiters.len() == 0)
            && let Some(Pool { principal, .. }) = self.pools.remove(&id)
        {
            for request in &wait.locks {
                change_lock(&mut self.locks, &request.lock, |lock| lock.pools.remove(id));
            }
            let principal = principal.as_ref();
            self.memory.remove(principal, wait.bytes_of_pool());
            self.change_usage(principal, |it| it.queue_places -= wait.places_of_pool());
        }
    }

    /// Changes the deliveries of a waiting request. If the client has now gone away or come back, moves the request
    /// between `queue` and `away`, and returns it.
    pub(crate) fn change_deliveries(
        &mut self,
        place: Position,
        change: impl FnOnce(&mut Wait),
    ) -> Option<Arc<Wait>> {
        let wait = self.waits.get_mut(&place)?;
        let was_away = wait.is_client_away();
        change(Arc::make_mut(wait));
        if wait.is_client_away() == was_away {
            return None;
        }
        let wait = wait.clone();
        self.change_waiters(&wait, |waiters| {
            waiters.queue_of(was_away).remove(place);
            waiters.queue_of(!was_away).insert(place);
        });
        self.index_contender(place, &wait);
        self.index_contenders_around(place, &wait);
        Some(wait)
    }
}
