//! Step 1 of an entry: ends the leases, waits and other items whose deadlines have passed.
//!
//! First, the overdue items that the command may use end. These are the leases that the command names, the holders and
//! delays of its locks, and the requests at the front of these locks' queues and pools. If the entry has no room for them,
//! none of them ends for the command. It is then refused, and its node proposes it again, unless it only continues what
//! a live lease has.
//!
//! Then the other overdue items end, earliest deadline first, up to the setting `expiry_cap`. This second part runs only
//! for the first command of an entry.

use std::collections::BTreeSet;

use super::Transition;
use crate::state::{Deadline, Due, Lock, LockTable, Wait};
use crate::waiters::Waiters;
use crate::{Command, LeaseEnd, LeaseId, LockChange, LockName, Operation, WaitEnd};

/// The overdue items that a command uses.
#[derive(Default)]
struct Overdue {
    items: BTreeSet<Deadline>,
    cost: u64,
    /// `None` if all items must end, however many they are.
    room: Option<u64>,
}

impl Overdue {
    /// Then the search stops, because no item will be ended.
    fn is_too_much(&self) -> bool {
        self.room.is_some_and(|room| self.cost > room)
    }
}

impl LockTable {
    /// Whether an item is past its deadline and has not been ended yet.
    pub(crate) fn is_anything_overdue(&self) -> bool {
        self.next_deadline().is_some_and(|at| self.is_past(at))
    }
}

