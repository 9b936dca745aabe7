//! Tells operators that a follower has lost entries that it had acknowledged in this term. openraft sends them again.

use std::collections::BTreeMap;

use metrics::{Counter, counter};
use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;

use crate::metrics::ROLLED_BACK_FOLLOWERS;
use crate::types::{NodeId, TypeConfig};

pub(crate) struct LostEntries {
    /// For each follower, the newest term in which it has acknowledged entries, and the highest index in that term.
    acknowledged: Mutex<BTreeMap<NodeId, (u64, u64)>>,
    rollbacks: Counter,
}

impl LostEntries {
    pub fn new() -> Self {
        let rollbacks = counter!(ROLLED_BACK_FOLLOWERS);
        rollbacks.increment(0);
        Self {
            acknowledged: Mutex::default(),
            rollbacks,
        }
    }

    /// Looks at a follower's reply to an append that this node has sent as the leader of `term`.
    pub fn observe(
        &self,
        follower: NodeId,
        name: &str,
        term: u64,
        reply: &AppendResult<TypeConfig>,
    ) {
        if let Some(index) = self.find_loss(follower, term, reply) {
            self.rollbacks.increment(1);
            tracing::warn!(
                peer = %follower,
                name,
                index,
                "this member has lost log entries that it had stored: was its disk restored from a snapshot? It gets \
                 them again"
            );
        }
    }

    /// Returns the index of an acknowledged entry that the follower lacks.
    fn find_loss(
        &self,
        follower: NodeId,
        term: u64,
        reply: &AppendResult<TypeConfig>,
    ) -> Option<u64> {
        let mut acknowledged = self.acknowledged.lock();
        match reply {
            Ok(Some(matching)) => {
                let highest = acknowledged.entry(follower).or_default();
                *highest = (term, matching.index).max(*highest);
            }
            Err(AppendError::Conflict { log_id, .. }) => {
                let index = log_id.index;
                let had_it = |(then, highest): &(u64, u64)| *then == term && index <= *highest;
                if acknowledged.get(&follower).is_some_and(had_it) {
                    // The search for the end of its log brings more conflicts, which belong to the same loss.
                    acknowledged.remove(&follower);
                    return Some(index);
                }
            }
            Ok(None) | Err(_) => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    #[test]
    fn find_loss_reports_a_conflict_in_acknowledged_entries_once() {
        let id = |index| LogId::new(1.into(), index);
        for (follower, term, index, is_loss) in [
            (2, 3, 10, true),
            (2, 3, 4, true),
            (2, 3, 11, false),
            (2, 4, 10, false),
            (5, 3, 10, false),
        ] {
            let lost = LostEntries::new();
            lost.find_loss(NodeId(2), 3, &Ok(Some(id(10))));
            lost.find_loss(NodeId(2), 3, &Ok(Some(id(7))));
            let conflict = Err(AppendError::Conflict {
                log_id: id(index),
                hint: None,
            });
            let find = || lost.find_loss(NodeId(follower), term, &conflict);
            assert_eq!(
                [find(), find()],
                [is_loss.then_some(index), None],
                "{follower} {term} {index}"
            );
        }
    }
}
