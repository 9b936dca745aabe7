//! Attempts: a client sends its acquire again until it has the answer, perhaps to other nodes.

use lock_model::{AttemptState, Position};

/// If more attempts than this can tell of a grant before the next one begins, they are forgotten.
const CAN_TELL_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub struct Attempts {
    /// By the positions of their responses, the first one first; and what became of them.
    all: Vec<(Position, Option<AttemptState>)>,
    /// Whether the client can learn of a grant in another way.
    has_other_way: bool,
}

impl Attempts {
    pub(crate) fn add(&mut self, position: Position) {
        let can_tell = self.all.iter().filter(|(_, state)| can_tell(*state));
        if can_tell.count() > CAN_TELL_MAX {
            self.all.clear();
            self.has_other_way = true;
        }
        self.all.push((position, None));
    }

    /// Adds the attempt of a client that comes again.
    pub(crate) fn add_repeat(&mut self, position: Position) {
        // Nothing is known about attempts before version 7 or before a renewal.
        self.has_other_way |= self.all.is_empty();
        self.add(position);
    }

    pub(crate) fn report(&mut self, attempt: Position, report: AttemptState) {
        let last = self.all.last().map(|(position, _)| *position);
        let mut all = self.all.iter_mut();
        // The loss of an attempt matters only if it was the last.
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
        self.has_other_way
            || self.all.is_empty()
            || self.all.iter().any(|(_, state)| can_tell(*state))
    }
}

/// Whether an attempt in this state can bring the news of a grant.
fn can_tell(state: Option<AttemptState>) -> bool {
    matches!(state, None | Some(AttemptState::Lost))
}
