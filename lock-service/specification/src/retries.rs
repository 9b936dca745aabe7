//! Retries: a repeated request has no second effect.

use lock_model::*;

use crate::ensure;
use crate::state::*;

impl Decided {
    pub(crate) fn new(acquire: &Acquire, tokens: Vec<Token>, refusal: Refusal) -> Self {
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

    fn answer(&self, acquire: &Acquire) -> Refusal {
        match self.body {
            Some(body) if body != acquire.body => Refusal::RequestMismatch,
            _ => self.refusal.clone(),
        }
    }
}

impl Lease {
    fn decide(&mut self, decided: Decided, max: u64) {
        self.decided.push(decided);
        while self.decided.len() as u64 > max {
            self.decided.remove(0);
        }
    }

    /// Remembers that a hold has ended. A repeat of its request is told the first of its fencing tokens that ended.
    pub(crate) fn decide_ended(&mut self, hold: &Hold, max: u64) {
        let token = hold.token;
        let mut known = self.decided.iter_mut();
        if let Some(known) = known.find(|decided| decided.request == hold.acquire.request) {
            known.tokens.push(token);
            return;
        }
        let ended = Refusal::GrantEnded { token };
        self.decide(Decided::new(&hold.acquire, vec![token], ended), max);
    }
}

impl Specification {
    /// The response to a request that came before; `None` if it is new.
    pub(crate) fn find_earlier_answer(
        &self,
        acquire: &Acquire,
    ) -> Result<Option<Response>, Refusal> {
        let is_it = |decided: &&Decided| decided.request == acquire.request;
        let Some(lease) = self.leases.get(&acquire.lease) else {
            let Some(tombstone) = self.tombstones.get(&acquire.lease) else {
                return Ok(None);
            };
            return Err(match tombstone.decided.iter().find(is_it) {
                Some(decided) => decided.answer(acquire),
                None => self.missing_lease(acquire.lease),
            });
        };
        if let Some(decided) = lease.decided.iter().find(is_it) {
            return Err(decided.answer(acquire));
        }
        let holds = lease.holds.iter();
        let holds = holds.filter(|(_, hold)| hold.acquire.request == acquire.request);
        let holds: Vec<_> = holds.collect();
        if let Some((_, first)) = holds.first() {
            ensure(first.acquire.body == acquire.body, Refusal::RequestMismatch)?;
            let ended = Refusal::GrantEnded { token: first.token };
            ensure(holds.len() == first.acquire.locks.len(), ended)?;
            let mut grants = grants(&lease.holds);
            grants.retain(|grant| holds.iter().any(|(lock, _)| **lock == grant.lock));
            return Ok(Some(Response::Granted(Granted {
                grants,
                ttl_ms: lease.ttl_ms,
                remaining_ms: self.clock.ms_until(lease.deadline),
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

    /// Refuses a request, and remembers that.
    pub(crate) fn refuse(&mut self, acquire: &Acquire, refusal: Refusal) -> Refusal {
        let decided = Decided::new(acquire, Vec::new(), refusal.clone());
        if self.leases.contains_key(&acquire.lease) {
            self.decide(acquire.lease, decided)
        } else {
            let principal = self.principal.clone();
            self.leave_tombstone(acquire.lease, LeaseEnd::Unused, vec![decided], principal, 0);
        }
        refusal
    }

    /// Remembers a decided request, and forgets the oldest if there are too many.
    pub(crate) fn decide(&mut self, id: LeaseId, decided: Decided) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.decide(decided, self.settings.decided_max);
        }
    }

    /// Remembers an ended lease, for `least_ms` or longer.
    pub(crate) fn leave_tombstone(
        &mut self,
        id: LeaseId,
        how: LeaseEnd,
        decided: Vec<Decided>,
        principal: Option<Principal>,
        least_ms: u64,
    ) {
        let ttl_ms = self.settings.tombstone_ttl_ms.max(least_ms);
        let tombstone = Tombstone {
            deadline: self.clock.plus_ms(ttl_ms),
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
