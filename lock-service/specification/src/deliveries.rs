//! Tracks a request's deliveries. A client sends its acquire again, perhaps to other nodes, until it has a response.

use lock_model::{DeliveryState, Position};

/// When a new delivery begins and more earlier deliveries than this can still tell of a grant, all are forgotten.
const OPEN_DELIVERIES_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    /// For each delivery, oldest first: the position of its response, and the state that a node has reported for it.
    all: Vec<(Position, Option<DeliveryState>)>,
    /// Whether the client can learn of a grant in a way that is not recorded in `all`.
    has_unknown_deliveries: bool,
}

impl Deliveries {
    pub(crate) fn add(&mut self, position: Position) {
        let can_tell = self.all.iter().filter(|(_, state)| can_tell(*state));
        if can_tell.count() > OPEN_DELIVERIES_MAX {
            self.all.clear();
            self.has_unknown_deliveries = true;
        }
        self.all.push((position, None));
    }

    /// Adds the delivery of a client that sends its request again.
    pub(crate) fn add_repeat(&mut self, position: Position) {
        // If `all` is empty, there were unknown deliveries: before model version 7, or before a renewal.
        self.has_unknown_deliveries |= self.all.is_empty();
        self.add(position);
    }

    pub(crate) fn report(&mut self, delivery: Position, report: DeliveryState) {
        let last = self.all.last().map(|(position, _)| *position);
        let mut all = self.all.iter_mut();
        // `Lost` matters only for the last delivery.
        if report == DeliveryState::Lost && last != Some(delivery) {
            return;
        }
        if let Some((_, state)) = all.find(|(position, _)| *position == delivery)
            && can_tell(*state)
        {
            *state = Some(report);
        }
    }

    pub(crate) fn is_last_and_open(&self, delivery: Position) -> bool {
        self.all.last() == Some(&(delivery, None))
    }

    pub(crate) fn is_last_over(&self) -> bool {
        self.all.last().is_some_and(|(_, state)| state.is_some())
    }

    pub(crate) fn can_have_told(&self) -> bool {
        self.has_unknown_deliveries
            || self.all.is_empty()
            || self.all.iter().any(|(_, state)| can_tell(*state))
    }
}

/// Whether a delivery in this state can tell its client of a grant.
fn can_tell(state: Option<DeliveryState>) -> bool {
    matches!(state, None | Some(DeliveryState::Lost))
}
