//! Tracks the attempts of a request. A client sends its acquire again, perhaps to other nodes, until it has a response.

use lock_model::{AttemptState, Position};

/// When a new attempt begins and more earlier attempts than this can still tell of a grant, all are forgotten.
const OPEN_ATTEMPTS_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub struct Attempts {
    /// For each attempt, oldest first: the position of its response, and the state that a node has reported for it.
    all: Vec<(Position, Option<AttemptState>)>,
    /// Whether the client can learn of a grant in a way that is not recorded in `all`.
    has_unknown_attempts: bool,
}

impl Attempts {
    pub(crate) fn add(&mut self, position: Position) {
        let can_tell = self.all.iter().filter(|(_, state)| can_tell(*state));
        if can_tell.count() > OPEN_ATTEMPTS_MAX {
            self.all.clear();
            self.has_unknown_attempts = true;
        }
        self.all.push((position, None));
    }

    /// Adds the attempt of a client that sends its request again.
    pub(crate) fn add_repeat(&mut self, position: Position) {
        // If `all` is empty, there were unknown attempts: before model version 7, or before a renewal.
        self.has_unknown_attempts |= self.all.is_empty();
        self.add(position);
    }

    pub(crate) fn report(&mut self, attempt: Position, report: AttemptState) {
        let last = self.all.last().map(|(position, _)| *position);
        let mut all = self.all.iter_mut();
        // `Lost` matters only for the last attempt.
        if report == AttemptState::Lost && last != Some(attempt) {
            return;
        }
        if let Some((_, state)) = all.find(|(position, _)| *position == attempt)
            && can_tell(*state)
        {
            *state = Some(report);
        }
    }

    pub(crate) fn is_last_over(&self) -> bool {
        self.all.last().is_some_and(|(_, state)| state.is_some())
    }

    pub(crate) fn can_have_told(&self) -> bool {
        self.has_unknown_attempts
            || self.all.is_empty()
            || self.all.iter().any(|(_, state)| can_tell(*state))
    }
}

/// Whether an attempt in this state can tell its client of a grant.
fn can_tell(state: Option<AttemptState>) -> bool {
    matches!(state, None | Some(AttemptState::Lost))
}
