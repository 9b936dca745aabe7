//! Step 3 of an entry, for commands that concern leases: open, renew, revoke and force release.

use super::{Transition, WAIT_WITHOUT_CLIENT_MS};
use crate::deliveries::Deliveries;
use crate::state::{Lease, Origin};
use crate::{
    FencingToken, Field, Grant, LeaseEnd, LeaseId, Limit, LockName, Metadata, Owner, Position,
    Principal, Refusal, Renewal, Renewed, Response,
};

impl Transition<'_> {
    pub(super) fn open_lease(
        &mut self,
        id: LeaseId,
        ttl_ms: u64,
        owner: &Owner,
        metadata: &Metadata,
    ) -> Result<Response, Refusal> {
        let now = self.table.clock;
        if let Some(lease) = self.table.leases.get(&id) {
            let is_the_same = lease.origin == Origin::Explicit
                && lease.ttl_ms == ttl_ms
                && lease.owner == *owner
                && lease.metadata == *metadata;
            if !is_the_same {
                return Err(Refusal::LeaseExists);
            }
            return Ok(Response::LeaseOpened {
                ttl_ms,
                remaining_ms: now.ms_until(lease.deadline),
                repeated: true,
            });
        }
        if let Some(tombstone) = self.table.tombstones.get(&id) {
            return Err(Refusal::LeaseEnded { how: tombstone.how });
        }
        let settings = &self.table.settings;
        check_size(
            Field::Metadata,
            metadata.bytes(),
            settings.metadata_max_bytes,
        )?;
        check_size(Field::Owner, owner.bytes(), settings.owner_max_bytes)?;
        self.check_ttl(ttl_ms)?;
        self.check_room_for_leases(1)?;
        let deadline = now.plus_ms(ttl_ms);
        let mut lease = Lease::new(ttl_ms, owner.clone(), deadline, Origin::Explicit);
        lease.metadata.clone_from(metadata);
        self.put_lease(id, lease);
        Ok(Response::LeaseOpened {
            ttl_ms,
            remaining_ms: now.ms_until(deadline),
            repeated: false,
        })
    }

    /// Adds a lease, and counts it against the quota of the command's principal.
    pub(super) fn put_lease(&mut self, id: LeaseId, mut lease: Lease) {
        lease.principal.clone_from(&self.principal);
        self.table.put_lease(id, lease);
    }

    pub(super) fn check_ttl(&self, given_ms: u64) -> Result<(), Refusal> {
        let settings = &self.table.settings;
        let (min_ms, max_ms) = (settings.ttl_min_ms, settings.ttl_max_ms);
        if (min_ms..=max_ms).contains(&given_ms) {
            Ok(())
        } else {
            Err(Refusal::TtlOutOfBounds {
                given_ms,
                min_ms,
                max_ms,
            })
        }
    }

    /// Checks the limits for `new` more leases, and for the tombstones that these leases will leave.
    pub(super) fn check_room_for_leases(&self, new: u64) -> Result<(), Refusal> {
        let max = self.table.settings.leases_max;
        check_limit(Limit::Leases, self.table.leases.len() as u64 + new, max)?;
        if let Some(principal) = &self.principal {
            let usage = self.table.usage_of(principal);
            let max = self.table.quota.leases_max;
            check_limit(Limit::LeasesOfPrincipal, usage.leases + new, max)?;
        }
        self.check_room_for_tombstones(new, self.principal.as_ref())
    }

    /// Checks that a new request of this lease can be remembered when it is finished. That cannot be refused later.
    pub(super) fn check_room_for_answer(&self, lease: &Lease) -> Result<(), Refusal> {
        let is_full = lease.decided.is_full(self.table.settings.decided_max);
        if is_full && self.table.rules().remembers_by_time() {
            self.check_room_for_tombstones(1, lease.principal.as_ref())?;
        }
        Ok(())
    }

    pub(super) fn check_room_for_tombstones(
        &self,
        new: u64,
        principal: Option<&Principal>,
    ) -> Result<(), Refusal> {
        let all = self.table.leases.len() as u64 + self.table.tombstone_count();
        let max = self.table.settings.tombstones_max;
        check_limit(Limit::Tombstones, all + new, max)?;
        if let Some(principal) = principal {
            let usage = self.table.usage_of(principal);
            let max = self.table.quota.tombstones_max;
            let all = usage.leases + usage.tombstones;
            check_limit(Limit::TombstonesOfPrincipal, all + new, max)?;
        }
        Ok(())
    }

    /// Checks the limits for `wanted` more locks, of which `new` do not exist yet. A request that will wait must pass
    /// this check too, because its grant cannot be refused later.
    pub(super) fn check_room_for_locks(
        &self,
        new: u64,
        principal: Option<&Principal>,
        wanted: u64,
    ) -> Result<(), Refusal> {
        if new > 0 {
            let all = self.table.locks.len() as u64 + new;
            check_limit(Limit::Locks, all, self.table.settings.locks_max)?;
        }
        match principal {
            Some(principal) if self.table.rules().has_quota_of_locks() => {
                let usage = self.table.usage_of(principal);
                let all = usage.queue_places + usage.locks + wanted;
                check_limit(Limit::LocksOfPrincipal, all, self.table.quota.locks_max)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_token_limit(&self, new: u64) -> Result<(), Refusal> {
        let last = self.table.token_counter.0 + new;
        check_limit(Limit::Tokens, last, FencingToken::MAX.0)
    }

    pub(super) fn renew(&mut self, leases: &[LeaseId], first: Position) -> Response {
        let mut renewals = Vec::with_capacity(leases.len());
        for &lease in leases {
            let position = if renewals.is_empty() {
                first
            } else {
                self.next_position()
            };
            renewals.push(Renewal {
                lease,
                position,
                result: self.renew_one(lease),
            });
        }
        Response::Renewed(renewals)
    }

    fn renew_one(&mut self, id: LeaseId) -> Result<Renewed, Refusal> {
        let now = self.table.clock;
        let ends_without_client = self.table.rules().ends_waits_without_client();
        let waits = match self.table.leases.get(&id) {
            None => return Err(self.missing_lease(id)),
            // The entry had no room to end this lease.
            Some(lease) if self.table.is_past(lease.deadline) => {
                let how = LeaseEnd::Expired;
                return Err(Refusal::LeaseEnded { how });
            }
            Some(lease) => self.table.live_waits(lease).collect(),
        };
        let lease = self.table.lease_mut(id).ok_or(Refusal::LeaseNotFound)?;
        let (ttl_ms, before) = (lease.ttl_ms, lease.deadline);
        let lives_ms = match lease.origin {
            Origin::Waiting if ends_without_client => ttl_ms.max(WAIT_WITHOUT_CLIENT_MS),
            _ => ttl_ms,
        };
        let deadline = before.max(now.plus_ms(lives_ms));
        lease.deadline = deadline;
        // The response tells the client which locks it holds, so the deliveries of the last grant no longer matter.
        lease.deliveries = Deliveries::default();
        let renewed = Renewed {
            ttl_ms,
            remaining_ms: now.ms_until(deadline),
            holds: grants_of(lease),
            waits,
        };
        self.table.move_deadline(id, before, deadline);
        Ok(renewed)
    }

    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<Response, Refusal> {
        self.check_known(id)?;
        let released = self.table.leases.get(&id).map(|lease| grants_of(lease));
        self.end_lease(id, LeaseEnd::Revoked, true);
        Ok(Response::Revoked {
            was_live: released.is_some(),
            released: released.unwrap_or_default(),
        })
    }

    /// Fails if there is neither a lease nor a tombstone with this id.
    fn check_known(&self, id: LeaseId) -> Result<(), Refusal> {
        if !self.table.leases.contains_key(&id) && !self.table.tombstones.contains_key(&id) {
            return Err(Refusal::LeaseNotFound);
        }
        Ok(())
    }

    pub(super) fn force_release(
        &mut self,
        lock: &LockName,
        token: FencingToken,
        id: LeaseId,
        release_immediately: bool,
    ) -> Result<Response, Refusal> {
        let Some(lease) = self.table.leases.get(&id) else {
            return Err(self.missing_lease(id));
        };
        if lease.hold(lock).is_none_or(|hold| hold.token != token) {
            return Err(Refusal::TokenStale { token });
        }
        self.end_by_force(id, LeaseEnd::Forced, release_immediately)
    }

    pub(super) fn revoke_by_id(
        &mut self,
        id: LeaseId,
        release_immediately: bool,
    ) -> Result<Response, Refusal> {
        self.check_known(id)?;
        self.end_by_force(id, LeaseEnd::RevokedById, release_immediately)
    }

    fn end_by_force(
        &mut self,
        id: LeaseId,
        how: LeaseEnd,
        release_immediately: bool,
    ) -> Result<Response, Refusal> {
        let lease = self.table.leases.get(&id);
        if !release_immediately && lease.is_some_and(|lease| self.table.is_protected(lease)) {
            return Err(Refusal::LeaseNeverExpires);
        }
        let released = lease.map(|lease| grants_of(lease));
        let all_free_at = self.end_lease(id, how, release_immediately);
        Ok(Response::Ended {
            was_live: released.is_some(),
            released: released.unwrap_or_default(),
            held_back_ms: self.table.clock.ms_until(all_free_at),
        })
    }

    pub(super) fn missing_lease(&self, id: LeaseId) -> Refusal {
        match self.table.tombstones.get(&id) {
            Some(tombstone) => Refusal::LeaseEnded { how: tombstone.how },
            None => Refusal::LeaseNotFound,
        }
    }
}

pub(super) fn check_limit(limit: Limit, count: u64, max: u64) -> Result<(), Refusal> {
    if count > max {
        Err(Refusal::LimitReached { limit, max })
    } else {
        Ok(())
    }
}

pub(super) fn check_size(field: Field, bytes: usize, max_bytes: u64) -> Result<(), Refusal> {
    let bytes = bytes as u64;
    if bytes > max_bytes {
        Err(Refusal::TooLong {
            field,
            bytes,
            max_bytes,
        })
    } else {
        Ok(())
    }
}

fn grants_of(lease: &Lease) -> Vec<Grant> {
    lease.holds.iter().map(Grant::from).collect()
}
