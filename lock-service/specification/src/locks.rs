//! The rules for locks and fencing tokens: grants, releases, and the delays that block a lock.

use std::collections::{BTreeMap, BTreeSet};

use lock_model::{StoredAcquire as Acquire, *};

use crate::numbers::{LAST_TOKEN, after, left_ms};
use crate::quotas::{check_limit, check_size};
use crate::state::*;
use crate::{Answer, ensure};

impl Specification {
    /// The names of all locks that exist. A lock exists while it is held, waited for, or delayed.
    pub fn lock_names(&self) -> BTreeSet<LockName> {
        let held = self.leases.values().flat_map(|lease| lease.holds.keys());
        let waited = self
            .waits
            .values()
            .flat_map(|wait| &wait.acquire.locks)
            .map(|request| &request.lock);
        let all = held.chain(waited).chain(self.delays.keys());
        all.cloned().collect()
    }

    /// The holds of a lock, sorted by lease id.
    pub(crate) fn holders(&self, lock: &LockName) -> Vec<&Hold> {
        self.leases
            .values()
            .filter_map(|lease| lease.holds.get(lock))
            .collect()
    }

    /// The holds of a lock, except those of overdue leases. A read shows these holds.
    pub fn live_holders(&self, lock: &LockName) -> Vec<&Hold> {
        let mut holders = self.holders(lock);
        holders.retain(|hold| self.leases[&hold.acquire.lease].deadline > self.clock);
        holders
    }

    /// The number of permits of a lock. `Some(None)` means a lock without permits, and `None` means no such lock.
    fn limit(&self, lock: &LockName) -> Option<Option<u32>> {
        let held = self.holders(lock).into_iter().map(|hold| hold.mode);
        let waited = self
            .waiters(lock)
            .into_iter()
            .flat_map(|wait| &wait.acquire.locks)
            .filter(|it| it.lock == *lock)
            .map(|it| it.mode);
        let delayed = self.delays.get(lock).map(|delay| delay.limit);
        held.chain(waited).map(Mode::limit).chain(delayed).next()
    }

    pub(crate) fn has_room(&self, request: &LockRequest) -> bool {
        let mut modes = self.holders(&request.lock).into_iter().map(|it| it.mode);
        match request.mode {
            Mode::Exclusive => modes.next().is_none(),
            Mode::Shared => modes.all(|mode| mode == Mode::Shared),
            Mode::Permits { permits, limit } => {
                let taken: u32 = modes.filter_map(Mode::permits).sum();
                taken.checked_add(permits).is_some_and(|sum| sum <= limit)
            }
        }
    }

    /// Returns a refusal if the lease already holds or waits for the lock, or if the mode does not fit the lock.
    pub(crate) fn conflict(&self, id: LeaseId, request: &LockRequest) -> Option<Refusal> {
        let lock = request.lock.clone();
        let holders = self.holders(&lock);
        if let Some(hold) = holders.iter().find(|hold| hold.acquire.lease == id) {
            let token = hold.token;
            return Some(Refusal::AlreadyHeld { lock, token });
        }
        let queue = self.waiters(&lock);
        if let Some(wait) = queue.iter().find(|wait| wait.acquire.lease == id) {
            return Some(Refusal::AlreadyWaiting {
                lock,
                request: wait.acquire.request,
                queued_position: wait.place,
            });
        }
        let (existing, wanted) = (self.limit(&lock)?, request.mode.limit());
        (existing != wanted).then_some(Refusal::ModeMismatch {
            lock,
            existing,
            wanted,
        })
    }

    /// Returns a refusal if a new request cannot get the lock now.
    pub(crate) fn obstacle(&self, request: &LockRequest) -> Option<Refusal> {
        let lock = &request.lock;
        let queue_length = self.queue(lock).len() as u64;
        let holder = self.holders(lock).first().map(|hold| hold.acquire.lease);
        let is_other_kind = |limit: Option<u32>| limit != request.mode.limit();
        let reason = match (holder, self.delays.get(lock)) {
            (Some(lease), _) if !self.has_room(request) => {
                let owner = self.leases[&lease].owner.clone();
                LockHeldReason::Held { lease, owner }
            }
            (_, Some(delay)) => {
                let remaining_ms = left_ms(self.clock, delay.until);
                match delay.reason {
                    // The entry had no room to grant the lock to the next request.
                    _ if remaining_ms == 0 => LockHeldReason::Queued,
                    DelayReason::LockDelay => LockHeldReason::Delayed { remaining_ms },
                    DelayReason::HeldBack => LockHeldReason::HeldBack { remaining_ms },
                    DelayReason::MinimumHold => LockHeldReason::MinimumHold { remaining_ms },
                }
            }
            _ if queue_length > 0 && !self.can_pass(request, None) => LockHeldReason::Queued,
            // Only requests of absent clients wait for the lock, but they still fix its limit of permits. Only
            // `CompareAndChange` gets here: an acquire has already been refused with `ModeMismatch`.
            _ if self.limit(lock).is_some_and(is_other_kind) => LockHeldReason::Queued,
            _ => return None,
        };
        Some(Refusal::LockHeld {
            lock: lock.clone(),
            reason,
            queue_length,
        })
    }

