//! Step 3 of an entry, for the commands of a holder: release, update and cancel.

use std::borrow::Cow;

use super::Transition;
use super::lease::check_size;
use crate::decided_requests::{Decided, RequestEnd};
use crate::memory_use::trim;
use crate::state::{Hold, LastGrant};
use crate::{
    Cancelled, EventKind, FencingToken, Field, Grant, HoldEnd, LeaseEnd, LeaseId, Refusal,
    Released, ReleasedBy, RequestId, Response, Span, SpanEnd, Value,
};

impl Transition<'_> {
    pub(super) fn release(
        &mut self,
        id: LeaseId,
        tokens: &[FencingToken],
    ) -> Result<Response, Refusal> {
        let (given, max) = (tokens.len() as u64, self.table.settings.locks_per_lease_max);
        if given == 0 || given > max {
            return Err(Refusal::TokenCount { given, max });
        }
        let Some(lease) = self.table.leases.get(&id) else {
            return self.release_after_lease_end(id, tokens);
        };
        let mut wanted = Cow::Borrowed(tokens);
        if !wanted.is_sorted() {
            wanted.to_mut().sort_unstable();
        }
        let is_wanted = |hold: &Hold| wanted.binary_search(&hold.token).is_ok();
        let mut held: Vec<FencingToken> = lease
            .holds
            .iter()
            .filter(|hold| is_wanted(hold))
            .map(|hold| hold.token)
            .collect();
        held.sort_unstable();
        let is_held = |token: &FencingToken| held.binary_search(token).is_ok();
        for &token in tokens {
            let is_known = is_held(&token)
                || lease.has_released(token)
                || self.table.older_answers.has_released(id, token);
            if !is_known {
                return Err(Refusal::TokenStale { token });
            }
        }
        let released = tokens
            .iter()
            .map(|token| Released {
                token: *token,
                was_held: is_held(token),
            })
            .collect();
        self.release_holds(id, ReleasedBy::Release, is_wanted);
        self.end_lease_if_unused(id);
        Ok(Response::Released(released))
    }

    /// Answers a release whose lease has ended. Most often, this is a repeat of the release that ended the lease.
    fn release_after_lease_end(
        &self,
        id: LeaseId,
        tokens: &[FencingToken],
    ) -> Result<Response, Refusal> {
        let tombstone = self.table.tombstones.get(&id);
        let last_grant = tombstone.and_then(|tombstone| tombstone.last_grant.as_ref());
        let has_all = |grant: &LastGrant| tokens.iter().all(|token| grant.has(*token));
        if !last_grant.is_some_and(has_all) {
            return Err(self.missing_lease(id));
        }
        let not_held = |token: &FencingToken| Released {
            token: *token,
            was_held: false,
        };
        Ok(Response::Released(tokens.iter().map(not_held).collect()))
    }

    /// Releases the locks of a lease for which `is_wanted` is true, in the order of their names. The lease remembers
    /// that the grants of these locks have ended.
    pub(super) fn release_holds(
        &mut self,
        id: LeaseId,
        by: ReleasedBy,
        is_wanted: impl Fn(&Hold) -> bool,
    ) -> Vec<Hold> {
        let decided_max = self.table.settings.decided_max;
        let Some(lease) = self.table.lease_mut(id) else {
            return Vec::new();
        };
        let bytes_before = lease.changing_bytes();
        let count = lease.holds.iter().filter(|hold| is_wanted(hold)).count();
        let mut holds = Vec::with_capacity(count);
        holds.extend(lease.holds.extract_if(.., |hold| is_wanted(hold)));
        trim(&mut lease.holds);
        let mut dropped = Vec::new();
        for hold in &holds {
            let Hold { body, token, .. } = *hold;
            let answers = &mut lease.decided;
            dropped.extend(answers.push_ended(hold.request, body, token, decided_max));
        }
        let (principal, bytes) = (lease.principal.clone(), lease.changing_bytes());
        self.table
            .memory
            .resize(principal.as_ref(), bytes_before, bytes);
        self.table.keep_answers(id, dropped);
        self.table.change_usage(principal.as_ref(), |usage| {
            usage.locks -= holds.len() as u64;
        });
        for hold in &holds {
            if self.table.unlink_holder(id, &hold.lock, hold.mode) {
                self.changed_queues.push(hold.lock.clone());
            }
            if by == ReleasedBy::Cancel {
                // The client never learned of the grant, so it has not used the lock.
                self.end_minimum_hold(&hold.lock);
            }
            self.event(EventKind::Released {
                lock: hold.lock.clone(),
                lease: id,
                token: hold.token,
                by,
            });
            let end = match by {
                ReleasedBy::Release | ReleasedBy::Revoke => SpanEnd::Released,
                ReleasedBy::Cancel => SpanEnd::Cancelled,
            };
            let lease = self.table.leases.get(&id);
            let span = lease.map(|lease| Span::of_hold(id, lease, hold));
            self.report(span, end, self.last_position);
            self.record_end(&hold.lock, HoldEnd::Released(by));
        }
        holds
    }

    pub(super) fn update(
        &mut self,
        id: LeaseId,
        token: FencingToken,
        value: &Option<Value>,
    ) -> Result<Response, Refusal> {
        if let Some(value) = value {
            let max_bytes = self.table.settings.value_max_bytes;
            check_size(Field::Value, value.bytes(), max_bytes)?;
        }
        let Some(lease) = self.table.lease_mut(id) else {
            return Err(self.missing_lease(id));
        };
        let bytes_before = lease.changing_bytes();
        let hold = lease.holds.iter_mut().find(|hold| hold.token == token);
        let Some(hold) = hold else {
            return Err(Refusal::TokenStale { token });
        };
        hold.value.clone_from(value);
        let lock = hold.lock.clone();
        let (principal, bytes) = (lease.principal.clone(), lease.changing_bytes());
        self.table
            .memory
            .resize(principal.as_ref(), bytes_before, bytes);
        self.mark_grant_as_known(id);
        self.event(EventKind::Updated {
            lock: lock.clone(),
            lease: id,
            token,
        });
        Ok(Response::Updated { lock })
    }

    pub(super) fn cancel(&mut self, id: LeaseId, request: &RequestId) -> Result<Response, Refusal> {
        let Some(lease) = self.table.leases.get(&id) else {
            return self.cancel_without_lease(id, request);
        };
        if let Some(waiting) = lease.waiting(request) {
            self.end_wait(waiting.queued_position, crate::WaitEnd::Cancelled);
            return Ok(Response::Cancelled(Cancelled::Waiting));
        }
        if lease.holds.iter().any(|hold| hold.request == *request) {
            let holds = self.release_holds(id, ReleasedBy::Cancel, |hold| hold.request == *request);
            self.end_lease_if_unused(id);
            let released = holds.iter().map(Grant::from).collect();
            return Ok(Response::Cancelled(Cancelled::Granted { released }));
        }
        if self.table.decided(id, *request).is_some() {
            return Ok(Response::Cancelled(Cancelled::Decided));
        }
        self.check_room_for_answer(lease)?;
        self.remember_request(id, cancelled_before(request));
        Ok(Response::Cancelled(Cancelled::Unknown))
    }

    /// Answers a cancel whose lease does not exist. A cancel can arrive before the acquire that would create the lease.
    /// Then the cancel leaves a tombstone, so that the acquire will be refused.
    fn cancel_without_lease(
        &mut self,
        id: LeaseId,
        request: &RequestId,
    ) -> Result<Response, Refusal> {
        if let Some(tombstone) = self.table.tombstones.get(&id) {
            return match tombstone.decided(request) {
                Some(_) => Ok(Response::Cancelled(Cancelled::Decided)),
                None => Err(Refusal::LeaseEnded { how: tombstone.how }),
            };
        }
        self.check_room_for_tombstones(1, self.principal.as_ref())?;
        let decided = Some(cancelled_before(request));
        let principal = self.principal.clone();
        self.leave_tombstone(id, LeaseEnd::CancelledBefore, None, decided, principal, 0);
        Ok(Response::Cancelled(Cancelled::Unknown))
    }
}

fn cancelled_before(request: &RequestId) -> Decided {
    Decided {
        request: *request,
        body: None,
        end: RequestEnd::Refused(Box::new(Refusal::Cancelled)),
    }
}
