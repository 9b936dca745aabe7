//! Step 3 of an entry, for an acquire: answers a repeat, or grants, queues or refuses a new request.
//!
//! All checks come before the first change. So a refusal that is not remembered leaves nothing behind, not even the
//! lease that the acquire would have created.

use std::borrow::Cow;
use std::sync::Arc;

use super::Transition;
use super::grant::Request;
use super::lease::{check_limit, check_size};
use crate::command::Needs;
use crate::decided_requests::{Decided, RequestEnd};
use crate::deliveries::Connections;
use crate::reservations::Reserved;
use crate::state::{Delay, DelayReason, Lease, Lock, Origin, Wait, WaitAdditions, WaitingRequest};
use crate::waiters::PoolId;
use crate::{
    Acquire, BodyHash, EventKind, Field, Grant, Granted, LeaseEnd, LeaseId, Limit, LockRequest,
    Mode, ONE_OF_MAX, Operation, Owner, Position, Queued, Refusal, Response, Timestamp,
};

/// How long a request stays in the queue if nobody repeats it or renews its lease. This applies only if an acquire
/// created the lease and the lease has had no grant yet. Other leases live for their TTL.
pub const WAIT_WITHOUT_CLIENT_MS: u64 = 30_000;

/// Outside of a pool, the limit for the length of a list of which one lock is wanted, times the length of its longest
/// queue without pools. One entry can grant or end all these requests, and each of them then leaves all its queues.
const ONE_OF_PLACES_MAX: u64 = 100_000;
/// The limit for the length of a pool's list times its requests. Each request has a copy of the list.
const POOL_NAMES_MAX: u64 = 2_000_000;

enum AcquireAction<'r> {
    /// Grant these locks.
    Grant(&'r [LockRequest]),
    /// Let the request wait, in this pool if there is one.
    Queue(Option<PoolId>),
    /// Refuse the request, and remember the refusal.
    Refuse(Refusal),
}

