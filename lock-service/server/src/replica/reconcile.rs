//! Compares what a node knows of a [delivery](lock_model::Delivery) with what the lock table says, and decides what is due.
//!
//! A report can arrive very late, when the client has long since got the lock through another node. So a node reports
//! only that one delivery is over. The lock table knows all deliveries of the request, and decides what follows.

use lock_model::{DeliveryState, InTable};

/// What a node knows of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AtNode {
    /// Its request waits on this node, through this delivery or another one.
    Open,
    /// It has ended without a final response, and its client can retry.
    Closed,
    /// It was reported as ended, and its client has had time to retry since then.
    ClosedEarlier,
    /// It has ended without a final response, and its client cannot retry.
    Withdrawn,
    /// The lock table has it at this node, which has not found its HTTP request in two searches. It is left over from
    /// a restart, or from a proposal whose outcome was unknown.
    Missing,
    /// This node leads, and the delivery's node is unreachable or no longer a member.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    Nothing,
    Report(DeliveryState),
    /// The lock table skips a request whose client is connected.
    ProposeAgain,
}

pub fn reconcile(at_node: AtNode, in_table: InTable) -> Due {
    match (at_node, in_table) {
        (_, InTable::Gone) => Due::Nothing,
        (AtNode::Open, InTable::Skipped) => Due::ProposeAgain,
        (AtNode::Closed, _) => Due::Report(DeliveryState::Ended),
        (AtNode::ClosedEarlier, InTable::Granted) => Due::Report(DeliveryState::Abandoned),
        (AtNode::Withdrawn, _) => Due::Report(DeliveryState::Withdrawn),
        // Nobody knows what the client was told, so the report must not be one that can release a lock.
        (AtNode::Missing | AtNode::Unreachable, InTable::Waiting) => {
            Due::Report(DeliveryState::Lost)
        }
        (AtNode::Open | AtNode::ClosedEarlier | AtNode::Missing | AtNode::Unreachable, _) => {
            Due::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconcile_follows_the_table() {
        use InTable::*;

        let (none, again) = (Due::Nothing, Due::ProposeAgain);
        let ended = Due::Report(DeliveryState::Ended);
        let abandoned = Due::Report(DeliveryState::Abandoned);
        let withdrawn = Due::Report(DeliveryState::Withdrawn);
        let lost = Due::Report(DeliveryState::Lost);
        let columns = [Waiting, Skipped, Granted, Gone];
        for (at_node, expected) in [
            (AtNode::Open, [none, again, none, none]),
            (AtNode::Closed, [ended, ended, ended, none]),
            (AtNode::ClosedEarlier, [none, none, abandoned, none]),
            (AtNode::Withdrawn, [withdrawn, withdrawn, withdrawn, none]),
            (AtNode::Missing, [lost, none, none, none]),
            (AtNode::Unreachable, [lost, none, none, none]),
        ] {
            let due = columns.map(|in_table| reconcile(at_node, in_table));
            assert_eq!(due, expected, "{at_node:?}");
        }
    }
}
