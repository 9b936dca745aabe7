//! Tracks which deliveries can still tell a client that its request was granted, and at which nodes the client waits.

use serde::{Deserialize, Serialize};

use crate::{NodeNumber, Position};

/// How many earlier open deliveries a request remembers. If there are more, the request forgets all earlier deliveries.
const EARLIER_DELIVERIES_MAX: usize = 8;

/// The [deliveries](crate::Delivery) of a request, identified by the positions of their responses. The default means
/// that nothing is known about them, as for requests from before model version 7.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deliveries {
    last: LastDelivery,
    /// Earlier deliveries that have not ended, and can still tell the client of a grant.
    others: Vec<Position>,
    /// Whether no delivery outside `last` and `others` can tell the client of a grant.
    is_complete: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum LastDelivery {
    #[default]
    Unknown,
    Open(Position),
    Over,
}

impl Deliveries {
    /// Creates the deliveries of a new request, which has only its first delivery.
    pub(crate) fn first(position: Position) -> Self {
        Self {
            last: LastDelivery::Open(position),
            others: Vec::new(),
            is_complete: true,
        }
    }

    /// Adds a delivery, because the client tries again.
    pub(crate) fn begin(&mut self, position: Position) {
        let before = std::mem::replace(&mut self.last, LastDelivery::Open(position));
        if let LastDelivery::Open(before) = before {
            self.others.push(before);
        }
        if self.others.len() > EARLIER_DELIVERIES_MAX {
            (self.others, self.is_complete) = (Vec::new(), false);
        }
    }

    /// Records that the node of a delivery no longer answers. The delivery may still tell its client of a grant.
    pub(crate) fn lose(&mut self, position: Position) {
        if self.last == LastDelivery::Open(position) {
            self.last = LastDelivery::Over;
            self.others.push(position);
        }
    }

    /// Records that a delivery has ended without telling its client of a grant.
    pub(crate) fn end(&mut self, position: Position) {
        if self.last == LastDelivery::Open(position) {
            self.last = LastDelivery::Over;
        }
        self.others.retain(|other| *other != position);
    }

    /// The last delivery, unless it is over.
    pub(crate) fn last_open(&self) -> Option<Position> {
        match self.last {
            LastDelivery::Open(position) => Some(position),
            LastDelivery::Unknown | LastDelivery::Over => None,
        }
    }

    /// The known deliveries that can still tell the client of a grant.
    pub(crate) fn open(&self) -> impl Iterator<Item = Position> {
        self.others.iter().copied().chain(self.last_open())
    }

    /// Whether the last delivery is over, and the client has not tried again.
    pub(crate) fn is_last_over(&self) -> bool {
        self.last == LastDelivery::Over
    }

    /// Whether all deliveries have ended, so that the client can learn of a grant only if it tries again.
    pub(crate) fn have_all_ended(&self) -> bool {
        self.is_last_over() && self.others.is_empty() && self.is_complete
    }
}

/// The deliveries of a waiting request that no node has reported yet, oldest first, each with its node. While there is
/// one, the client counts as connected. Empty before model version 8.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Connections(Vec<(Position, NodeNumber)>);

impl Connections {
    pub(crate) fn add(&mut self, position: Position, node: NodeNumber) {
        if self.0.len() > EARLIER_DELIVERIES_MAX {
            self.0.remove(0);
        }
        self.0.push((position, node));
    }

    pub(crate) fn remove(&mut self, position: Position) {
        self.0.retain(|(other, _)| *other != position);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Position, NodeNumber)> {
        self.0.iter().copied()
    }
}
