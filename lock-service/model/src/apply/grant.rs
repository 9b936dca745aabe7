//! Steps 2 and 4 of an entry: grants locks to the waiting requests whose turn it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Transition;
use crate::command::Needs;
use crate::deliveries::Deliveries;
use crate::recent_changes::Subject;
use crate::reservations::Reserved;
use crate::restore_needs::blocking_ms;
use crate::state::{Delay, DelayReason, Held, Hold, LastGrant, Origin, Wait, change_lock};
use crate::{
    BodyHash, EventKind, FencingToken, Grant, Job, LeaseId, LockName, LockRequest, Position,
    RequestId, Span, SpanEnd, Value, WaitEnd,
};

/// The parts of a request that are needed to grant it.
pub(super) struct Request<'a> {
    pub(super) lease: LeaseId,
    pub(super) id: RequestId,
    pub(super) body: BodyHash,
    /// Sorted by name.
    pub(super) locks: &'a [LockRequest],
    pub(super) value: &'a Option<Value>,
    pub(super) lock_delay_ms: u64,
    pub(super) minimum_hold_ms: u64,
    pub(super) deliveries: Deliveries,
    pub(super) job: Option<&'a Arc<Job>>,
}

impl<'a> Request<'a> {
    fn of(wait: &'a Wait, locks: &'a [LockRequest]) -> Self {
        Self {
            lease: wait.lease,
            id: wait.request,
            body: wait.body,
            locks,
            value: &wait.value,
            lock_delay_ms: wait.lock_delay_ms,
            minimum_hold_ms: wait.additions.minimum_hold_ms,
            deliveries: wait.deliveries.clone(),
            job: wait.job.as_ref(),
        }
    }
}

/// The requests that may have become grantable.
struct Candidates {
    /// The first lock of each request that is at the head of a changed queue.
    heads: BTreeSet<LockName>,
    /// Requests that may pass others in the queue of a semaphore.
    passers: BTreeSet<Position>,
    /// A grant changes only the reservations of later requests, so these sums stay valid.
    reserved: Reserved,
}

