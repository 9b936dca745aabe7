//! Clients that are away are passed over, and lose locks of which they cannot know.

use lock_model::*;

use crate::attempts::Attempts;
use crate::state::*;

impl Wait {
    /// Whether its client is away, so that others go first.
    pub fn is_passed_over(&self) -> bool {
        self.attempts.is_last_over()
    }
}

impl Specification {
    /// The attempts of a request that comes for the first time, and is answered at this position.
    pub(crate) fn first_attempt(&self, position: Position) -> Attempts {
        let mut attempts = Attempts::default();
        if self.model_version >= 7 {
            attempts.add(position);
        }
        attempts
    }

    /// Adds an attempt to a request that waits or was granted, because its client has sent it
    /// again.
    pub(crate) fn try_again(&mut self, acquire: &Acquire, position: Position) {
        if self.model_version < 7 {
            return;
        }
        if let Some(attempts) = self.attempts_of(acquire.lease, acquire.request, true) {
            attempts.add_repeat(position);
        }
    }

    /// The attempts of a request that waits or, if `also_granted`, that was granted last.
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

    /// Applies the report of a node about attempts. If a grant cannot be known to its client,
    /// releases the locks.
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