    pub(crate) fn check_token_limit(&self, new: u64) -> Result<(), Refusal> {
        check_limit(Limit::Tokens, self.last_token.0 + new, LAST_TOKEN.0)
    }

    /// Grants a request all its locks, and gives its lease a new deadline.
    pub(crate) fn grant(
        &mut self,
        mut lease: Lease,
        acquire: &Acquire,
        minimum_hold_ms: u64,
        place: Position,
    ) -> Granted {
        let mut grants = Vec::new();
        for LockRequest { lock, mode } in &acquire.locks {
            let other = self.holders(lock).first().map(|hold| hold.token);
            let token = match other.filter(|_| *mode == Mode::Shared) {
                Some(shared) => shared,
                None => FencingToken(self.last_token.0 + 1),
            };
            self.last_token = self.last_token.max(token);
            let hold = Hold {
                mode: *mode,
                token,
                acquire: acquire.clone(),
                place,
            };
            lease.holds.insert(lock.clone(), hold);
            grants.push(Grant {
                lock: lock.clone(),
                token,
                mode: *mode,
            });
            if minimum_hold_ms > 0 {
                let delay = Delay {
                    until: after(self.clock, minimum_hold_ms),
                    reason: DelayReason::MinimumHold,
                    limit: None,
                    principal: lease.principal.clone(),
                };
                self.delay(lock, delay);
            }
        }
        let renewed = after(self.clock, lease.ttl_ms);
        (lease.deadline, lease.origin) = match lease.origin {
            // The deadline of a waiting lease can be more than one TTL away. The first grant replaces this deadline.
            Origin::Waiting => (renewed, Origin::Granted),
            other => (lease.deadline.max(renewed), other),
        };
        let tokens: Vec<FencingToken> = grants.iter().map(|grant| grant.token).collect();
        let token = tokens.last().copied().unwrap_or_default();
        let ended = Refusal::GrantEnded { token };
        lease.last_grant = Some(Decided::new(acquire, tokens, ended));
        let remaining_ms = left_ms(self.clock, lease.deadline);
        for Grant { lock, token, mode } in &grants {
            self.event(EventKind::Granted {
                lock: lock.clone(),
                lease: acquire.lease,
                owner: lease.owner.clone(),
                request: acquire.request,
                mode: *mode,
                token: *token,
                queued_position: place,
                ttl_ms: lease.ttl_ms,
                remaining_ms,
            });
        }
        let ttl_ms = lease.ttl_ms;
        self.leases.insert(acquire.lease, lease);
        Granted {
            grants,
            ttl_ms,
            remaining_ms,
            queued_position: place,
            repeated: false,
        }
    }

    /// Releases the locks that the lease holds with these fencing tokens. Releases either all these locks or none.
    pub(crate) fn release(&mut self, id: LeaseId, tokens: &[FencingToken]) -> Answer {
        let (given, max) = (tokens.len() as u64, self.settings.locks_per_lease_max);
        let wrong_count = Refusal::TokenCount { given, max };
        ensure((1..=max).contains(&given), wrong_count)?;
        let released = |held: &[FencingToken]| {
            let released = tokens.iter().map(|token| Released {
                token: *token,
                was_held: held.contains(token),
            });
            Ok(Response::Released(released.collect()))
        };
        let Some(lease) = self.leases.get(&id) else {
            let mut remembered = self
                .tombstones
                .get(&id)
                .into_iter()
                .flat_map(|request| &request.decided);
            let had_all = |it: &Decided| tokens.iter().all(|token| it.tokens.contains(token));
            ensure(remembered.any(had_all), self.missing_lease(id))?;
            return released(&[]);
        };
        let held: Vec<FencingToken> = lease.holds.values().map(|hold| hold.token).collect();
        let past = || self.decided_of(id).chain(&lease.last_grant);
        let had = |token: &FencingToken| past().any(|decided| decided.tokens.contains(token));
        tokens.iter().try_for_each(|&token| {
            let is_known = held.contains(&token) || had(&token);
            ensure(is_known, Refusal::TokenStale { token })
        })?;
        self.end_holds(id, ReleasedBy::Release, |_, hold| {
            tokens.contains(&hold.token)
        });
        self.end_if_unused(id);
        released(&held)
    }

