//! The rules for leases: how they are opened, renewed and ended.

use lock_model::*;

use crate::numbers::{NO_DEADLINE, after, left_ms};
use crate::quotas::check_size;
use crate::state::*;
use crate::{Answer, Deliveries, ensure};

/// How long a lease that waits for its first grant lives after the last request of its client.
const WAITS_WITHOUT_CLIENT_MS: u64 = 30_000;

impl Specification {
    pub(crate) fn new_lease(
        &self,
        ttl_ms: u64,
        owner: &Owner,
        deadline: Timestamp,
        origin: Origin,
    ) -> Lease {
        Lease {
            ttl_ms,
            owner: owner.clone(),
            principal: self.principal.clone(),
            deadline,
            origin,
            ..Lease::default()
        }
    }

    pub(crate) fn open_lease(
        &mut self,
        id: LeaseId,
        ttl_ms: u64,
        owner: &Owner,
        metadata: &Metadata,
    ) -> Answer {
        let opened = |remaining_ms, repeated| Response::LeaseOpened {
            ttl_ms,
            remaining_ms,
            repeated,
        };
        if let Some(lease) = self.leases.get(&id) {
            let is_same = lease.origin == Origin::Explicit
                && (lease.ttl_ms, &lease.owner, &lease.metadata) == (ttl_ms, owner, metadata);
            ensure(is_same, Refusal::LeaseExists)?;
            return Ok(opened(left_ms(self.clock, lease.deadline), true));
        }
        ensure(!self.tombstones.contains_key(&id), self.missing_lease(id))?;
        let settings = &self.settings;
        let max_bytes = settings.metadata_max_bytes;
        let bytes = metadata.iter().map(|(key, value)| key.len() + value.len());
        check_size(Field::Metadata, bytes.sum(), max_bytes)?;
        check_size(Field::Owner, owner.bytes(), settings.owner_max_bytes)?;
        self.check_ttl(ttl_ms)?;
        self.check_room_for_leases(1)?;
        let deadline = after(self.clock, ttl_ms);
        let mut lease = self.new_lease(ttl_ms, owner, deadline, Origin::Explicit);
        lease.metadata = metadata.clone();
        self.leases.insert(id, lease);
        Ok(opened(ttl_ms, false))
    }

    pub(crate) fn check_ttl(&self, given_ms: u64) -> Result<(), Refusal> {
        let (min_ms, max_ms) = (self.settings.ttl_min_ms, self.settings.ttl_max_ms);
        let refusal = Refusal::TtlOutOfBounds {
            given_ms,
            min_ms,
            max_ms,
        };
        ensure((min_ms..=max_ms).contains(&given_ms), refusal)
    }

    /// The deadline of a lease that waits for its first grant, if its client sends nothing more.
    pub(crate) fn waiting_lease_deadline(&self, wait_deadline: Timestamp) -> Timestamp {
        match self.model_version {
            0..5 => wait_deadline,
            _ => wait_deadline.min(after(self.clock, WAITS_WITHOUT_CLIENT_MS)),
        }
    }

    pub(crate) fn renew(&mut self, id: LeaseId) -> Result<Renewed, Refusal> {
        let waits = self
            .waits_of(id)
            .into_iter()
            .filter(|wait| wait.deadline > self.clock)
            .map(|wait| wait.acquire.request)
            .collect();
        let missing = self.missing_lease(id);
        let lease = self.leases.get_mut(&id).ok_or(missing)?;
        let how = LeaseEnd::Expired;
        ensure(lease.deadline > self.clock, Refusal::LeaseEnded { how })?;
        let lives_ms = match lease.origin {
            Origin::Waiting if self.model_version >= 5 => lease.ttl_ms.max(WAITS_WITHOUT_CLIENT_MS),
            _ => lease.ttl_ms,
        };
        lease.deadline = lease.deadline.max(after(self.clock, lives_ms));
        // The response tells the client which locks it holds, so the deliveries of the last grant no longer matter.
        lease.deliveries = Deliveries::default();
        Ok(Renewed {
            ttl_ms: lease.ttl_ms,
            remaining_ms: left_ms(self.clock, lease.deadline),
            holds: grants(&lease.holds),
            waits,
        })
    }

    pub(crate) fn revoke(&mut self, id: LeaseId) -> Answer {
        self.check_is_known(id)?;
        let released = self.leases.get(&id).map(|lease| grants(&lease.holds));
        self.end_lease(id, LeaseEnd::Revoked, true);
        Ok(Response::Revoked {
            was_live: released.is_some(),
            released: released.unwrap_or_default(),
        })
    }

    /// A forced release must name a current hold, so that it never affects a later holder.
    pub(crate) fn check_holds(
        &self,
        id: LeaseId,
        lock: &LockName,
        token: FencingToken,
    ) -> Result<(), Refusal> {
        let lease = self.leases.get(&id).ok_or(self.missing_lease(id))?;
        let hold = lease.holds.get(lock);
        let is_held = hold.is_some_and(|hold| hold.token == token);
        ensure(is_held, Refusal::TokenStale { token })
    }

