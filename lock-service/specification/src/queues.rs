//! The rules for acquires, queues and cancels. Each queue is first come, first served.

use std::collections::BTreeSet;

use lock_model::{StoredAcquire as Acquire, *};

use crate::numbers::{after, left_ms};
use crate::quotas::{check_limit, check_size};
use crate::state::*;
use crate::{Answer, Delay, Deliveries, ensure};

/// The locks that have events for a waiting request: all of them, or only the first if the request wants only one.
fn announced(acquire: &Acquire, is_one_of: bool) -> &[LockRequest] {
    if is_one_of {
        &acquire.locks[..1]
    } else {
        &acquire.locks
    }
}

impl Specification {
    /// All requests that wait for a lock, oldest first.
    pub(crate) fn waiters(&self, lock: &LockName) -> Vec<&Wait> {
        let is_for = |wait: &&Wait| wait.acquire.locks.iter().any(|it| it.lock == *lock);
        self.waits.values().filter(is_for).collect()
    }

    /// The requests that wait for a lock, oldest first, except requests whose clients are away.
    pub fn queue(&self, lock: &LockName) -> Vec<&Wait> {
        let mut queue = self.waiters(lock);
        queue.retain(|wait| !wait.is_passed_over());
        queue
    }

    /// The requests that wait for a lock, but are skipped because their clients are away.
    pub fn passed_over(&self, lock: &LockName) -> Vec<&Wait> {
        let mut waiters = self.waiters(lock);
        waiters.retain(|wait| wait.is_passed_over());
        waiters
    }

    pub(crate) fn waits_of(&self, id: LeaseId) -> Vec<&Wait> {
        self.waits
            .values()
            .filter(|wait| wait.acquire.lease == id)
            .collect()
    }

    /// The number of locks that a lease waits for.
    pub(crate) fn queue_places_of(&self, id: LeaseId) -> u64 {
        self.waits_of(id)
            .into_iter()
            .map(|wait| wait.acquire.locks.len() as u64)
            .sum()
    }

