//! Skips waiting requests whose clients are away, and releases locks whose holders cannot know of the grant.

use lock_model::{StoredAcquire as Acquire, *};

use crate::attempts::Attempts;
use crate::state::*;

/// A request remembers the nodes of this many attempts, and forgets the oldest first.
const CONNECTED_MAX: usize = 9;

impl Wait {
    /// Whether the client of this request is away, so that later requests go first.
    pub fn is_passed_over(&self) -> bool {
        self.attempts.is_last_over() && self.connected.is_empty()
    }
}

impl Specification {
    /// The attempts of a new request, whose response has this position.
    pub(crate) fn first_attempt(&self, position: Position) -> Attempts {
        let mut attempts = Attempts::default();
        if self.model_version >= 7 {
            attempts.add(position);
        }
        attempts
    }

    /// Adds an attempt to a waiting or granted request that its client has sent again.
    pub(crate) fn add_attempt(&mut self, acquire: &Acquire, position: Position) {
        if self.model_version < 7 {
            return;
        }
        if let Some(attempts) = self.attempts_of(acquire.lease, acquire.request, true) {
            attempts.add_repeat(position);
        }
    }

    /// Notes that the client of a waiting request is connected through the attempt at this position.
    pub(crate) fn connect(&mut self, acquire: &Acquire, position: Position) {
        if let Some(wait) = self.wait_mut(acquire.lease, acquire.request) {
            wait.connected.insert(position);
            if wait.connected.len() > CONNECTED_MAX {
                wait.connected.pop_first();
            }
        }
    }

    /// Since model version 8, a client knows of its grant after any response with a fencing token of its lease.
    pub(crate) fn tell_of_grant(&mut self, id: LeaseId) {
        if let (8.., Some(lease)) = (self.model_version, self.leases.get_mut(&id)) {
            lease.attempts = Attempts::default();
        }
    }

    fn wait_mut(&mut self, id: LeaseId, request: RequestId) -> Option<&mut Wait> {
        self.waits
            .values_mut()
            .find(|wait| (wait.acquire.lease, wait.acquire.request) == (id, request))
    }

    /// The attempts of a waiting request. With `also_granted`, also those of the lease's last granted request.
    fn attempts_of(
        &mut self,
        id: LeaseId,
        request: RequestId,
        also_granted: bool,
    ) -> Option<&mut Attempts> {
        let is_it = |wait: &&mut Wait| (wait.acquire.lease, wait.acquire.request) == (id, request);
        if let Some(wait) = self.waits.values_mut().find(is_it) {
            return Some(&mut wait.attempts);
        }
        let lease = self.leases.get_mut(&id).filter(|_| also_granted)?;
        let last = lease.last_grant.as_ref()?;
        (last.request == request).then_some(&mut lease.attempts)
    }

    /// Applies the report of a node about attempts. If a client cannot know of its grant, releases the granted locks.
    pub(crate) fn report_attempts(
        &mut self,
        attempts: &[Attempt],
        state: AttemptState,
    ) -> Response {
        for attempt in attempts {
            let (id, request) = (attempt.lease, attempt.request);
            let is_withdrawn = state == AttemptState::Withdrawn;
            let may_release = is_withdrawn || state == AttemptState::Abandoned;
            let Some(attempts) = self.attempts_of(id, request, may_release) else {
                continue;
            };
            attempts.report(attempt.position, state);
            let is_unknown_to_client = !attempts.can_have_told();
            if let Some(wait) = self.wait_mut(id, request) {
                wait.connected.remove(&attempt.position);
                let place = wait.place;
                if is_withdrawn && is_unknown_to_client {
                    self.end_wait(place, WaitEnd::Cancelled);
                }
            } else if is_unknown_to_client {
                let is_of = |_: &LockName, hold: &Hold| hold.acquire.request == request;
                self.end_holds(id, ReleasedBy::Cancel, is_of);
                self.end_if_unused(id);
            }
        }
        Response::AttemptsNoted
    }
}