impl Transition<'_> {
    /// Ends the overdue items that the command uses. With `ends_all`, also ends other items, up to `expiry_cap`.
    pub(super) fn end_overdue(&mut self, command: &Command, ends_all: bool) {
        if !self.table.is_anything_overdue() {
            return;
        }
        let is_renewal = matches!(command.operation, Operation::Renew { .. });
        let is_bounded = command.conditions.unchanged_since.is_some()
            || (is_renewal && self.table.rules().live_leases_skip_expiry_backlog());
        let mut used = Overdue {
            room: self.room_in_entry().filter(|_| is_bounded),
            ..Overdue::default()
        };
        self.collect_used(&command.operation, &mut used);
        self.meets_overdue_items = used.is_too_much();
        if !self.meets_overdue_items {
            used.items.into_iter().for_each(|item| self.end(item));
        }
        if !ends_all {
            return;
        }
        let cap = self.table.settings.expiry_cap;
        let mut freed: u64 = 0;
        while let Some(deadline) = self.table.deadlines.get_min().cloned()
            && self.table.is_past(deadline.0)
        {
            let more = freed.saturating_add(self.expiry_cost(&deadline));
            if freed > 0 && more > cap {
                break;
            }
            freed = more;
            self.end(deadline);
        }
    }

    /// Whether the command must not run before later entries have ended the overdue items that it uses.
    pub(super) fn must_wait_for_expiry(&self, operation: &Operation) -> bool {
        let may_continue = self.table.rules().live_leases_skip_expiry_backlog();
        self.meets_overdue_items && !(may_continue && self.only_continues(operation))
    }

    /// Whether the command only extends, ends or repeats what live leases have.
    fn only_continues(&self, operation: &Operation) -> bool {
        let is_live = |id: LeaseId| self.table.live_lease(id).is_some();
        match operation {
            Operation::Finish { lease, .. } => is_live(*lease),
            Operation::CompareAndChange { locks, .. } => locks.iter().all(|compared| {
                let lock = self.table.locks.get(&compared.lock);
                let mut holders = lock.into_iter().flat_map(Lock::holders);
                !matches!(compared.change, Some(LockChange::Grant { .. })) && holders.all(is_live)
            }),
            Operation::Acquire(acquire) => {
                self.table.live_lease(acquire.lease).is_some_and(|lease| {
                    self.table
                        .live_waits(lease)
                        .any(|request| request == acquire.request)
                        || lease
                            .holds
                            .iter()
                            .any(|hold| hold.request == acquire.request)
                })
            }
            _ => false,
        }
    }

    fn collect(&self, deadline: Deadline, overdue: &mut Overdue) {
        if self.table.is_past(deadline.0) && !overdue.items.contains(&deadline) {
            overdue.cost += self.expiry_cost(&deadline);
            overdue.items.insert(deadline);
        }
    }

    fn end(&mut self, deadline: Deadline) {
        // A wait, for example, may have ended together with its lease.
        if !self.table.deadlines.contains(&deadline) {
            return;
        }
        match deadline.1 {
            Due::Wait(queued_position) => self.end_wait(queued_position, WaitEnd::TimedOut),
            Due::Lease(id) => {
                self.end_lease(id, LeaseEnd::Expired, false);
            }
            Due::Delay(lock) => {
                self.table.end_delay(&lock);
                self.changed_queues.push(lock);
            }
            Due::Tombstone(id) => self.table.remove_tombstone(id),
            Due::RestoreHold => self.table.set_restore_hold(None),
            Due::OldToken(hash) => self.table.end_old_token(hash),
            Due::Answer(key) => drop(self.table.remove_answer(&key)),
        }
    }

    /// How much this item counts towards `expiry_cap`.
    fn expiry_cost(&self, deadline: &Deadline) -> u64 {
        match &deadline.1 {
            Due::Wait(place) => self.table.work_of_wait(*place).max(1),
            Due::Lease(id) => self.table.work_of_lease(*id),
            Due::Delay(lock) => self.work_after_delay(lock).unwrap_or(1),
            Due::Tombstone(_) | Due::RestoreHold | Due::OldToken(_) | Due::Answer(_) => 1,
        }
    }

    /// The work of the request that may be granted when the delay ends. Only the first of its locks counts it.
    fn work_after_delay(&self, name: &LockName) -> Option<u64> {
        let table = &*self.table;
        let head = table.head(table.locks.get(name)?)?;
        let is_first = table.waits.get(&head)?.locks.first()?.lock == *name;
        (is_first && table.rules().limits_work_of_entries()).then(|| table.work_of_wait(head))
    }

    fn collect_used(&self, operation: &Operation, overdue: &mut Overdue) {
        match operation {
            Operation::Bootstrap { .. }
            | Operation::Tick
            | Operation::ChangeSettings { .. }
            | Operation::ChangeQuota(_)
            | Operation::RaiseModelVersion { .. }
            | Operation::Restore { .. }
            | Operation::ChangeAccessToken { .. }
            | Operation::SetTokenLead { .. }
            | Operation::AdvanceFencingCounter { .. }
            | Operation::SetWallClock { .. }
            | Operation::Note { .. }
            | Operation::Retire { .. }
            | Operation::SetTimeZone { .. }
            | Operation::SetRestoreDate { .. }
            | Operation::EndRestoreHold => {}
            Operation::OpenLease { lease, .. }
            | Operation::Release { lease, .. }
            | Operation::Cancel { lease, .. }
            | Operation::Revoke { lease }
            | Operation::Update { lease, .. }
            | Operation::RevokeById { lease, .. } => self.collect_lease(*lease, overdue),
            Operation::ForceRelease { lock, lease, .. } | Operation::Finish { lock, lease, .. } => {
                self.collect_lease(*lease, overdue);
                self.collect_locks([lock], overdue);
            }
            Operation::Renew { leases } => leases
                .iter()
                .for_each(|lease| self.collect_lease(*lease, overdue)),
            Operation::ReportDeliveries { deliveries, .. } => deliveries
                .iter()
                .for_each(|delivery| self.collect_lease(delivery.lease, overdue)),
            Operation::EndDelay { lock } | Operation::Forget { lock, .. } => {
                self.collect_locks([lock], overdue)
            }
            Operation::ForgetAll { locks } => self.collect_locks(locks, overdue),
            Operation::CompareAndChange { locks, .. } => {
                self.collect_locks(locks.iter().map(|it| &it.lock), overdue);
                for compared in locks {
                    if let Some(LockChange::Grant { lease, .. }) = &compared.change {
                        self.collect_lease(*lease, overdue);
                    }
                }
            }
            Operation::Acquire(acquire) => {
                self.collect_lease(acquire.lease, overdue);
                self.collect_locks(acquire.locks.iter().map(|it| &it.lock), overdue);
            }
        }
    }

    fn collect_lease(&self, id: LeaseId, overdue: &mut Overdue) {
        let mut add = |deadline| self.collect(deadline, overdue);
        if let Some(lease) = self.table.leases.get(&id) {
            add((lease.deadline, Due::Lease(id)));
            for waiting in &lease.waits {
                if let Some(wait) = self.table.waits.get(&waiting.queued_position) {
                    add((wait.deadline, Due::Wait(waiting.queued_position)));
                }
            }
        }
        if let Some(tombstone) = self.table.tombstones.get(&id) {
            add((tombstone.deadline, Due::Tombstone(id)));
        }
    }

    fn collect_locks<'n>(
        &self,
        names: impl IntoIterator<Item = &'n LockName, IntoIter: ExactSizeIterator>,
        overdue: &mut Overdue,
    ) {
        let names = names.into_iter();
        if self.are_only_tombstones_overdue(names.len()) {
            return;
        }
        let mut pools = BTreeSet::new();
        for name in names {
            if overdue.is_too_much() {
                return;
            }
            let Some(lock) = self.table.locks.get(name) else {
                continue;
            };
            if let Some(delay) = lock.delay {
                self.collect((delay.until, Due::Delay(name.clone())), overdue);
            }
            self.collect_holders(name, lock, overdue);
            self.collect_front(&lock.waiters, overdue);
            pools.extend(lock.pools.iter());
        }
        for pool in pools.iter().filter_map(|id| self.table.pools.get(id)) {
            self.collect_front(&pool.waiters, overdue);
        }
    }

    /// Under load, a few tombstones are always overdue. Looks at no more than `most` of them.
    fn are_only_tombstones_overdue(&self, most: usize) -> bool {
        let mut deadlines = self.table.deadlines.iter().take(most + 1);
        let other = deadlines.find(|(at, due)| !self.table.is_past(*at) || !due.is_memory());
        other.is_some_and(|(at, _)| !self.table.is_past(*at))
    }

    fn collect_front(&self, waiters: &Waiters, overdue: &mut Overdue) {
        for queue in [&waiters.queue, &waiters.away] {
            let waits = queue
                .iter()
                .filter_map(|place| self.table.waits.get(&place));
            let is_live = |wait: &Wait| {
                self.table.live_lease(wait.lease).is_some() && !self.table.is_past(wait.deadline)
            };
            for wait in waits.take_while(|wait| !is_live(wait)) {
                if overdue.is_too_much() {
                    return;
                }
                self.collect_lease(wait.lease, overdue);
            }
        }
    }

    /// Collects the overdue items of the lock's holders. A lock can have very many holders, of which few are overdue.
    /// So this goes through either the holders or all overdue items, whichever list is shorter.
    fn collect_holders(&self, name: &LockName, lock: &Lock, overdue: &mut Overdue) {
        let holders = lock.holder_count();
        let is_past = |deadline: &&Deadline| self.table.is_past(deadline.0);
        let all_overdue = || self.table.deadlines.iter().take_while(is_past);
        if all_overdue().take(holders).count() == holders {
            for holder in lock.holders() {
                if overdue.is_too_much() {
                    break;
                }
                self.collect_lease(holder, overdue);
            }
            return;
        }
        for deadline in all_overdue() {
            if overdue.is_too_much() {
                break;
            }
            let id = match &deadline.1 {
                Due::Wait(place) => self.table.waits.get(place).map(|wait| wait.lease),
                Due::Lease(id) => Some(*id),
                Due::Delay(_)
                | Due::Tombstone(_)
                | Due::RestoreHold
                | Due::OldToken(_)
                | Due::Answer(_) => None,
            };
            let holder = id.filter(|id| {
                let lease = self.table.leases.get(id);
                lease.is_some_and(|lease| lease.hold(name).is_some())
            });
            if let Some(id) = holder {
                self.collect_lease(id, overdue);
            }
        }
    }
}
