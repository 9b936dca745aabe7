//! Step 3 of an entry, for attempts: skips waiting requests whose clients are away, and releases locks whose holders
//! cannot know of the grant.

use super::Transition;
use crate::attempts::Attempts;
use crate::state::Wait;
use crate::{
    Acquire, Attempt, AttemptState, LeaseId, NodeNumber, Position, ReleasedBy, Response, WaitEnd,
};

impl Transition<'_> {
    pub(super) fn first_attempt(&self, position: Position) -> Attempts {
        if self.table.rules().tracks_attempts() {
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
        if !self.table.rules().tracks_attempts() {
            return;
        }
        match answer {
            Response::Queued(queued) => {
                self.change_attempts(queued.queued_position, |wait| wait.attempts.begin(position));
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

    /// Records the node of the attempt at `position`, if its request waits.
    pub(super) fn add_connection(
        &mut self,
        answer: &Response,
        position: Position,
        node: NodeNumber,
    ) {
        if let Response::Queued(queued) = answer {
            self.change_attempts(queued.queued_position, |wait| {
                wait.connections.add(position, node)
            });
        }
    }

    /// Records that a response names a fencing token of the lease. No report of a node can release its locks then.
    pub(super) fn mark_grant_as_known(&mut self, id: LeaseId) {
        if self.table.rules().knows_nodes_of_attempts()
            && let Some(lease) = self.table.lease_mut(id)
        {
            lease.attempts = Attempts::default();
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
            let will_not_return =
                matches!(state, AttemptState::Abandoned | AttemptState::Withdrawn);
            if let Some(waiting) = lease.waiting(&attempt.request) {
                self.end_waiting_attempt(waiting.queued_position, attempt.position, state);
            } else if will_not_return && lease.is_last_grant(&attempt.request) {
                self.end_attempt_after_grant(attempt);
            }
        }
        Response::AttemptsNoted
    }

    /// Ends an attempt of the request that waits at `place`. A withdrawal of the only open attempt ends the request.
    fn end_waiting_attempt(&mut self, place: Position, attempt: Position, state: AttemptState) {
        self.change_attempts(place, |wait| {
            wait.connections.remove(attempt);
            if state == AttemptState::Lost {
                wait.attempts.lose(attempt);
            } else {
                wait.attempts.end(attempt);
            }
        });
        let wait = self.table.waits.get(&place);
        if state == AttemptState::Withdrawn && wait.is_some_and(|it| it.attempts.have_all_ended()) {
            self.end_wait(place, WaitEnd::Cancelled);
        }
    }

    /// Changes the attempts of a waiting request. This may take the request out of its queues, or put it back.
    fn change_attempts(&mut self, place: Position, change: impl FnOnce(&mut Wait)) {
        if let Some(wait) = self.table.change_attempts(place, change) {
            self.note_changed_queues(&wait);
        }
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
