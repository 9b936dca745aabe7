//! Skips waiting requests whose clients are away, and releases locks whose holders cannot know of the grant.

use lock_model::*;

use crate::attempts::Attempts;
use crate::state::*;

impl Wait {
    /// Whether the client of this request is away, so that later requests go first.
    pub fn is_passed_over(&self) -> bool {
        self.attempts.is_last_over()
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
            let is_abandoned = state == AttemptState::Abandoned;
            let Some(attempts) = self.attempts_of(id, request, is_abandoned) else {
                continue;
            };
            attempts.report(attempt.position, state);
            if !attempts.can_have_told() && is_abandoned {
                let is_of = |_: &LockName, hold: &Hold| hold.acquire.request == request;
                self.end_holds(id, ReleasedBy::Cancel, is_of);
                self.end_if_unused(id);
            }
        }
        Response::AttemptsNoted
    }
}
