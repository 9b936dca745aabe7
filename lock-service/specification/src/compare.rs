//! Leases without a secret, for Redis clients. Whoever knows the current state of such a lease's lock can change it.

use lock_model::{StoredAcquire as Acquire, *};

use crate::numbers::{FOREVER_MS, after};
use crate::quotas::check_size;
use crate::state::*;
use crate::{Answer, ensure};

impl Specification {
    /// Changes locks if all of them are still as the sender has read them, and all changes are possible.
    pub(crate) fn compare_and_change(
        &mut self,
        owner: &Owner,
        locks: &[ComparedLock],
        position: Position,
    ) -> Answer {
        // Check everything first, because a refused request must change nothing.
        let names: Vec<_> = locks.iter().map(|compared| &compared.lock).collect();
        Self::check_names(&names, self.settings.locks_per_lease_max)?;
        let is_as_seen = |compared: &ComparedLock| {
            let mut holders = self
                .holders(&compared.lock)
                .into_iter()
                .map(|hold| SeenHolder {
                    token: hold.token,
                    deadline: self.leases[&hold.acquire.lease].deadline,
                });
            match compared.holder {
                None => holders.next().is_none(),
                Some(seen) => holders.any(|holder| holder == seen),
            }
        };
        locks.iter().try_for_each(|compared| {
            let lock = compared.lock.clone();
            // With this name, the sender says that it has read the locks before model version 8.
            let is_too_late = lock.as_str() == ONLY_BEFORE_VERSION_8 && self.model_version >= 8;
            ensure(
                is_as_seen(compared) && !is_too_late,
                Refusal::LockDiffers { lock },
            )
        })?;
        locks.iter().try_for_each(|it| self.check_change(it))?;
        self.check_new_leases(owner, locks)?;
        for it in locks {
            let holder = self.holders(&it.lock).first().map(|it| it.acquire.lease);
            match (&it.change, holder) {
                (Some(LockChange::Release), Some(id)) => {
                    self.end_holds(id, ReleasedBy::Release, |lock, _| *lock == it.lock);
                    self.end_if_unused(id);
                }
                (Some(LockChange::SetTtl { ttl_ms }), Some(id)) => {
                    if let Some(lease) = self.leases.get_mut(&id) {
                        lease.ttl_ms = ttl_ms.unwrap_or(FOREVER_MS);
                        lease.deadline = after(self.clock, lease.ttl_ms);
                    }
                }
                (
                    Some(LockChange::Grant {
                        lease,
                        ttl_ms,
                        value,
                    }),
                    _,
                ) => {
                    let acquire = Acquire {
                        lease: *lease,
                        request: RequestId::NONE,
                        body: BodyHash([0; 16]),
                        locks: vec![exclusive(it)],
                        ttl_ms: None,
                        owner: owner.clone(),
                        wait_ms: 0,
                        value: Some(value.clone()),
                        lock_delay_ms: 0,
                    };
                    let ttl_ms = ttl_ms.unwrap_or(FOREVER_MS);
                    let deadline = after(self.clock, ttl_ms);
                    let lease = self.new_lease(ttl_ms, owner, deadline, Origin::Compared);
                    self.grant(lease, &acquire, 0, position);
                }
                _ => {}
            }
        }
        Ok(Response::LocksChanged)
    }

    fn check_change(&self, compared: &ComparedLock) -> Result<(), Refusal> {
        let lock = compared.lock.clone();
        let ttl_ms = match &compared.change {
            None => return Ok(()),
            Some(LockChange::Release) => None,
            Some(LockChange::SetTtl { ttl_ms } | LockChange::Grant { ttl_ms, .. }) => *ttl_ms,
        };
        if let Some(given_ms) = ttl_ms.filter(|ttl_ms| !(1..FOREVER_MS).contains(ttl_ms)) {
            let (min_ms, max_ms) = (1, FOREVER_MS - 1);
            return Err(Refusal::TtlOutOfBounds {
                given_ms,
                min_ms,
                max_ms,
            });
        }
        if let Some(LockChange::Grant { .. }) = compared.change {
            return self.obstacle(&exclusive(compared)).map_or(Ok(()), Err);
        }
        match self.holders(&lock).first() {
            None => Err(Refusal::LockDiffers { lock }),
            Some(hold) => {
                let has_secret = self.leases[&hold.acquire.lease].origin != Origin::Compared;
                ensure(!has_secret, Refusal::SecretNeeded { lock })
            }
        }
    }

    /// Checks that each grant names a new lease, and that the grants exceed no limit.
    fn check_new_leases(&self, owner: &Owner, locks: &[ComparedLock]) -> Result<(), Refusal> {
        let settings = &self.settings;
        let (mut leases, mut names) = (Vec::new(), Vec::new());
        for it in locks {
            let Some(LockChange::Grant { lease, value, .. }) = &it.change else {
                continue;
            };
            let is_new = !self.leases.contains_key(lease) && !leases.contains(lease);
            ensure(is_new, Refusal::LeaseExists)?;
            let is_unknown = !self.tombstones.contains_key(lease);
            ensure(is_unknown, self.missing_lease(*lease))?;
            check_size(Field::LockName, it.lock.bytes(), settings.name_max_bytes)?;
            check_size(Field::Value, value.bytes(), settings.value_max_bytes)?;
            leases.push(*lease);
            names.push(&it.lock);
        }
        if leases.is_empty() {
            return Ok(());
        }
        check_size(Field::Owner, owner.bytes(), settings.owner_max_bytes)?;
        self.check_restore_hold()?;
        self.check_room_for_leases(leases.len() as u64)?;
        self.check_room_for_locks(&names, names.len() as u64, self.principal.as_ref())?;
        self.check_token_limit(names.len() as u64)
    }
}

fn exclusive(compared: &ComparedLock) -> LockRequest {
    LockRequest {
        lock: compared.lock.clone(),
        mode: Mode::Exclusive,
    }
}
