//! Ends the leases, waits and other items whose deadlines have passed, earliest deadline first.

use std::collections::BTreeSet;

use lock_model::*;

use crate::Specification;

/// An item that ends at a deadline. Items with the same deadline end in the order of these variants.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    Wait(Position),
    Lease(LeaseId),
    Delay(LockName),
    Tombstone(LeaseId),
    RestoreHold,
    OldToken(TokenHash),
}

impl Specification {
    /// All overdue items, sorted by deadline.
    pub(crate) fn overdue(&self) -> BTreeSet<(Timestamp, Due)> {
        let waits = self.waits.iter();
        let waits = waits.map(|(place, wait)| (wait.deadline, Due::Wait(*place)));
        let leases = self.leases.iter();
        let leases = leases.map(|(id, lease)| (lease.deadline, Due::Lease(*id)));
        let delays = self.delays.iter();
        let delays = delays.map(|(lock, delay)| (delay.until, Due::Delay(lock.clone())));
        let tombstones = self.tombstones.iter();
        let tombstones = tombstones.map(|(id, it)| (it.deadline, Due::Tombstone(*id)));
        let hold = self.restore_hold_until.map(|end| (end, Due::RestoreHold));
        let tokens = self.access_tokens.values().flat_map(|token| &token.old);
        let tokens = tokens.map(|(hash, until)| (*until, Due::OldToken(*hash)));
        let all = waits.chain(leases).chain(delays).chain(tombstones);
        let all = all.chain(hold).chain(tokens);
        all.filter(|(at, _)| *at <= self.clock).collect()
    }

    /// Ends the overdue items that the command uses. An entry's first command also ends others, up to `expiry_cap`.
    pub(crate) fn end_overdue(&mut self, command: &Command, is_first: bool) {
        let (leases, locks) = self.touched_by(command);
        for due in self.overdue() {
            let is_touched = match &due.1 {
                Due::Wait(place) => {
                    let wait = self.waits.get(place);
                    wait.is_some_and(|wait| leases.contains(&wait.acquire.lease))
                }
                Due::Lease(id) | Due::Tombstone(id) => leases.contains(id),
                Due::Delay(lock) => locks.contains(lock),
                Due::RestoreHold | Due::OldToken(_) => false,
            };
            // A wait, for example, may have ended together with its lease.
            if is_touched && self.overdue().contains(&due) {
                self.end(due.1);
            }
        }
        let mut freed = 0;
        while let Some((_, due)) = self.overdue().pop_first().filter(|_| is_first) {
            let more = freed + self.expiry_cost(&due);
            if freed > 0 && more > self.settings.expiry_cap {
                break;
            }
            freed = more;
            self.end(due);
        }
    }

    /// Returns the leases and the locks that a command uses. A command uses the locks and leases that it names, and the
    /// holders of these locks. It also uses the leases of overdue requests at the front of each lock's queue, and at
    /// the front of each lock's skipped requests.
    fn touched_by(&self, command: &Command) -> (Vec<LeaseId>, Vec<LockName>) {
        let (mut leases, locks) = match command {
            Command::OpenLease { lease, .. }
            | Command::OpenLeaseFor { lease, .. }
            | Command::Release { lease, .. }
            | Command::Cancel { lease, .. }
            | Command::CancelFor { lease, .. }
            | Command::Revoke { lease }
            | Command::Update { lease, .. }
            | Command::RevokeById { lease, .. } => (vec![*lease], Vec::new()),
            Command::Renew { leases } => (leases.clone(), Vec::new()),
            Command::ReportAttempts { attempts, .. } => {
                (attempts.iter().map(|it| it.lease).collect(), Vec::new())
            }
            Command::ForceRelease { lock, lease, .. } => (vec![*lease], vec![lock.clone()]),
            Command::EndDelay { lock } => (Vec::new(), vec![lock.clone()]),
            Command::Acquire(acquire)
            | Command::AcquireFor { acquire, .. }
            | Command::AcquireAt { acquire, .. } => {
                let locks = acquire.locks.iter().map(|request| request.lock.clone());
                (vec![acquire.lease], locks.collect())
            }
            Command::CompareAndChange { locks, .. } => {
                let new = locks.iter().filter_map(|compared| match compared.change {
                    Some(LockChange::Grant { lease, .. }) => Some(lease),
                    _ => None,
                });
                let locks = locks.iter().map(|compared| compared.lock.clone());
                (new.collect(), locks.collect())
            }
            _ => (Vec::new(), Vec::new()),
        };
        for lock in &locks {
            let holders = self.holders(lock).into_iter();
            leases.extend(holders.map(|hold| hold.acquire.lease));
            for front in [self.queue(lock), self.passed_over(lock)] {
                let overdue = front.into_iter().take_while(|wait| !self.is_live(wait));
                leases.extend(overdue.map(|wait| wait.acquire.lease));
            }
        }
        (leases, locks)
    }

    /// How much this item counts towards `expiry_cap`: the number of locks that it holds or waits for, but at least 1.
    fn expiry_cost(&self, due: &Due) -> u64 {
        let freed = match due {
            Due::Wait(place) => self.waits[place].acquire.locks.len() as u64,
            Due::Lease(id) => self.leases[id].holds.len() as u64 + self.queue_places_of(*id),
            Due::Delay(_) | Due::Tombstone(_) | Due::RestoreHold | Due::OldToken(_) => 1,
        };
        freed.max(1)
    }

    fn end(&mut self, due: Due) {
        match due {
            Due::Wait(place) => self.end_wait(place, WaitEnd::TimedOut),
            Due::Lease(id) => {
                self.end_lease(id, LeaseEnd::Expired, false);
            }
            Due::Delay(lock) => drop(self.delays.remove(&lock)),
            Due::Tombstone(id) => drop(self.tombstones.remove(&id)),
            Due::RestoreHold => self.restore_hold_until = None,
            Due::OldToken(hash) => {
                let tokens = self.access_tokens.values_mut();
                tokens.for_each(|token| token.old.retain(|(old, _)| *old != hash));
            }
        }
    }
}
