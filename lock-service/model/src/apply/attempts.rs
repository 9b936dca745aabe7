//! Step 3 of an entry, for attempts: skips waiting requests whose clients are away, and releases locks whose holders
//! cannot know of the grant.

use super::Transition;
use crate::attempts::Attempts;
use crate::{Acquire, Attempt, AttemptState, ModelVersion, Position, ReleasedBy, Response};

impl Transition<'_> {
    pub(super) fn first_attempt(&self, position: Position) -> Attempts {
        if self.table.model_version() >= Some(ModelVersion::V7) {
            Attempts::first(position)
        } else {
            Attempts::default()
        }
    }

    /// Adds an attempt to a waiting or granted request that its client has sent again. `answer` is the response to it.
    pub(super) fn begin_attempt(
        &mut self,
        acquire: &Acquire,
        answer: &Response,
        position: Position,
    ) {
        if self.table.model_version() < Some(ModelVersion::V7) {
            return;
        }
        match answer {
            Response::Queued(queued) => {
                self.change_attempts(queued.queued_position, |attempts| attempts.begin(position));
            }
            Response::Granted(_) => {
                if let Some(lease) = self.table.lease_mut(acquire.lease)
                    && lease.is_last_grant(&acquire.request)
                {
                    lease.attempts.begin(position);
                }
            }
            _ => {}
        }
    }

    pub(super) fn report_attempts(
        &mut self,
        attempts: &[Attempt],
        state: AttemptState,
    ) -> Response {
        for attempt in attempts {
            let Some(lease) = self.table.leases.get(&attempt.lease) else {
                continue;
            };
            let position = attempt.position;
            if let Some(waiting) = lease.waiting(&attempt.request) {
                self.change_attempts(waiting.queued_position, |attempts| match state {
                    AttemptState::Ended | AttemptState::Abandoned => attempts.end(position),
                    AttemptState::Lost => attempts.lose(position),
                });
            } else if state == AttemptState::Abandoned && lease.is_last_grant(&attempt.request) {
                self.end_attempt_after_grant(attempt);
            }
        }
        Response::AttemptsNoted
    }

    /// Changes the attempts of a waiting request. This may take the request out of its queues, or put it back.
    fn change_attempts(&mut self, place: Position, change: impl FnOnce(&mut Attempts)) {
        let changed = self.table.change_attempts(place, change);
        self.changed_queues.extend(changed);
    }

    /// Ends an attempt of a granted request. Releases the locks if no attempt can have told the client of the grant.
    fn end_attempt_after_grant(&mut self, attempt: &Attempt) {
        let (id, request) = (attempt.lease, attempt.request);
        let Some(lease) = self.table.lease_mut(id) else {
            return;
        };
        lease.attempts.end(attempt.position);
        if lease.attempts.have_all_ended() {
            self.release_holds(id, ReleasedBy::Cancel, |hold| hold.request == request);
            self.end_lease_if_unused(id);
        }
    }
}