impl Transition<'_> {
    pub(super) fn acquire(
        &mut self,
        acquire: &Acquire,
        position: Position,
    ) -> Result<Response, Refusal> {
        let response = match self.find_earlier_answer(acquire)? {
            Some(answer) => {
                if let Response::Queued(queued) = &answer {
                    self.extend_waiting_lease(acquire.lease, queued.deadline);
                }
                self.begin_delivery(acquire, &answer, position);
                answer
            }
            None => self.answer_new_request(acquire, position)?,
        };
        if let Some(node) = acquire.node() {
            self.add_connection(&response, position, node);
        }
        Ok(response)
    }

    fn answer_new_request(
        &mut self,
        acquire: &Acquire,
        position: Position,
    ) -> Result<Response, Refusal> {
        // Decide what to do with the request before anything is changed.
        let lease = self.table.leases.get(&acquire.lease).map(Arc::as_ref);
        let job = acquire.job();
        let locks = self.check_acquire(acquire)?;
        self.check_minimum_hold(&locks, acquire.minimum_hold_ms)?;
        let ttl_ms = self.check_lease(acquire, lease)?;
        let is_new = lease.is_none();
        if let Some(job) = job
            && let Some(over) = self.check_job(job, &locks)?
        {
            self.date_done_run(job, &locks, over);
            return Err(self.refuse(acquire, Refusal::RunOver(over)));
        }
        let action = self.choose_action(acquire, &locks, lease, position)?;
        let (must_wait, pool, locks) = match action {
            AcquireAction::Grant(granted) => (false, None, granted),
            AcquireAction::Queue(pool) => (true, pool, locks.as_ref()),
            AcquireAction::Refuse(refusal) => return Err(self.refuse(acquire, refusal)),
        };
        if let (Some(job), [only]) = (job, locks) {
            self.begin_history(acquire, &only.lock)?;
            self.expect_success(job, &only.lock);
        }

        // Create the lease if necessary. Then grant the locks, or queue the request.
        let now = self.table.clock;
        let wait_ms = acquire.wait_ms.min(self.table.settings.wait_max_ms);
        let wait_deadline = now.plus_ms(wait_ms);
        if is_new {
            let lives_until = if must_wait {
                self.abandoned_wait_deadline(wait_deadline)
            } else {
                now.plus_ms(ttl_ms)
            };
            let owner = acquire.owner.clone();
            let lease = Lease::new(ttl_ms, owner, lives_until, Origin::Waiting);
            self.put_lease(acquire.lease, lease);
        }
        let request = Request {
            lease: acquire.lease,
            id: acquire.request,
            body: acquire.body,
            locks,
            value: &acquire.value,
            lock_delay_ms: acquire.lock_delay_ms,
            minimum_hold_ms: acquire.minimum_hold_ms,
            deliveries: self.first_delivery(position),
            job,
        };
        if must_wait {
            return Ok(self.queue(&request, acquire.needs(), pool, wait_deadline, position));
        }
        let (grants, remaining_ms) = self.grant(&request, position);
        Ok(Response::Granted(Granted {
            grants,
            ttl_ms,
            remaining_ms,
            queued_position: position,
            repeated: false,
        }))
    }

    pub(super) fn is_repeat(&self, operation: &Operation) -> bool {
        matches!(operation, Operation::Acquire(acquire) if self.find_earlier_answer(acquire) != Ok(None))
    }

    /// Returns the response to a repeat, or refuses a request whose lease has ended. Returns `None` for a new request.
    fn find_earlier_answer(&self, acquire: &Acquire) -> Result<Option<Response>, Refusal> {
        if let Some(tombstone) = self.table.tombstones.get(&acquire.lease) {
            return Err(match tombstone.decided(&acquire.request) {
                Some((body, refusal)) => refusal_for_repeat(acquire, body, refusal),
                None => Refusal::LeaseEnded { how: tombstone.how },
            });
        }
        // Check this before the holds: a grant of several locks ends as soon as one of its locks is released.
        if let Some(decided) = self.table.decided(acquire.lease, acquire.request) {
            return Err(refusal_for_repeat(acquire, decided.body, decided.refusal()));
        }
        let Some(lease) = self.table.leases.get(&acquire.lease) else {
            return Ok(None);
        };
        if let Some(granted) = self.find_earlier_grant(acquire, lease)? {
            return Ok(Some(granted));
        }
        self.find_earlier_wait(acquire, lease)
    }

    fn find_earlier_grant(
        &self,
        acquire: &Acquire,
        lease: &Lease,
    ) -> Result<Option<Response>, Refusal> {
        let mut holds = lease
            .holds
            .iter()
            .filter(|hold| hold.request == acquire.request)
            .peekable();
        let Some(&first) = holds.peek() else {
            return Ok(None);
        };
        if first.body != acquire.body {
            return Err(Refusal::RequestMismatch);
        }
        let grants: Vec<Grant> = holds.map(Grant::from).collect();
        if (grants.len() as u64) < first.granted_locks {
            // One of the locks was released so long ago that the request is no longer remembered.
            return Err(Refusal::GrantEnded { token: first.token });
        }
        Ok(Some(Response::Granted(Granted {
            queued_position: first.queued_position,
            grants,
            ttl_ms: lease.ttl_ms,
            remaining_ms: self.table.clock.ms_until(lease.deadline),
            repeated: true,
        })))
    }

    fn find_earlier_wait(
        &self,
        acquire: &Acquire,
        lease: &Lease,
    ) -> Result<Option<Response>, Refusal> {
        let Some(waiting) = lease.waiting(&acquire.request) else {
            return Ok(None);
        };
        let queued_position = waiting.queued_position;
        let Some(wait) = self.table.waits.get(&queued_position) else {
            return Ok(None);
        };
        if wait.body != acquire.body {
            return Err(Refusal::RequestMismatch);
        }
        Ok(Some(Response::Queued(Queued {
            ahead: self.ahead_of(queued_position, wait),
            queued_position,
            deadline: wait.deadline,
            remaining_ms: self.table.clock.ms_until(wait.deadline),
            repeated: true,
        })))
    }

    /// Extends a lease that holds no lock yet, because its client is still waiting.
    fn extend_waiting_lease(&mut self, id: LeaseId, wait_deadline: Timestamp) {
        let until = self.abandoned_wait_deadline(wait_deadline);
        if self.table.rules().ends_waits_without_client()
            && let Some(lease) = self.table.lease_mut(id)
            && lease.origin == Origin::Waiting
        {
            let before = lease.deadline;
            let deadline = before.max(until);
            lease.deadline = deadline;
            self.table.move_deadline(id, before, deadline);
        }
    }

    /// When a lease without locks ends if its client does not repeat the request.
    fn abandoned_wait_deadline(&self, wait_deadline: Timestamp) -> Timestamp {
        if self.table.rules().ends_waits_without_client() {
            wait_deadline.min(self.table.clock.plus_ms(WAIT_WITHOUT_CLIENT_MS))
        } else {
            wait_deadline
        }
    }

    fn ahead_of(&self, place: Position, wait: &Wait) -> u64 {
        let table = &*self.table;
        let locks = wait.locks.iter().filter_map(|it| table.locks.get(&it.lock));
        let all = locks.map(|lock| table.ahead_in_queue(lock, place));
        let pool = wait.pool.and_then(|id| table.pools.get(&id));
        let in_pool = pool.map_or(0, |pool| pool.waiters.queue.ahead_of(place));
        let ahead = match wait.needs {
            Needs::All => all.max(),
            // Most often the first lock has no other waiters, and no lock can have fewer.
            Needs::One => all.clone().find(|it| *it == in_pool).or_else(|| all.min()),
        };
        ahead.unwrap_or(0) as u64
    }

    /// Checks the fields of the request. Returns its locks, sorted by name.
    fn check_acquire<'r>(&self, acquire: &'r Acquire) -> Result<Cow<'r, [LockRequest]>, Refusal> {
        let settings = &self.table.settings;
        let given = acquire.locks.len() as u64;
        let max = match acquire.needs() {
            Needs::All => settings.locks_per_lease_max,
            Needs::One => ONE_OF_MAX,
        };
        if given == 0 || given > max {
            return Err(Refusal::LockCount { given, max });
        }
        let mut locks = Cow::Borrowed(acquire.locks.as_slice());
        if !locks.is_sorted_by(|a, b| a.lock < b.lock) {
            locks.to_mut().sort_by(|a, b| a.lock.cmp(&b.lock));
        }
        for pair in locks.windows(2) {
            if let [first, second] = pair
                && first.lock == second.lock
            {
                let lock = first.lock.clone();
                return Err(Refusal::LockNamedTwice { lock });
            }
        }
        for LockRequest { lock, mode } in locks.as_ref() {
            check_size(Field::LockName, lock.bytes(), settings.name_max_bytes)?;
            if let Mode::Permits { permits, limit } = *mode
                && (permits == 0 || permits > limit)
            {
                return Err(Refusal::PermitsOutOfBounds {
                    lock: lock.clone(),
                    permits,
                    limit,
                });
            }
        }
        check_size(
            Field::Owner,
            acquire.owner.bytes(),
            settings.owner_max_bytes,
        )?;
        if let Some(value) = &acquire.value {
            check_size(Field::Value, value.bytes(), settings.value_max_bytes)?;
        }
        let (given_ms, max_ms) = (acquire.lock_delay_ms, settings.lock_delay_max_ms);
        if given_ms > max_ms {
            return Err(Refusal::LockDelayTooLong { given_ms, max_ms });
        }
        Ok(locks)
    }

    /// Only exclusive locks can have a minimum hold. On any other lock, it would keep further holders out.
    fn check_minimum_hold(&self, locks: &[LockRequest], given_ms: u64) -> Result<(), Refusal> {
        let max_ms = self.table.settings.lock_delay_max_ms;
        if given_ms > max_ms {
            return Err(Refusal::MinimumHoldTooLong { given_ms, max_ms });
        }
        let shared = locks.iter().find(|request| request.mode != Mode::Exclusive);
        match shared {
            Some(request) if given_ms > 0 => {
                let lock = request.lock.clone();
                Err(Refusal::MinimumHoldNotExclusive { lock })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the request can use or create its lease. Returns the TTL of the lease.
    fn check_lease(&self, acquire: &Acquire, lease: Option<&Lease>) -> Result<u64, Refusal> {
        let Some(lease) = lease else {
            let ttl_ms = acquire.ttl_ms.unwrap_or(self.table.settings.ttl_default_ms);
            self.check_ttl(ttl_ms)?;
            self.check_room_for_leases(1)?;
            return Ok(ttl_ms);
        };
        match acquire.ttl_ms {
            Some(given_ms) if given_ms != lease.ttl_ms => Err(Refusal::TtlDiffers {
                given_ms,
                fixed_ms: lease.ttl_ms,
            }),
            _ => self.check_room_for_answer(lease).map(|()| lease.ttl_ms),
        }
    }

    /// `sorted` are the locks of the request, sorted by name.
    fn choose_action<'r>(
        &self,
        acquire: &'r Acquire,
        sorted: &'r [LockRequest],
        lease: Option<&Lease>,
        position: Position,
    ) -> Result<AcquireAction<'r>, Refusal> {
        let needs = acquire.needs();
        let (mut obstacle, mut is_any_free) = (None, false);
        let (mut new_locks, mut longest_queue, mut most_own_waiters) = (0, 0, 0);
        for request in sorted {
            let lock = self.table.locks.get(&request.lock);
            if let Some(refusal) = self.conflict(lease, request, lock) {
                return Ok(AcquireAction::Refuse(refusal));
            }
            is_any_free = is_any_free || needs == Needs::One && self.is_free(request, lock);
            let Some(lock) = lock else {
                new_locks += 1;
                continue;
            };
            longest_queue = longest_queue.max(self.table.waiter_count(lock) as u64);
            most_own_waiters = most_own_waiters.max(lock.waiters.len());
            obstacle = obstacle.or_else(|| self.refusal_if_held(request, lock));
        }
        let is_restored = self.table.restore_hold_until().is_some();
        let mut locks = sorted;
        let is_free = |it: &&LockRequest| self.is_free(it, self.table.locks.get(&it.lock));
        if is_any_free
            && !is_restored
            && let Some(free) = acquire.locks.iter().find(is_free)
        {
            // From here on, this is a request for that lock alone.
            (locks, obstacle) = (std::slice::from_ref(free), None);
            new_locks = u64::from(!self.table.locks.contains_key(&free.lock));
        }
        let must_wait = obstacle.is_some() || is_restored;
        if acquire.wait_ms == 0 && must_wait {
            self.check_restore_hold()?;
            if let Some(refusal) = obstacle {
                return Ok(AcquireAction::Refuse(refusal));
            }
        }
        let settings = &self.table.settings;
        let needed = needs.count(locks.len()) as u64;
        let all = lease.map_or(0, Lease::lock_count).saturating_add(needed);
        check_limit(Limit::LocksPerLease, all, settings.locks_per_lease_max)?;
        let principal = match lease {
            Some(lease) => lease.principal.as_ref(),
            None => self.principal.as_ref(),
        };
        let pool = must_wait.then(|| self.table.pool_for(locks, needs, principal, position));
        let pool = pool.flatten();
        let joined = pool.and_then(|id| self.table.pools.get(&id));
        let wanted = joined.map_or(locks.len() as u64, |_| 1);
        self.check_room_for_locks(new_locks, principal, wanted)?;
        if !must_wait {
            self.check_token_limit(wanted)?;
            return Ok(AcquireAction::Grant(locks));
        }
        check_limit(Limit::Queue, longest_queue + 1, settings.queue_max)?;
        if needs == Needs::One {
            let (others, max) = match pool {
                Some(_) => (joined.map_or(0, |it| it.waiters.len()), POOL_NAMES_MAX),
                None => (most_own_waiters, ONE_OF_PLACES_MAX),
            };
            let max = max / locks.len() as u64;
            check_limit(Limit::QueueForOneOf, others as u64 + 1, max)?;
        }
        if let Some(principal) = principal {
            let places = self.table.usage_of(principal).queue_places + wanted;
            let max = self.table.quota.queue_places_max;
            check_limit(Limit::QueuePlacesOfPrincipal, places, max)?;
        }
        Ok(AcquireAction::Queue(pool))
    }

    /// Whether a new request can get the lock now.
    fn is_free(&self, request: &LockRequest, lock: Option<&Lock>) -> bool {
        let (name, mode, reserved) = (&request.lock, request.mode, &mut Reserved::default());
        lock.is_none_or(|lock| {
            lock.is_grantable(mode) && self.table.has_turn((name, lock), mode, None, reserved)
        })
    }

    /// Returns a refusal if the lease already holds or waits for the lock, or if the mode does not fit the lock.
    fn conflict(
        &self,
        lease: Option<&Lease>,
        request: &LockRequest,
        lock: Option<&Lock>,
    ) -> Option<Refusal> {
        let name = &request.lock;
        if let Some(hold) = lease.and_then(|lease| lease.hold(name)) {
            let (lock, token) = (name.clone(), hold.token);
            return Some(Refusal::AlreadyHeld { lock, token });
        }
        let waits_for_it = |waiting: &&WaitingRequest| {
            let wait = self.table.waits.get(&waiting.queued_position);
            wait.is_some_and(|wait| wait.request_for(name).is_some())
        };
        let mut waits = lease.into_iter().flat_map(|lease| &lease.waits);
        if let Some(waiting) = waits.find(waits_for_it) {
            return Some(Refusal::AlreadyWaiting {
                lock: name.clone(),
                request: waiting.request,
                queued_position: waiting.queued_position,
            });
        }
        let lock = lock.filter(|lock| !lock.has_limit_of(request.mode))?;
        Some(Refusal::ModeMismatch {
            lock: name.clone(),
            existing: lock.limit,
            wanted: request.mode.limit(),
        })
    }

    /// Returns a refusal if a new request cannot get the lock now.
    pub(super) fn refusal_if_held(&self, request: &LockRequest, lock: &Lock) -> Option<Refusal> {
        Some(Refusal::LockHeld {
            lock: request.lock.clone(),
            reason: lock.obstacle(&request.lock, request.mode, None, self.table)?,
            queue_length: self.table.queue_length(lock) as u64,
        })
    }

    fn queue(
        &mut self,
        request: &Request<'_>,
        needs: Needs,
        pool: Option<PoolId>,
        deadline: Timestamp,
        position: Position,
    ) -> Response {
        let now = self.table.clock;
        let wait = Wait {
            lease: request.lease,
            request: request.id,
            body: request.body,
            locks: request.locks.to_vec(),
            deadline,
            value: request.value.clone(),
            lock_delay_ms: request.lock_delay_ms,
            deliveries: request.deliveries.clone(),
            connections: Connections::default(),
            additions: WaitAdditions {
                minimum_hold_ms: request.minimum_hold_ms,
                queued_at: Some(now),
            },
            needs,
            job: request.job.cloned(),
            pool,
        };
        self.table.put_wait(position, wait);
        let lease = self.table.leases.get(&request.lease);
        let owner = lease.map_or_else(Owner::default, |lease| lease.owner.clone());
        if let Some(until) = self.table.restore_hold_until() {
            for LockRequest { lock, mode } in request.locks {
                // Each lock gets its own delay. Delays end a few at a time, so no single entry has to serve all queues.
                let reason = DelayReason::HeldBack;
                let delay = Delay { until, reason };
                self.table.delay_lock(lock, mode.limit(), delay, None);
            }
        }
        for LockRequest { lock, mode } in needs.announced(request.locks) {
            self.event(EventKind::Queued {
                lock: lock.clone(),
                lease: request.lease,
                owner: owner.clone(),
                request: request.id,
                mode: *mode,
                queued_position: position,
                deadline,
            });
        }
        let wait = self.table.waits.get(&position);
        Response::Queued(Queued {
            ahead: wait.map_or(0, |wait| self.ahead_of(position, wait)),
            queued_position: position,
            deadline,
            remaining_ms: now.ms_until(deadline),
            repeated: false,
        })
    }

    /// Remembers a refusal in the lease. If the lease does not exist, creates a tombstone that remembers the refusal.
    fn refuse(&mut self, acquire: &Acquire, refusal: Refusal) -> Refusal {
        if matches!(refusal, Refusal::AlreadyHeld { .. }) {
            self.mark_grant_as_known(acquire.lease);
        }
        let decided = Decided {
            request: acquire.request,
            body: Some(acquire.body),
            end: RequestEnd::Refused(Box::new(refusal.clone())),
        };
        if self.table.leases.contains_key(&acquire.lease) {
            self.remember_request(acquire.lease, decided);
        } else {
            let principal = self.principal.clone();
            let how = LeaseEnd::Unused;
            self.leave_tombstone(acquire.lease, how, None, Some(decided), principal, 0);
        }
        refusal
    }
}

fn refusal_for_repeat(acquire: &Acquire, body: Option<BodyHash>, refusal: Refusal) -> Refusal {
    if body.is_some_and(|body| body != acquire.body) {
        Refusal::RequestMismatch
    } else {
        refusal
    }
}