    /// Ends the holds of a lease for which `is_ended` is true.
    pub(crate) fn end_holds(
        &mut self,
        id: LeaseId,
        by: ReleasedBy,
        is_ended: impl Fn(&LockName, &Hold) -> bool,
    ) -> Vec<Grant> {
        let Some(lease) = self.leases.get_mut(&id) else {
            return Vec::new();
        };
        let ended: BTreeMap<LockName, Hold> = lease
            .holds
            .extract_if(.., |lock, hold| is_ended(lock, hold))
            .collect();
        for hold in ended.values() {
            self.remember_ended_hold(hold);
        }
        for (lock, hold) in &ended {
            if by == ReleasedBy::Cancel {
                // The client never knew that it had the lock.
                self.end_minimum_hold(lock);
            }
            self.event(EventKind::Released {
                lock: lock.clone(),
                lease: id,
                token: hold.token,
                by,
            });
            self.end_job(lock, hold.token, HoldEnd::Released(by));
        }
        grants(&ended)
    }

    pub(crate) fn update(
        &mut self,
        id: LeaseId,
        token: FencingToken,
        value: &Option<Value>,
    ) -> Answer {
        if let Some(value) = value {
            check_size(Field::Value, value.bytes(), self.settings.value_max_bytes)?;
        }
        let missing = self.missing_lease(id);
        let lease = self.leases.get_mut(&id).ok_or(missing)?;
        let Some((lock, hold)) = lease.holds.iter_mut().find(|(_, hold)| hold.token == token)
        else {
            return Err(Refusal::TokenStale { token });
        };
        hold.acquire.value.clone_from(value);
        let (lock, lease) = (lock.clone(), id);
        self.tell_of_grant(id);
        self.event(EventKind::Updated {
            lock: lock.clone(),
            lease,
            token,
        });
        Ok(Response::Updated { lock })
    }

    /// Like [`Self::block`], for a delay that a hold causes. A late `EndDelay` must not end it.
    pub(crate) fn delay(&mut self, lock: &LockName, delay: Delay) {
        if delay.until > self.clock {
            self.note_change(Thing::Delay(lock.clone()));
        }
        self.block(lock, delay);
    }

    /// Blocks a lock, unless `delay` is already over or the lock has a longer delay.
    pub(crate) fn block(&mut self, lock: &LockName, mut delay: Delay) {
        if self.model_version < 4 {
            delay.principal = None;
        }
        // Of two delays with the same end, a minimum hold wins, and a lock delay loses.
        let weight = |delay: &Delay| {
            let reason = delay.reason;
            (
                delay.until,
                reason == DelayReason::MinimumHold,
                reason != DelayReason::LockDelay,
            )
        };
        if delay.until > self.clock && self.delays.get(lock).map(weight) < Some(weight(&delay)) {
            self.delays.insert(lock.clone(), delay);
        }
    }

    /// Ends the delay of a lock, on behalf of an administrator.
    pub(crate) fn end_delay(&mut self, lock: &LockName) -> Answer {
        self.check_restore_hold()?;
        let ended = self.delays.remove(lock);
        let remaining_ms = ended.map_or(0, |delay| left_ms(self.clock, delay.until));
        Ok(Response::DelayEnded { remaining_ms })
    }

    /// The end of a lock's minimum hold; 0 if the lock has no minimum hold.
    pub(crate) fn minimum_hold_until(&self, lock: &LockName) -> Timestamp {
        let delay = self
            .delays
            .get(lock)
            .filter(|delay| delay.reason == DelayReason::MinimumHold);
        delay.map_or(Timestamp(0), |delay| delay.until)
    }

    pub(crate) fn end_minimum_hold(&mut self, lock: &LockName) {
        if self.minimum_hold_until(lock) > Timestamp(0) {
            self.delays.remove(lock);
        }
    }
}