    pub(crate) fn revoke_by_id(&mut self, id: LeaseId, release_immediately: bool) -> Answer {
        self.check_is_known(id)?;
        self.end_by_force(id, LeaseEnd::RevokedById, release_immediately)
    }

    fn check_is_known(&self, id: LeaseId) -> Result<(), Refusal> {
        let is_known = self.leases.contains_key(&id) || self.tombstones.contains_key(&id);
        ensure(is_known, Refusal::LeaseNotFound)
    }

    pub(crate) fn end_by_force(
        &mut self,
        id: LeaseId,
        how: LeaseEnd,
        release_immediately: bool,
    ) -> Answer {
        let deadline = self.leases.get(&id).map(|lease| lease.deadline);
        let is_protected = deadline == Some(NO_DEADLINE) && self.model_version >= 13;
        ensure(
            release_immediately || !is_protected,
            Refusal::LeaseNeverExpires,
        )?;
        let released = self.leases.get(&id).map(|lease| grants(&lease.holds));
        let free_at = self.end_lease(id, how, release_immediately);
        Ok(Response::Ended {
            was_live: released.is_some(),
            released: released.unwrap_or_default(),
            held_back_ms: left_ms(self.clock, free_at),
        })
    }

    /// Ends a lease with all its holds and waits. Returns when all its locks are free. If an administrator ends the
    /// lease without `release_immediately`, each lock stays blocked until the lease's deadline and then the lock delay have passed.
    pub(crate) fn end_lease(
        &mut self,
        id: LeaseId,
        how: LeaseEnd,
        release_immediately: bool,
    ) -> Timestamp {
        let mut all_free_at = self.clock;
        let Some(lease) = self.leases.remove(&id) else {
            return all_free_at;
        };
        let is_forced = matches!(how, LeaseEnd::Forced | LeaseEnd::RevokedById);
        let release_immediately = release_immediately || lease.deadline == NO_DEADLINE;
        for (lock, hold) in lease.holds {
            if is_forced && release_immediately {
                self.end_minimum_hold(&lock);
            }
            let mut free_at = self.minimum_hold_until(&lock).max(self.clock);
            let reason = match how {
                LeaseEnd::Expired => Some(DelayReason::LockDelay),
                _ if is_forced && !release_immediately => Some(DelayReason::HeldBack),
                LeaseEnd::Restored if lease.deadline == NO_DEADLINE && self.model_version >= 13 => {
                    Some(DelayReason::HeldBack)
                }
                _ => None,
            };
            if let Some(reason) = reason {
                let delay = Delay {
                    until: after(lease.deadline, hold.acquire.lock_delay_ms),
                    reason,
                    limit: hold.mode.limit(),
                    principal: lease.principal.clone(),
                };
                free_at = free_at.max(delay.until);
                self.delay(&lock, delay);
            }
            all_free_at = all_free_at.max(free_at);
            let (name, lease, token) = (lock.clone(), id, hold.token);
            // Events tell who ended the hold: the clock, an administrator, or else the holder.
            let event = if how == LeaseEnd::Expired {
                EventKind::Expired { lease, lock, token }
            } else if is_forced || how == LeaseEnd::Restored {
                let held_back_until = free_at;
                EventKind::Forced {
                    how,
                    held_back_until,
                    lease,
                    lock,
                    token,
                }
            } else {
                let by = ReleasedBy::Revoke;
                EventKind::Released {
                    by,
                    lease,
                    lock,
                    token,
                }
            };
            self.event(event);
            self.end_job(&name, token, HoldEnd::LeaseEnded(how));
        }
        let waits = self.waits_of(id).into_iter();
        for place in waits.map(|wait| wait.place).collect::<Vec<_>>() {
            self.end_wait(place, WaitEnd::LeaseEnded { how });
        }
        let last_refused = lease
            .decided
            .into_iter()
            .rev()
            .find(|decided| decided.tokens.is_empty());
        let decided = lease.last_grant.into_iter().chain(last_refused).collect();
        // The tombstone must last until the holder's next renewal, which tells the holder who ended its lease.
        let min_ttl_ms = if is_forced && self.model_version > 1 {
            lease.ttl_ms.min(self.settings.ttl_max_ms)
        } else {
            0
        };
        self.leave_tombstone(id, how, decided, lease.principal, min_ttl_ms);
        all_free_at
    }

    /// Ends a lease that neither holds a lock nor waits for one, unless `OpenLease` created the lease.
    pub(crate) fn end_if_unused(&mut self, id: LeaseId) {
        let is_unused = |lease: &Lease| lease.origin != Origin::Explicit && lease.holds.is_empty();
        if self.leases.get(&id).is_some_and(is_unused) && self.queue_places_of(id) == 0 {
            self.end_lease(id, LeaseEnd::Unused, true);
        }
    }
}
