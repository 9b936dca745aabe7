//! Ends the leases, waits and other items whose deadlines have passed, earliest deadline first.

use std::collections::BTreeSet;

use lock_model::{StoredAcquire as Acquire, StoredCommand as Command, *};

use crate::{Specification, Wait};

/// An item that ends at a deadline.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Answer((LeaseId, RequestId)),
    Delay(LockName),
    Lease(LeaseId),
    OldHash(TokenHash),
    RestoreHold,
    Tombstone(LeaseId),
    Wait(Position),
}

/// An overdue item. These are ended in the order of their fields.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Overdue {
    deadline: Timestamp,
    /// Decides between items of different kinds with the same deadline.
    rank: u8,
    item: Item,
}

impl Specification {
    /// All overdue items, the first to end first.
    pub(crate) fn overdue(&self) -> BTreeSet<Overdue> {
        let mut all = BTreeSet::new();
        let mut add = |deadline, rank, item| {
            if deadline <= self.clock {
                all.insert(Overdue {
                    deadline,
                    rank,
                    item,
                });
            }
        };
        // A wait comes before its lease, so that it ends as timed out.
        for wait in self.waits.values() {
            add(wait.deadline, 1, Item::Wait(wait.place));
        }
        for (id, lease) in &self.leases {
            add(lease.deadline, 2, Item::Lease(*id));
        }
        for (lock, delay) in &self.delays {
            add(delay.until, 3, Item::Delay(lock.clone()));
        }
        for (id, tombstone) in &self.tombstones {
            add(tombstone.deadline, 4, Item::Tombstone(*id));
        }
        if let Some(until) = self.restore_hold_until {
            add(until, 5, Item::RestoreHold);
        }
        for (hash, until) in self.access_tokens.values().flat_map(|token| &token.old) {
            add(*until, 6, Item::OldHash(*hash));
        }
        for (key, answer) in &self.older_answers {
            add(answer.deadline, 7, Item::Answer(*key));
        }
        all
    }

    /// How many positions the entry has left, if it may have so many times `expiry_cap`.
    pub(crate) fn room(&self, times: u64) -> u64 {
        match self.model_version {
            10.. => {
                (times * self.settings.expiry_cap).saturating_sub(self.next_position.ordinal.into())
            }
            _ => u64::MAX,
        }
    }

    /// Ends the overdue items that the command uses. An entry's first command also ends others, up to `expiry_cap`.
    pub(crate) fn end_overdue(&mut self, command: &Command, is_first: bool) {
        let used: Vec<Overdue> = self
            .overdue()
            .into_iter()
            .filter(|it| self.is_used(&it.item, unwrapped(command)))
            .collect();
        let cost: u64 = used.iter().map(|it| self.expiry_cost(&it.item)).sum();
        let is_renewal = matches!(command, Command::Renew { .. }) && self.model_version >= 11;
        self.has_no_room = (has_moment(command) || is_renewal) && cost > self.room(2);
        for overdue in used {
            // A wait, for example, may have ended together with its lease.
            if !self.has_no_room && self.overdue().contains(&overdue) {
                self.end(overdue.item);
            }
        }
        let mut freed = 0;
        while let Some(Overdue { item, .. }) = self.overdue().pop_first().filter(|_| is_first) {
            let more = freed + self.expiry_cost(&item);
            if freed > 0 && more > self.settings.expiry_cap {
                break;
            }
            freed = more;
            self.end(item);
        }
    }

    /// A command uses the locks and leases that it names, and the holders of these locks. It also uses the leases of
    /// overdue requests at the front of each lock's queue, and at the front of each lock's skipped requests. Each pool
    /// has its own front, and so have the requests outside of pools.
    fn is_used(&self, item: &Item, command: &Command) -> bool {
        let locks = named_locks(command);
        let id = match item {
            Item::Lease(id) | Item::Tombstone(id) => *id,
            Item::Wait(place) => self.waits[place].acquire.lease,
            Item::Delay(lock) => return locks.contains(&lock),
            Item::Answer(_) | Item::OldHash(_) | Item::RestoreHold => return false,
        };
        let is_at_front = |waits: Vec<&Wait>| {
            let is_first = |wait: &Wait| {
                let mut up_to_it = waits
                    .iter()
                    .filter(|other| other.pool == wait.pool && other.place <= wait.place);
                up_to_it.all(|other| !self.is_live(other))
            };
            waits
                .iter()
                .any(|it| it.acquire.lease == id && is_first(it))
        };
        names_lease(command, id)
            || locks.into_iter().any(|lock| {
                self.holders(lock)
                    .iter()
                    .any(|hold| hold.acquire.lease == id)
                    || is_at_front(self.queue(lock))
                    || is_at_front(self.passed_over(lock))
            })
    }

