//! Step 3 of an entry, for `CompareAndChange`: changes locks for clients that have no lease secret. Such a client
//! proves by the value of a lock that it holds the lock. Everything is checked before anything is changed.

use std::collections::BTreeSet;

use super::Transition;
use super::grant::Request;
use super::lease::check_size;
use crate::deliveries::Deliveries;
use crate::state::{Lease, Lock, Origin};
use crate::{
    BodyHash, ComparedLock, Field, LeaseId, LockChange, LockName, LockRequest, Mode, NEVER_MS,
    Owner, Position, Refusal, ReleasedBy, RequestId, Response, SeenHolder, Value,
};

impl Transition<'_> {
    pub(super) fn compare_and_change(
        &mut self,
        owner: &Owner,
        locks: &[ComparedLock],
        position: Position,
    ) -> Result<Response, Refusal> {
        self.check_compared(locks)?;
        let holders: Vec<Option<LeaseId>> = locks
            .iter()
            .map(|compared| self.check_change(compared))
            .collect::<Result<_, _>>()?;
        self.check_grants(owner, locks)?;
        for (compared, holder) in locks.iter().zip(holders) {
            let lock = &compared.lock;
            match (&compared.change, holder) {
                (Some(LockChange::Release), Some(id)) => {
                    self.release_holds(id, ReleasedBy::Release, |hold| hold.lock == *lock);
                    self.end_lease_if_unused(id);
                }
                (Some(LockChange::SetTtl { ttl_ms }), Some(id)) => self.set_ttl(id, *ttl_ms),
                (
                    Some(LockChange::Grant {
                        lease,
                        ttl_ms,
                        value,
                    }),
                    _,
                ) => self.grant_compared(lock, (*lease, *ttl_ms, value), owner, position),
                _ => {}
            }
        }
        Ok(Response::LocksChanged)
    }

    fn check_compared(&self, locks: &[ComparedLock]) -> Result<(), Refusal> {
        let (given, max) = (locks.len() as u64, self.table.settings.locks_per_lease_max);
        if given == 0 || given > max {
            return Err(Refusal::LockCount { given, max });
        }
        let mut names = BTreeSet::new();
        if let Some(twice) = locks.iter().find(|compared| !names.insert(&compared.lock)) {
            let lock = twice.lock.clone();
            return Err(Refusal::LockNamedTwice { lock });
        }
        match locks.iter().find(|compared| !self.is_as_expected(compared)) {
            None => Ok(()),
            Some(other) => {
                let lock = other.lock.clone();
                Err(Refusal::LockDiffers { lock })
            }
        }
    }

    fn is_as_expected(&self, compared: &ComparedLock) -> bool {
        if self.table.is_too_late_to_compare(&compared.lock) {
            return false;
        }
        let lock = self.table.locks.get(&compared.lock);
        let mut holders = lock.into_iter().flat_map(Lock::holders);
        let Some(seen) = compared.holder else {
            return holders.next().is_none();
        };
        let holder = |id: LeaseId| {
            let lease = self.table.leases.get(&id)?;
            Some(SeenHolder {
                token: lease.hold(&compared.lock)?.token,
                deadline: lease.deadline,
            })
        };
        holders.any(|id| holder(id) == Some(seen))
    }

    /// Checks that the change of a lock is allowed. For a release or a new TTL, returns the lease of the holder.
    fn check_change(&self, compared: &ComparedLock) -> Result<Option<LeaseId>, Refusal> {
        let locked = self.table.locks.get(&compared.lock);
        let ttl_ms = match &compared.change {
            None => return Ok(None),
            Some(LockChange::Release) => None,
            Some(LockChange::Grant { ttl_ms, .. } | LockChange::SetTtl { ttl_ms }) => *ttl_ms,
        };
        if let Some(given_ms) = ttl_ms
            && !(1..NEVER_MS).contains(&given_ms)
        {
            return Err(Refusal::TtlOutOfBounds {
                given_ms,
                min_ms: 1,
                max_ms: NEVER_MS - 1,
            });
        }
        let lock = compared.lock.clone();
        if let Some(LockChange::Grant { .. }) = compared.change {
            let held = locked.and_then(|locked| self.refusal_if_held(&exclusive(&lock), locked));
            return held.map_or(Ok(None), Err);
        }
        let mut holders = locked.into_iter().flat_map(Lock::holders);
        let is_compared = |id: &LeaseId| {
            let lease = self.table.leases.get(id);
            lease.is_some_and(|lease| lease.origin == Origin::Compared)
        };
        match (holders.next(), compared.holder) {
            (Some(id), Some(_)) if is_compared(&id) => Ok(Some(id)),
            (_, Some(_)) => Err(Refusal::SecretNeeded { lock }),
            (_, None) => Err(Refusal::LockDiffers { lock }),
        }
    }

    /// Checks that the grants exceed no limit, and that their leases are new.
    fn check_grants(&self, owner: &Owner, locks: &[ComparedLock]) -> Result<(), Refusal> {
        let settings = &self.table.settings;
        let (mut leases, mut new_locks) = (BTreeSet::new(), 0_u64);
        for compared in locks {
            let Some(LockChange::Grant { lease, value, .. }) = &compared.change else {
                continue;
            };
            if self.table.leases.contains_key(lease) || !leases.insert(*lease) {
                return Err(Refusal::LeaseExists);
            }
            if let Some(tombstone) = self.table.tombstones.get(lease) {
                return Err(Refusal::LeaseEnded { how: tombstone.how });
            }
            let name = &compared.lock;
            check_size(Field::LockName, name.bytes(), settings.name_max_bytes)?;
            check_size(Field::Value, value.bytes(), settings.value_max_bytes)?;
            new_locks += u64::from(!self.table.locks.contains_key(name));
        }
        if leases.is_empty() {
            return Ok(());
        }
        check_size(Field::Owner, owner.bytes(), settings.owner_max_bytes)?;
        self.check_restore_hold()?;
        let wanted = leases.len() as u64;
        self.check_room_for_leases(wanted)?;
        self.check_room_for_locks(new_locks, self.principal.as_ref(), wanted)?;
        self.check_token_limit(wanted)
    }

    fn grant_compared(
        &mut self,
        lock: &LockName,
        (id, ttl_ms, value): (LeaseId, Option<u64>, &Value),
        owner: &Owner,
        position: Position,
    ) {
        let ttl_ms = ttl_ms.unwrap_or(NEVER_MS);
        let deadline = self.table.clock.plus_ms(ttl_ms);
        let lease = Lease::new(ttl_ms, owner.clone(), deadline, Origin::Compared);
        self.put_lease(id, lease);
        let request = Request {
            lease: id,
            id: RequestId::NONE,
            body: BodyHash([0; 16]),
            locks: &[exclusive(lock)],
            value: &Some(value.clone()),
            lock_delay_ms: 0,
            minimum_hold_ms: 0,
            job: None,
            deliveries: Deliveries::default(),
        };
        self.grant(&request, position);
    }

    fn set_ttl(&mut self, id: LeaseId, ttl_ms: Option<u64>) {
        let ttl_ms = ttl_ms.unwrap_or(NEVER_MS);
        let deadline = self.table.clock.plus_ms(ttl_ms);
        let Some(lease) = self.table.lease_mut(id) else {
            return;
        };
        let before = std::mem::replace(&mut lease.deadline, deadline);
        lease.ttl_ms = ttl_ms;
        self.table.move_deadline(id, before, deadline);
        self.table.remember_hold(ttl_ms);
    }
}

fn exclusive(lock: &LockName) -> LockRequest {
    LockRequest {
        lock: lock.clone(),
        mode: Mode::Exclusive,
    }
}