    /// The places of these requests for quotas. The list of a pool counts only for one of its requests.
    pub(crate) fn quota_places<'w>(waits: impl Iterator<Item = &'w Wait>) -> u64 {
        let mut pools = BTreeSet::new();
        let places = waits.map(|wait| match wait.pool {
            Some(pool) if !pools.insert(pool) => 1,
            _ => wait.acquire.locks.len() as u64,
        });
        places.sum()
    }

    /// The pool in which a request for one of its locks would wait. A new pool is named after the request's `place`.
    fn pool_for(&self, acquire: &Acquire, place: Position) -> Option<Position> {
        let is_exclusive = acquire.locks.iter().all(|it| it.mode == Mode::Exclusive);
        if self.model_version < 9 || !is_exclusive {
            return None;
        }
        let is_same = |wait: &&Wait| {
            wait.acquire.locks == acquire.locks
                && self.principal_of(&wait.acquire) == self.principal_of(acquire)
        };
        let has_room = |request: &LockRequest| {
            let waiters = self.waiters(&request.lock).into_iter();
            BTreeSet::from_iter(waiters.filter_map(|wait| wait.pool)).len() < 8
        };
        let same = self.waits.values().filter(is_same).find_map(|it| it.pool);
        same.or(acquire.locks.iter().all(has_room).then_some(place))
    }

    pub(crate) fn pool_size(&self, pool: Option<Position>) -> u64 {
        self.waits.values().filter(|it| it.pool == pool).count() as u64
    }

    pub(crate) fn principal_of(&self, acquire: &Acquire) -> Option<&Principal> {
        match self.leases.get(&acquire.lease) {
            Some(lease) => lease.principal.as_ref(),
            None => self.principal.as_ref(),
        }
    }

    /// Whether the request and its lease are both before their deadlines.
    pub fn is_live(&self, wait: &Wait) -> bool {
        let lease = self.leases.get(&wait.acquire.lease);
        wait.deadline > self.clock && lease.is_some_and(|lease| lease.deadline > self.clock)
    }

    fn is_first(&self, wait: &Wait, lock: &LockName) -> bool {
        let queue = self.queue(lock);
        queue.first().is_some_and(|first| first.place == wait.place)
    }

    /// Whether a semaphore has permits for the request beyond those that are reserved ahead of `place`. A request
    /// reserves its permits while it is first in the queues of all its other locks. A new request has no `place`.
    pub(crate) fn can_pass(&self, request: &LockRequest, place: Option<Position>) -> bool {
        let (13.., Mode::Permits { permits, limit }) = (self.model_version, request.mode) else {
            return false;
        };
        let mut needed = u64::from(permits);
        for hold in self.holders(&request.lock) {
            needed += u64::from(hold.mode.permits().unwrap_or(0));
        }
        for wait in self.queue(&request.lock) {
            let is_ahead = place.is_none_or(|place| wait.place < place);
            let (own, others): (Vec<_>, Vec<_>) =
                (wait.acquire.locks.iter()).partition(|it| it.lock == request.lock);
            if is_ahead && !wait.is_one_of && others.iter().all(|it| self.is_first(wait, &it.lock))
            {
                needed += u64::from(own[0].mode.permits().unwrap_or(0));
            }
        }
        needed <= u64::from(limit)
    }

    /// The locks that a waiting request can get now: all of them, or the first possible one if it wants only one.
    fn grantable_locks(&self, wait: &Wait) -> Option<Vec<LockRequest>> {
        let follows_same = |request: &LockRequest| {
            let mut ahead = self.queue(&request.lock);
            ahead.retain(|other| other.place < wait.place);
            ahead
                .last()
                .is_some_and(|it| it.acquire.locks == wait.acquire.locks)
        };
        let is_in_line =
            wait.acquire.locks.len() > 1 && wait.acquire.locks.iter().any(follows_same);
        let may_pass = !wait.is_one_of && !wait.is_passed_over() && !is_in_line;
        let can_have = |request: &LockRequest| {
            (self.is_first(wait, &request.lock)
                || may_pass && self.can_pass(request, Some(wait.place)))
                && !self.delays.contains_key(&request.lock)
                && self.has_room(request)
        };
        let mut locks = wait.acquire.locks.clone();
        if wait.is_one_of {
            locks = vec![locks.into_iter().find(can_have)?];
        }
        let is_grantable = self.is_live(wait)
            && locks.iter().all(can_have)
            && self.check_token_limit(locks.len() as u64).is_ok();
        is_grantable.then_some(locks)
    }

    /// Grants every waiting request that can get its locks now, in the order of the lock names. Those that pass other
    /// requests come last, oldest first.
    pub(crate) fn grant_waiters(&mut self) {
        loop {
            let next = self
                .waits
                .values()
                .filter_map(|wait| Some((wait.place, self.grantable_locks(wait)?)))
                .min_by_key(|(place, locks)| {
                    let wait = &self.waits[place];
                    let passes = !locks.iter().all(|it| self.is_first(wait, &it.lock));
                    (passes.then_some(*place), locks[0].lock.clone())
                });
            let Some((place, locks)) = next else {
                return;
            };
            if self.room(if locks.len() > 1 { 2 } else { 4 }) == 0 {
                // This delay is overdue at once, so a later command ends it.
                let delay = Delay {
                    until: self.clock,
                    reason: DelayReason::LockDelay,
                    limit: locks[0].mode.limit(),
                    principal: None,
                };
                self.delays.insert(locks[0].lock.clone(), delay);
            } else if let Some(wait) = self.waits.remove(&place)
                && let Some(lease) = self.leases.remove(&wait.acquire.lease)
            {
                let granted = Acquire {
                    locks,
                    ..wait.acquire.clone()
                };
                let answer = self.grant(lease, &granted, wait.minimum_hold_ms, place);
                if let Some(job) = &wait.job {
                    self.begin_job(granted.lease, &answer, job);
                }
                if granted.locks[0] != wait.acquire.locks[0] {
                    self.announce_end(&wait, WaitEnd::GotOtherLock);
                }
                self.set_deliveries(wait.acquire.lease, wait.deliveries);
            }
        }
    }

    pub(crate) fn acquire(
        &mut self,
        acquire: &Acquire,
        is_one_of: bool,
        minimum_hold_ms: u64,
        job: Option<&Job>,
        position: Position,
    ) -> Answer {
        // A repeat gets the earlier response.
        if let Some(response) = self.find_earlier_answer(acquire)? {
            if let Response::Queued(queued) = &response {
                self.extend_waiting_lease(acquire.lease, queued.deadline);
            }
            self.add_delivery(acquire, position);
            return Ok(response);
        }
        // Check the request, and whether its lease already holds or waits for one of the locks.
        let preferred = &acquire.locks;
        let mut acquire = acquire.clone();
        acquire.locks.sort_by(|a, b| a.lock.cmp(&b.lock));
        self.check_fields(&acquire, is_one_of, minimum_hold_ms)?;
        let ttl_ms = self.check_lease(&acquire)?;
        self.check_room_for_answer(acquire.lease)?;
        if let Some(job) = job {
            let LockRequest { lock, mode } = &acquire.locks[0];
            let is_one_lock = acquire.locks.len() == 1 && *mode == Mode::Exclusive;
            ensure(is_one_lock, Refusal::JobNeedsOneLock)?;
            if let Some(last) = self.run_over(lock, job) {
                self.watch_done_job(lock, job, last);
                return Err(self.refuse(&acquire, Refusal::RunOver(last)));
            }
        }
        let mut locks = acquire.locks.iter();
        if let Some(refusal) = locks.find_map(|lock| self.conflict(acquire.lease, lock)) {
            return Err(self.refuse(&acquire, refusal));
        }
        // If the request wants only one of its locks and one is free, it is a request for the first free lock.
        let restore_hold = self.check_restore_hold();
        if is_one_of
            && restore_hold.is_ok()
            && let Some(free) = preferred.iter().find(|lock| self.obstacle(lock).is_none())
        {
            acquire.locks = vec![free.clone()];
        }
        // Find out whether all locks can be granted now. If not, a request that does not wait is refused.
        let obstacle = acquire.locks.iter().find_map(|lock| self.obstacle(lock));
        let must_wait = restore_hold.is_err() || obstacle.is_some();
        if acquire.wait_ms == 0 {
            restore_hold?;
            if let Some(refusal) = obstacle {
                return Err(self.refuse(&acquire, refusal));
            }
        }
        let pool = self.pool_for(&acquire, position);
        let pool = pool.filter(|_| is_one_of && must_wait);
        self.check_room(&acquire, is_one_of, must_wait, pool)?;
        if let Some(job) = job {
            self.create_history(&acquire)?;
            self.watch_job(&acquire.locks[0].lock, job);
        }

        // Find the lease, or create it.
        let wait_ms = acquire.wait_ms.min(self.settings.wait_max_ms);
        let deadline = after(self.clock, wait_ms);
        let lives_until = self.waiting_lease_deadline(deadline);
        let new = self.new_lease(ttl_ms, &acquire.owner, lives_until, Origin::Waiting);
        let lease = self.leases.remove(&acquire.lease).unwrap_or(new);
        if !must_wait {
            let granted = self.grant(lease, &acquire, minimum_hold_ms, position);
            self.set_deliveries(acquire.lease, self.first_delivery(position));
            if let Some(job) = job {
                self.begin_job(acquire.lease, &granted, job);
            }
            return Ok(Response::Granted(granted));
        }
        // Otherwise the request joins the queues of all its locks. During a restore hold, these locks get a delay.
        for LockRequest { lock, mode } in &acquire.locks {
            if let Some(until) = self.restore_hold_until {
                let delay = Delay {
                    until,
                    reason: DelayReason::HeldBack,
                    limit: mode.limit(),
                    principal: None,
                };
                // No administrator can end this delay, so it outdates no command.
                self.block(lock, delay);
            }
        }
        for LockRequest { lock, mode } in announced(&acquire, is_one_of) {
            self.event(EventKind::Queued {
                lock: lock.clone(),
                lease: acquire.lease,
                owner: lease.owner.clone(),
                request: acquire.request,
                mode: *mode,
                queued_position: position,
                deadline,
            });
        }
        self.leases.insert(acquire.lease, lease);
        let wait = Wait {
            place: position,
            acquire,
            is_one_of,
            pool,
            deadline,
            minimum_hold_ms,
            job: job.cloned(),
            deliveries: self.first_delivery(position),
            connected: Default::default(),
        };
        let queued = self.queued(&wait, false);
        self.waits.insert(position, wait);
        Ok(queued)
    }

    fn set_deliveries(&mut self, id: LeaseId, deliveries: Deliveries) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.deliveries = deliveries;
        }
    }

    /// Extends a lease that holds no lock yet, because its client is still waiting.
    fn extend_waiting_lease(&mut self, id: LeaseId, wait_deadline: Timestamp) {
        let until = self.waiting_lease_deadline(wait_deadline);
        if let Some(lease) = self.leases.get_mut(&id)
            && lease.origin == Origin::Waiting
            && self.model_version >= 5
        {
            lease.deadline = lease.deadline.max(until);
        }
    }

    fn check_fields(
        &self,
        acquire: &Acquire,
        is_one_of: bool,
        minimum_hold_ms: u64,
    ) -> Result<(), Refusal> {
        let settings = &self.settings;
        let names: Vec<_> = acquire.locks.iter().map(|lock| &lock.lock).collect();
        let max = if is_one_of {
            1_024
        } else {
            settings.locks_per_lease_max
        };
        Self::check_names(&names, max)?;
        for LockRequest { lock, mode } in &acquire.locks {
            check_size(Field::LockName, lock.bytes(), settings.name_max_bytes)?;
            if let Mode::Permits { permits, limit } = *mode {
                let lock = lock.clone();
                let refusal = Refusal::PermitsOutOfBounds {
                    lock,
                    permits,
                    limit,
                };
                ensure((1..=limit).contains(&permits), refusal)?;
            }
        }
        let owner = &acquire.owner;
        check_size(Field::Owner, owner.bytes(), settings.owner_max_bytes)?;
        if let Some(value) = &acquire.value {
            check_size(Field::Value, value.bytes(), settings.value_max_bytes)?;
        }
        let (given_ms, max_ms) = (acquire.lock_delay_ms, settings.lock_delay_max_ms);
        let too_long = Refusal::LockDelayTooLong { given_ms, max_ms };
        ensure(given_ms <= max_ms, too_long)?;
        let given_ms = minimum_hold_ms;
        let too_long = Refusal::MinimumHoldTooLong { given_ms, max_ms };
        ensure(given_ms <= max_ms, too_long)?;
        acquire.locks.iter().try_for_each(|request| {
            let is_possible = minimum_hold_ms == 0 || request.mode == Mode::Exclusive;
            let lock = request.lock.clone();
            ensure(is_possible, Refusal::MinimumHoldNotExclusive { lock })
        })
    }

    /// Checks that the request can use or create its lease. Returns the TTL of the lease.
    fn check_lease(&self, acquire: &Acquire) -> Result<u64, Refusal> {
        let Some(lease) = self.leases.get(&acquire.lease) else {
            let ttl_ms = acquire.ttl_ms.unwrap_or(self.settings.ttl_default_ms);
            self.check_ttl(ttl_ms)?;
            self.check_room_for_leases(1)?;
            return Ok(ttl_ms);
        };
        let fixed_ms = lease.ttl_ms;
        match acquire.ttl_ms.filter(|ttl_ms| *ttl_ms != fixed_ms) {
            Some(given_ms) => Err(Refusal::TtlDiffers { given_ms, fixed_ms }),
            None => Ok(fixed_ms),
        }
    }

    fn check_room(
        &self,
        acquire: &Acquire,
        is_one_of: bool,
        must_wait: bool,
        pool: Option<Position>,
    ) -> Result<(), Refusal> {
        let settings = &self.settings;
        let (lease, new) = (self.leases.get(&acquire.lease), acquire.locks.len() as u64);
        let held = lease.map_or(0, |lease| lease.holds.len() as u64);
        let all = held + self.queue_places_of(acquire.lease) + if is_one_of { 1 } else { new };
        check_limit(Limit::LocksPerLease, all, settings.locks_per_lease_max)?;
        let principal = self.principal_of(acquire);
        let joins_pool = pool.is_some() && self.pool_size(pool) > 0;
        let new = if joins_pool { 1 } else { new };
        let names: Vec<_> = acquire.locks.iter().map(|lock| &lock.lock).collect();
        self.check_room_for_locks(&names, new, principal)?;
        if !must_wait {
            return self.check_token_limit(new);
        }
        let lengths = names.iter().map(|lock| self.waiters(lock).len() as u64);
        let length = lengths.max().unwrap_or(0) + 1;
        check_limit(Limit::Queue, length, settings.queue_max)?;
        if pool.is_some() {
            let max = 2_000_000 / names.len() as u64;
            check_limit(Limit::QueueForOneOf, self.pool_size(pool) + 1, max)?;
        } else if is_one_of {
            let outside = |lock| {
                self.waiters(lock)
                    .iter()
                    .filter(|it| it.pool.is_none())
                    .count()
            };
            let most = names.iter().copied().map(outside).max().unwrap_or(0);
            check_limit(Limit::QueueForOneOf, most as u64 + 1, 100_000 / new)?;
        }
        let Some(principal) = principal else {
            return Ok(());
        };
        let places = self.usage(principal).queue_places;
        let max = self.quota.queue_places_max;
        check_limit(Limit::QueuePlacesOfPrincipal, places + new, max)
    }

    pub(crate) fn queued(&self, wait: &Wait, repeated: bool) -> Response {
        let ahead = |request: &LockRequest| {
            self.queue(&request.lock)
                .into_iter()
                .filter(|other| other.place < wait.place)
                .count() as u64
        };
        let all = wait.acquire.locks.iter().map(ahead);
        let ahead = if wait.is_one_of { all.min() } else { all.max() };
        Response::Queued(Queued {
            ahead: ahead.unwrap_or(0),
            queued_position: wait.place,
            deadline: wait.deadline,
            remaining_ms: left_ms(self.clock, wait.deadline),
            repeated,
        })
    }

    fn announce_end(&mut self, wait: &Wait, reason: WaitEnd) {
        for request in announced(&wait.acquire, wait.is_one_of) {
            self.event(EventKind::WaitEnded {
                lock: request.lock.clone(),
                lease: wait.acquire.lease,
                request: wait.acquire.request,
                queued_position: wait.place,
                reason,
            });
        }
    }

    /// Ends a wait without a grant.
    pub(crate) fn end_wait(&mut self, place: Position, reason: WaitEnd) {
        let Some(wait) = self.waits.remove(&place) else {
            return;
        };
        self.announce_end(&wait, reason);
        let acquire = wait.acquire;
        let refusal = match reason {
            WaitEnd::TimedOut => Refusal::WaitTimedOut,
            WaitEnd::Cancelled => Refusal::Cancelled,
            WaitEnd::RunOver(last) => Refusal::RunOver(last),
            // The lease has ended, so a repeat is answered from its tombstone.
            WaitEnd::LeaseEnded { .. } | WaitEnd::GotOtherLock => return,
        };
        let decided = Decided::new(&acquire, Vec::new(), refusal);
        self.remember_request(acquire.lease, decided);
        self.end_if_unused(acquire.lease);
    }

    pub(crate) fn cancel(&mut self, id: LeaseId, request: &RequestId) -> Answer {
        let Some(lease) = self.leases.get(&id) else {
            return self.cancel_without_lease(id, request);
        };
        let is_decided = self.decided_of(id).any(|it| it.request == *request);
        let holds = lease
            .holds
            .values()
            .any(|hold| hold.acquire.request == *request);
        let wait = self
            .waits_of(id)
            .into_iter()
            .find(|wait| wait.acquire.request == *request);
        let place = wait.map(|wait| wait.place);
        let cancelled = if let Some(place) = place {
            self.end_wait(place, WaitEnd::Cancelled);
            Cancelled::Waiting
        } else if holds {
            let is_of = |_: &LockName, hold: &Hold| hold.acquire.request == *request;
            let released = self.end_holds(id, ReleasedBy::Cancel, is_of);
            self.end_if_unused(id);
            Cancelled::Granted { released }
        } else if is_decided {
            Cancelled::Decided
        } else {
            self.check_room_for_answer(id)?;
            self.remember_request(id, Decided::cancelled_before(request));
            Cancelled::Unknown
        };
        Ok(Response::Cancelled(cancelled))
    }

    /// Answers a cancel whose lease does not exist. A cancel can arrive before its acquire. Then the cancel leaves a
    /// tombstone, so that the acquire will be refused.
    fn cancel_without_lease(&mut self, id: LeaseId, request: &RequestId) -> Answer {
        if let Some(tombstone) = self.tombstones.get(&id) {
            let is_decided = tombstone.decided.iter().any(|it| it.request == *request);
            ensure(is_decided, self.missing_lease(id))?;
            return Ok(Response::Cancelled(Cancelled::Decided));
        }
        self.check_room_for_tombstones(1, self.principal.as_ref())?;
        let (decided, principal) = (Decided::cancelled_before(request), self.principal.clone());
        self.leave_tombstone(id, LeaseEnd::CancelledBefore, vec![decided], principal, 0);
        Ok(Response::Cancelled(Cancelled::Unknown))
    }
}