    /// How much this item counts towards `expiry_cap`: the number of locks that it holds or waits for, but at least 1.
    fn expiry_cost(&self, item: &Item) -> u64 {
        // A request that leaves others in its pool counts once for every 64 locks.
        let of_wait = |wait: &Wait| {
            let shares_pool = wait.pool.is_some() && self.pool_size(wait.pool) > 1;
            (wait.acquire.locks.len() as u64).div_ceil(if shares_pool { 64 } else { 1 })
        };
        let locks = match item {
            Item::Wait(place) => of_wait(&self.waits[place]),
            Item::Lease(id) => {
                let waits = self.waits_of(*id).into_iter().map(of_wait);
                self.leases[id].holds.len() as u64 + waits.sum::<u64>()
            }
            // A delay counts like the next request, if it is on that request's first lock.
            Item::Delay(lock) if self.model_version >= 10 => {
                let next = self.queue(lock).into_iter().next();
                next.filter(|it| it.acquire.locks[0].lock == *lock)
                    .map_or(0, of_wait)
            }
            _ => 0,
        };
        locks.max(1)
    }

    fn end(&mut self, item: Item) {
        match item {
            Item::Wait(place) => self.end_wait(place, WaitEnd::TimedOut),
            Item::Lease(id) => {
                self.end_lease(id, LeaseEnd::Expired, false);
            }
            Item::Delay(lock) => drop(self.delays.remove(&lock)),
            Item::Tombstone(id) => drop(self.tombstones.remove(&id)),
            Item::Answer(key) => drop(self.older_answers.remove(&key)),
            Item::RestoreHold => self.restore_hold_until = None,
            Item::OldHash(hash) => {
                for token in self.access_tokens.values_mut() {
                    token.old.retain(|(old, _)| *old != hash);
                }
            }
        }
    }
}

/// The command that runs in the end.
pub fn unwrapped(command: &Command) -> &Command {
    match command {
        Command::IfUnchanged { command, .. } | Command::IfRepeated { command } => {
            unwrapped(command)
        }
        _ => command,
    }
}

fn has_moment(command: &Command) -> bool {
    match command {
        Command::IfUnchanged { .. } => true,
        Command::IfRepeated { command } => has_moment(command),
        _ => false,
    }
}

/// The request, if the [`unwrapped`] command is an acquire.
pub fn acquire_of(command: &Command) -> Option<&Acquire> {
    match command {
        Command::AcquireAt { acquire, .. } | Command::AcquireFor { acquire, .. } => Some(acquire),
        Command::Acquire(acquire) | Command::AcquireOneOf { acquire, .. } => Some(acquire),
        Command::Start { acquire, .. } | Command::StartScheduled { acquire, .. } => Some(acquire),
        _ => None,
    }
}

fn named_locks(command: &Command) -> Vec<&LockName> {
    match command {
        Command::EndDelay { lock } | Command::ForceRelease { lock, .. } => vec![lock],
        Command::Finish { lock, .. } | Command::Forget { lock, .. } => vec![lock],
        Command::ForgetAll { locks } => locks.iter().collect(),
        Command::CompareAndChange { locks, .. } => locks.iter().map(|it| &it.lock).collect(),
        _ => acquire_of(command)
            .iter()
            .flat_map(|acquire| &acquire.locks)
            .map(|it| &it.lock)
            .collect(),
    }
}

fn names_lease(command: &Command, id: LeaseId) -> bool {
    match command {
        // What a holder does with its lease.
        Command::OpenLeaseFor { lease, .. } | Command::OpenLease { lease, .. } => *lease == id,
        Command::Renew { leases } => leases.contains(&id),
        Command::Revoke { lease } => *lease == id,
        // What a holder does with its locks and requests.
        Command::Update { lease, .. } | Command::Release { lease, .. } => *lease == id,
        Command::CancelFor { lease, .. } | Command::Cancel { lease, .. } => *lease == id,
        Command::Finish { lease, .. } => *lease == id,
        // What administrators and nodes do.
        Command::RevokeById { lease, .. } | Command::ForceRelease { lease, .. } => *lease == id,
        Command::ReportDeliveries { deliveries, .. } => deliveries.iter().any(|it| it.lease == id),
        Command::CompareAndChange { locks, .. } => locks
            .iter()
            .any(|it| matches!(it.change, Some(LockChange::Grant { lease, .. }) if lease == id)),
        _ => acquire_of(command).is_some_and(|acquire| acquire.lease == id),
    }
}
