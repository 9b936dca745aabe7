//! Notices on the leader that a follower has lost entries that it had acknowledged in this term.

use std::collections::BTreeMap;

use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::types::{NodeId, TypeConfig};

/// A follower that lacks the entry at `index`, although it has acknowledged that entry to the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    pub follower: NodeId,
    pub term: u64,
    pub index: u64,
}

#[derive(Default)]
pub(crate) struct LostEntries {
    /// For each follower, the newest term in which it has acknowledged entries, and the highest index in that term.
    acknowledged: Mutex<BTreeMap<NodeId, (u64, u64)>>,
    pub newest: watch::Sender<Option<Loss>>,
}

impl LostEntries {
    /// Whether `follower` has acknowledged the entry at `index` to the leader of `term`.
    pub fn has_acknowledged(&self, follower: NodeId, term: u64, index: u64) -> bool {
        let has_it = |(then, highest): &(u64, u64)| *then == term && index <= *highest;
        self.acknowledged.lock().get(&follower).is_some_and(has_it)
    }

    /// Looks at a follower's reply to an append that this node has sent as the leader of `term`. Returns whether it
    /// shows a loss. openraft must not get such a reply, because a debug build would panic.
    pub fn observe(&self, follower: NodeId, term: u64, reply: &AppendResult<TypeConfig>) -> bool {
        match reply {
            Ok(Some(matching)) => {
                let mut acknowledged = self.acknowledged.lock();
                let highest = acknowledged.entry(follower).or_default();
                *highest = (term, matching.index).max(*highest);
            }
            Err(AppendError::Conflict { log_id, .. }) => {
                let index = log_id.index;
                if self.has_acknowledged(follower, term, index) {
                    let loss = Loss {
                        follower,
                        term,
                        index,
                    };
                    self.newest.send_replace(Some(loss));
                    return true;
                }
            }
            Ok(None) | Err(_) => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    #[test]
    fn observe_reports_only_conflicts_in_acknowledged_entries() {
        let id = |index| LogId::new(1.into(), index);
        for (follower, term, index, is_loss) in [
            (2, 3, 10, true),
            (2, 3, 4, true),
            (2, 3, 11, false),
            (2, 4, 10, false),
            (5, 3, 10, false),
        ] {
            let lost = LostEntries::default();
            lost.observe(NodeId(2), 3, &Ok(Some(id(10))));
            lost.observe(NodeId(2), 3, &Ok(Some(id(7))));
            let conflict = Err(AppendError::Conflict {
                log_id: id(index),
                hint: None,
            });
            assert_eq!(lost.observe(NodeId(follower), term, &conflict), is_loss);
            assert_eq!(
                lost.newest.borrow().is_some(),
                is_loss,
                "{follower} {term} {index}"
            );
        }
    }
}
