//! Measures work in locks: how many a command, a read or the end of an item has to look at or change.
//!
//! The work of a lease and of a wait also decides what one entry expires. So these two are rules of the model: to change them
//! needs a new model version.

use crate::state::{Held, LockTable};
use crate::{Acquire, Delivery, DeliveryState, LeaseId, LockName, Operation, Position, RequestId};

/// To free this many names takes about as long as to change one lock.
const NAMES_PER_LOCK: u64 = 64;
/// The same for the names that a renewal lists.
const LISTED_NAMES_PER_LOCK: u64 = 32;
/// The same for the names of a repeated acquire, which its node sorts, hashes and looks up.
const REPEATED_NAMES_PER_LOCK: u64 = 4;
/// A renewal is urgent if its lease expires sooner than this.
const ROUTINE_MIN_LEFT_MS: u64 = 5_000;
/// An application probably waits for a renewal that follows a grant or another renewal more closely than this.
const ROUTINE_MIN_IDLE_MS: u64 = 1_000;

impl LockTable {
    /// The work of the command itself. The grants and expiries that it causes have their own limit for each entry.
    pub fn work_of(&self, operation: &Operation) -> u64 {
        match operation {
            Operation::Renew { leases } => leases.iter().map(|id| self.work_of_renewal(*id)).sum(),
            Operation::Revoke { lease }
            | Operation::RevokeById { lease, .. }
            | Operation::ForceRelease { lease, .. } => self.work_of_lease(*lease),
            Operation::Cancel { lease, request } => self.work_of_request(*lease, request),
            Operation::Release { tokens, .. } => tokens.len() as u64,
            Operation::CompareAndChange { locks, .. } => locks.len() as u64,
            Operation::ForgetAll { locks } => locks.len() as u64,
            Operation::Acquire(acquire) => self.work_of_acquire(acquire),
            _ => 1,
        }
    }

    /// A renewal changes no lock.
    fn work_of_renewal(&self, id: LeaseId) -> u64 {
        1 + self.count_holds_and_waits(id) / LISTED_NAMES_PER_LOCK
    }

    /// How many items a renewal of this lease lists.
    pub fn count_holds_and_waits(&self, id: LeaseId) -> u64 {
        let lease = self.leases.get(&id);
        lease.map_or(0, |it| it.holds.len() + it.waits.len()) as u64
    }

    /// Whether this request already waits, and is neither overdue nor skipped.
    pub fn is_in_queue(&self, acquire: &Acquire) -> bool {
        let lease = self.live_lease(acquire.lease);
        let wait = lease.and_then(|it| self.wait_of(it, &acquire.request));
        wait.is_some_and(|it| !self.is_past(it.deadline) && !it.is_client_away())
    }

    /// Whether the operation only maintains a lease or a wait, so that a short delay affects no application.
    pub fn is_routine(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Renew { leases } => leases.iter().all(|id| self.is_routine_renewal(*id)),
            Operation::Acquire(acquire) => self.is_in_queue(acquire),
            Operation::ReportDeliveries {
                deliveries,
                state: DeliveryState::Ended,
            } => deliveries.iter().all(|it| self.has_later_delivery(it)),
            _ => false,
        }
    }

    /// Whether the request still waits through a later delivery, so that the end of this one changes no queue.
    fn has_later_delivery(&self, delivery: &Delivery) -> bool {
        let lease = self.leases.get(&delivery.lease);
        let wait = lease.and_then(|it| self.wait_of(it, &delivery.request));
        wait.is_some_and(|it| it.deliveries.last_open() > Some(delivery.position))
    }

    fn is_routine_renewal(&self, id: LeaseId) -> bool {
        self.live_lease(id).is_some_and(|lease| {
            let left_ms = self.clock().ms_until(lease.deadline);
            let since_grants = lease
                .holds
                .iter()
                .map(|it| it.granted_at.ms_until(self.clock()));
            let idle_ms = since_grants.fold(lease.ttl_ms.saturating_sub(left_ms), u64::min);
            left_ms >= ROUTINE_MIN_LEFT_MS && idle_ms >= ROUTINE_MIN_IDLE_MS
        })
    }

    /// The repeat of a request that is still in its queues changes no lock.
    fn work_of_acquire(&self, acquire: &Acquire) -> u64 {
        let names = acquire.locks.len() as u64;
        if self.is_in_queue(acquire) {
            names.div_ceil(REPEATED_NAMES_PER_LOCK)
        } else {
            names
        }
    }

    /// The number of locks that the lease holds or waits for, but at least 1. A request in a pool counts less.
    pub fn work_of_lease(&self, id: LeaseId) -> u64 {
        let work = self.leases.get(&id).map_or(0, |lease| {
            let waits = lease.waits.iter();
            let waits = waits.map(|it| self.work_of_wait(it.queued_position));
            lease.holds.len() as u64 + waits.sum::<u64>()
        });
        work.max(1)
    }

    /// The work of [`Self::fence`]. Each holder of permits has its own fencing token, so it searches them all.
    pub fn work_of_fence(&self, name: &LockName) -> u64 {
        match self.locks.get(name).map(|lock| &lock.held) {
            Some(Held::Permits { leases, .. }) => leases.len() as u64,
            _ => 1,
        }
    }

    /// While others stay in its pool, a request touches none of its locks, and only frees its list.
    pub(crate) fn work_of_wait(&self, place: Position) -> u64 {
        let Some(wait) = self.waits.get(&place) else {
            return 0;
        };
        let names = wait.locks.len() as u64;
        match wait.pool.and_then(|id| self.pools.get(&id)) {
            Some(pool) if pool.waiters.len() > 1 => names.div_ceil(NAMES_PER_LOCK),
            _ => names,
        }
    }

    fn work_of_request(&self, id: LeaseId, request: &RequestId) -> u64 {
        self.leases
            .get(&id)
            .map_or(1, |lease| match lease.waiting(request) {
                Some(waiting) => self.work_of_wait(waiting.queued_position),
                None => lease
                    .holds
                    .iter()
                    .filter(|it| it.request == *request)
                    .count() as u64,
            })
    }
}