impl Transition<'_> {
    /// Grants requests of the changed queues, until no more can be granted. Each grant changes all queues of its request
    /// again. Grants for which the entry has no room are left to a later one.
    pub(super) fn grant_waiters(&mut self) {
        if self.changed_queues.is_empty() {
            return;
        }
        let changed = std::mem::take(&mut self.changed_queues);
        self.changed_pools.clear();
        let mut own_heads_by_pool = BTreeMap::new();
        let heads = changed.iter().filter_map(|it| self.first_lock_of_head(it));
        let mut candidates = Candidates {
            heads: heads.collect(),
            passers: self.table.passers_after(&changed),
            reserved: Reserved::default(),
        };
        while let Some((queued_position, locks)) = self.next_grant(&mut candidates) {
            if !self.has_room_for_grant(locks.len())
                && let Some(first) = locks.first()
            {
                self.table.postpone_grants(first);
                continue;
            }
            let Some(wait) = self.table.take_wait(queued_position) else {
                continue;
            };
            self.grant(&Request::of(&wait, &locks), queued_position);
            self.report_granted_wait(&wait, queued_position, &locks);
            if wait.locks.first() != locks.first() {
                self.announce_end(None, &wait, queued_position, WaitEnd::GotOtherLock);
            }
            let Some(id) = wait.pool else {
                self.add_heads(wait.locks.iter().map(|it| &it.lock), &mut candidates);
                let behind = self.table.behind_in_semaphores(queued_position, &wait);
                candidates.passers.extend(behind);
                continue;
            };
            // The free locks that this request could have got are candidates already, so the next request of a pool
            // finds them. Only a request outside of pools needs another look, and only if this pool no longer blocks it.
            let own_heads = own_heads_by_pool
                .entry(id)
                .or_insert_with(|| self.own_heads(&wait.locks));
            let pool = self.table.pools.get(&id);
            let next = pool.and_then(|pool| pool.waiters.queue.iter().next());
            let changed = own_heads
                .iter()
                .filter(|(head, _)| next.is_none_or(|next| *head < next));
            self.add_heads(changed.map(|(_, lock)| lock), &mut candidates);
        }
    }

    /// The last events must be the grants of `locks`.
    fn report_granted_wait(
        &mut self,
        wait: &Wait,
        queued_position: Position,
        locks: &[LockRequest],
    ) {
        let first = self.events.len().saturating_sub(locks.len());
        for (event, request) in (first..self.events.len()).zip(locks) {
            let lease = self.table.leases.get(&wait.lease);
            let span = lease.and_then(|it| Span::of_wait(it, wait, queued_position, request));
            self.report(span, SpanEnd::Granted, self.events[event].position);
        }
    }

    /// Requests that are first in their queues go first, in the order of the names of their first locks. Then come
    /// those that pass others, oldest first.
    fn next_grant(&self, candidates: &mut Candidates) -> Option<(Position, Vec<LockRequest>)> {
        while let Some(lock) = candidates.heads.pop_first() {
            if let Some(grant) = self.grantable_head(&lock) {
                return Some(grant);
            }
        }
        while let Some(place) = candidates.passers.pop_first() {
            if let Some(wait) = self.table.waits.get(&place)
                && self.table.can_pass(place, wait, &mut candidates.reserved)
                && self.check_token_limit(wait.locks.len() as u64).is_ok()
            {
                return Some((place, wait.locks.clone()));
            }
        }
        None
    }

    fn add_heads<'n>(&self, locks: impl Iterator<Item = &'n LockName>, to: &mut Candidates) {
        for name in locks {
            if let Some(first) = self.first_lock_of_head(name) {
                to.heads.insert(first);
                if !self.table.contenders.is_empty() {
                    let lock = self.table.locks.get(name);
                    to.passers.extend(lock.and_then(|it| self.table.head(it)));
                }
            }
        }
    }

    /// The locks that have requests outside of pools in their queues, each with the place of the first.
    fn own_heads(&self, locks: &[LockRequest]) -> Vec<(Position, LockName)> {
        let own_head = |request: &LockRequest| {
            let lock = self.table.locks.get(&request.lock)?;
            Some((lock.waiters.queue.iter().next()?, request.lock.clone()))
        };
        locks.iter().filter_map(own_head).collect()
    }

    /// Finds the request at the head of this lock's queue, and returns the first lock, by name, that it would get
    /// with this one. Returns `None` early if the lock has an exclusive holder, as most locks of a long list have.
    fn first_lock_of_head(&self, name: &LockName) -> Option<LockName> {
        let lock = self.table.locks.get(name)?;
        if matches!(lock.held, Held::Exclusive(_)) {
            return None;
        }
        let wait = self.table.waits.get(&self.table.head(lock)?)?;
        match wait.needs {
            Needs::All => wait.locks.first().map(|request| request.lock.clone()),
            Needs::One => Some(name.clone()),
        }
    }

    /// The place of the request at the head of this lock's queue and the locks for it, if it can be granted. For this,
    /// the request must be first in the queues of these locks, which must have room for it and no delay. The request
    /// and its lease must not be overdue. An overdue request blocks its queues until an entry ends it.
    fn grantable_head(&self, lock: &LockName) -> Option<(Position, Vec<LockRequest>)> {
        let head = self.table.head(self.table.locks.get(lock)?)?;
        let wait = self.table.waits.get(&head)?;
        let locks = self.table.grantable_locks(head, wait, lock)?;
        let has_tokens = self.check_token_limit(locks.len() as u64).is_ok();
        has_tokens.then(|| (head, locks.to_vec()))
    }

    /// Grants the locks and renews the lease. Returns the grants, and the milliseconds until the lease expires.
    pub(super) fn grant(
        &mut self,
        request: &Request<'_>,
        queued_position: Position,
    ) -> (Vec<Grant>, u64) {
        let id = request.lease;
        let table = &mut *self.table;
        let now = table.clock;
        let Some(lease) = table.leases.get_mut(&id).map(Arc::make_mut) else {
            return (Vec::new(), 0);
        };
        let (ttl_ms, owner, before) = (lease.ttl_ms, lease.owner.clone(), lease.deadline);
        let (principal, bytes_before) = (lease.principal.clone(), lease.changing_bytes());
        let renewed = now.plus_ms(ttl_ms);
        let (deadline, origin) = match lease.origin {
            // The deadline of a waiting lease can be more than one TTL away. The first grant replaces this deadline.
            Origin::Waiting => (renewed, Origin::Granted),
            other => (before.max(renewed), other),
        };
        (lease.deadline, lease.origin) = (deadline, origin);
        lease.deliveries.clone_from(&request.deliveries);
        let mut grants = Vec::with_capacity(request.locks.len());
        if lease.holds.is_empty() {
            // Most leases never hold more than the locks of one request.
            lease.holds.reserve_exact(request.locks.len());
        }
        for LockRequest { lock, mode } in request.locks {
            let next = FencingToken(table.token_counter.0.saturating_add(1));
            let token = change_lock(&mut table.locks, lock, |lock| {
                lock.add_holder(id, *mode, next)
            });
            table.token_counter = table.token_counter.max(token);
            lease.put_hold(Hold {
                lock: lock.clone(),
                mode: *mode,
                token,
                request: request.id,
                body: request.body,
                granted_locks: request.locks.len() as u64,
                granted_at: now,
                queued_position,
                value: request.value.clone(),
                lock_delay_ms: request.lock_delay_ms,
            });
            grants.push(Grant {
                lock: lock.clone(),
                token,
                mode: *mode,
            });
        }
        if let Some((last, others)) = grants.split_last() {
            lease.last_grant = Some(LastGrant {
                request: request.id,
                body: request.body,
                token: last.token,
                more: others.iter().map(|grant| grant.token).collect(),
            });
        }
        let bytes = lease.changing_bytes();
        table.memory.resize(principal.as_ref(), bytes_before, bytes);
        table.move_deadline(id, before, deadline);
        table.change_usage(principal.as_ref(), |usage| {
            usage.locks += grants.len() as u64;
        });
        let (lock_delay_ms, minimum_hold_ms) = (request.lock_delay_ms, request.minimum_hold_ms);
        if origin == Origin::Compared || lock_delay_ms > 0 || minimum_hold_ms > 0 {
            table.remember_hold(blocking_ms(ttl_ms, lock_delay_ms, minimum_hold_ms));
        }
        let remaining_ms = now.ms_until(deadline);
        for grant in &grants {
            if request.minimum_hold_ms > 0 {
                let delay = Delay {
                    until: now.plus_ms(request.minimum_hold_ms),
                    reason: DelayReason::MinimumHold,
                };
                let limit = grant.mode.limit();
                self.table
                    .delay_lock(&grant.lock, limit, delay, principal.as_ref());
                self.record_change(Subject::Delay(grant.lock.clone()));
            }
            if let Some(job) = request.job {
                self.record_grant(job, &grant.lock, (id, &owner), grant.token);
            }
            self.event(EventKind::Granted {
                lock: grant.lock.clone(),
                lease: id,
                owner: owner.clone(),
                request: request.id,
                mode: grant.mode,
                token: grant.token,
                queued_position,
                ttl_ms,
                remaining_ms,
            });
        }
        (grants, remaining_ms)
    }
}
