//! Retries: a repeated request has no second effect.

use lock_model::{StoredAcquire as Acquire, *};

use crate::ensure;
use crate::numbers::{after, left_ms};
use crate::state::*;

impl Decided {
    pub(crate) fn new(acquire: &Acquire, tokens: Vec<FencingToken>, refusal: Refusal) -> Self {
        Self {
            request: acquire.request,
            body: Some(acquire.body),
            tokens,
            refusal,
        }
    }

    pub(crate) fn cancelled_before(request: &RequestId) -> Self {
        Self {
            request: *request,
            body: None,
            tokens: Vec::new(),
            refusal: Refusal::Cancelled,
        }
    }

    fn refusal_for_repeat(&self, acquire: &Acquire) -> Refusal {
        match self.body {
            Some(body) if body != acquire.body => Refusal::RequestMismatch,
            _ => self.refusal.clone(),
        }
    }
}

impl Specification {
    /// Remembers that a hold has ended. A repeat of its request gets the fencing token of the hold that ended first.
    pub(crate) fn remember_ended_hold(&mut self, hold: &Hold) {
        let (id, token) = (hold.acquire.lease, hold.token);
        let mut known = self
            .leases
            .get_mut(&id)
            .into_iter()
            .flat_map(|it| &mut it.decided);
        if let Some(known) = known.find(|decided| decided.request == hold.acquire.request) {
            known.tokens.push(token);
            return;
        }
        let ended = Refusal::GrantEnded { token };
        self.remember_request(id, Decided::new(&hold.acquire, vec![token], ended));
    }

    /// The finished requests of a lease, except those in its tombstone. Those that the lease has itself come first.
    pub(crate) fn decided_of(&self, id: LeaseId) -> impl Iterator<Item = &Decided> {
        let own = self.leases.get(&id).into_iter().flat_map(|it| &it.decided);
        let older = self
            .older_answers
            .iter()
            .filter(move |(key, _)| key.0 == id);
        own.chain(older.map(|(_, answer)| &answer.decided))
    }

    /// The response to a repeat; `None` if the request is new.
    pub(crate) fn find_earlier_answer(
        &self,
        acquire: &Acquire,
    ) -> Result<Option<Response>, Refusal> {
        let is_it = |decided: &&Decided| decided.request == acquire.request;
        if let Some(tombstone) = self.tombstones.get(&acquire.lease) {
            return Err(match tombstone.decided.iter().find(is_it) {
                Some(decided) => decided.refusal_for_repeat(acquire),
                None => self.missing_lease(acquire.lease),
            });
        }
        if let Some(decided) = self.decided_of(acquire.lease).find(is_it) {
            return Err(decided.refusal_for_repeat(acquire));
        }
        let Some(lease) = self.leases.get(&acquire.lease) else {
            return Ok(None);
        };
        let holds: Vec<_> = lease
            .holds
            .iter()
            .filter(|(_, hold)| hold.acquire.request == acquire.request)
            .collect();
        if let Some((_, first)) = holds.first() {
            ensure(first.acquire.body == acquire.body, Refusal::RequestMismatch)?;
            let ended = Refusal::GrantEnded { token: first.token };
            ensure(holds.len() == first.acquire.locks.len(), ended)?;
            let mut grants = grants(&lease.holds);
            grants.retain(|grant| holds.iter().any(|(lock, _)| **lock == grant.lock));
            return Ok(Some(Response::Granted(Granted {
                grants,
                ttl_ms: lease.ttl_ms,
                remaining_ms: left_ms(self.clock, lease.deadline),
                queued_position: first.place,
                repeated: true,
            })));
        }
        let mut waits = self.waits_of(acquire.lease).into_iter();
        match waits.find(|wait| wait.acquire.request == acquire.request) {
            None => Ok(None),
            Some(wait) if wait.acquire.body != acquire.body => Err(Refusal::RequestMismatch),
            Some(wait) => Ok(Some(self.queued(wait, true))),
        }
    }

    /// Refuses a request, and remembers the refusal.
    pub(crate) fn refuse(&mut self, acquire: &Acquire, refusal: Refusal) -> Refusal {
        if let Refusal::AlreadyHeld { .. } = refusal {
            self.tell_of_grant(acquire.lease);
        }
        let decided = Decided::new(acquire, Vec::new(), refusal.clone());
        if self.leases.contains_key(&acquire.lease) {
            self.remember_request(acquire.lease, decided)
        } else {
            let principal = self.principal.clone();
            self.leave_tombstone(acquire.lease, LeaseEnd::Unused, vec![decided], principal, 0);
        }
        refusal
    }

    /// Stores a finished request in its lease. If the lease then has too many such requests, it drops the oldest. Since
    /// model version 9, these are remembered for as long as a tombstone.
    pub(crate) fn remember_request(&mut self, id: LeaseId, decided: Decided) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        lease.decided.push(decided);
        while lease.decided.len() as u64 > self.settings.decided_max {
            let mut decided = lease.decided.remove(0);
            if self.model_version < 9 {
                continue;
            }
            let key = (id, decided.request);
            if let Some(mut earlier) = self.older_answers.remove(&key) {
                earlier.decided.tokens.append(&mut decided.tokens);
                decided = earlier.decided;
            }
            let answer = OlderAnswer {
                deadline: after(self.clock, self.settings.tombstone_ttl_ms),
                principal: lease.principal.clone(),
                decided,
            };
            self.older_answers.insert(key, answer);
        }
    }

    /// Creates the tombstone of an ended lease. It lasts for the setting `tombstone_ttl_ms`, but at least `min_ttl_ms`.
    pub(crate) fn leave_tombstone(
        &mut self,
        id: LeaseId,
        how: LeaseEnd,
        decided: Vec<Decided>,
        principal: Option<Principal>,
        min_ttl_ms: u64,
    ) {
        let ttl_ms = self.settings.tombstone_ttl_ms.max(min_ttl_ms);
        let tombstone = Tombstone {
            deadline: after(self.clock, ttl_ms),
            principal,
            how,
            decided,
        };
        self.tombstones.insert(id, tombstone);
    }

    pub(crate) fn missing_lease(&self, id: LeaseId) -> Refusal {
        match self.tombstones.get(&id) {
            Some(Tombstone { how, .. }) => Refusal::LeaseEnded { how: *how },
            None => Refusal::LeaseNotFound,
        }
    }
}
