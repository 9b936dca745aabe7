//! Makes a sick leader give up its term.
//!
//! An ordinary transfer needs openraft's main loop, a commit, and a successor that has the whole log. A sick leader may
//! have none of them, so it falls silent instead. It is not elected again while the next leader works, because
//! followers reject candidates as long as they get heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::membership::Membership;
use crate::network::Silence;
use crate::status::{NodeProgress, Sickness, Status};
use crate::types::NodeId;

/// The silence lasts for this many election timeouts. That is enough for the followers to notice it, and for a second
/// election after split votes.
const SILENT_TIMEOUTS: u32 = 8;
/// After a silence in vain, the leader serves for at least this many times as long before it tries again.
const RETRY_FACTOR: u32 = 10;

pub(super) struct StepDown {
    silence: Silence,
    duration: Duration,
    /// The term of the last silence, and when it began.
    last_attempt: Option<(u64, Instant)>,
}

impl StepDown {
    pub fn new(silence: Silence, longest_election_timeout: Duration) -> Self {
        Self {
            silence,
            duration: SILENT_TIMEOUTS * longest_election_timeout,
            last_attempt: None,
        }
    }

    /// Falls silent, unless that cannot help. `reports` are those of the other members that answer.
    pub fn consider(
        &mut self,
        sickness: Sickness,
        status: &Status,
        reports: &BTreeMap<NodeId, NodeProgress>,
    ) {
        let term = status.progress.term;
        let has_just_tried = self.last_attempt.is_some_and(|(tried_in, at)| {
            tried_in == term && at.elapsed() < RETRY_FACTOR * self.duration
        });
        let purged_index = status.progress.purged_index;
        if has_just_tried || !can_replace_leader(&status.membership, reports, purged_index) {
            return;
        }
        // If a command takes long to apply, it does so on the next leader too.
        let is_ahead = |report: &NodeProgress| report.applied_index > status.progress.applied_index;
        if sickness == Sickness::Stuck && !reports.values().any(is_ahead) {
            return;
        }
        tracing::warn!(
            term,
            "this node gives up the leadership, because it {sickness}"
        );
        self.silence.begin(term, self.duration);
        self.last_attempt = Some((term, Instant::now()));
    }
}

/// Whether one of the members with these reports reaches a majority that can commit at once, without the leader.
fn can_replace_leader(
    membership: &Membership,
    reports: &BTreeMap<NodeId, NodeProgress>,
    purged_index: Option<u64>,
) -> bool {
    // A member that needs a snapshot would stall the next leader too, and each new leader would begin to send it again.
    let able: BTreeMap<NodeId, &NodeProgress> = reports
        .iter()
        .filter(|(_, report)| !report.health.log_hangs && !report.health.snapshot_hangs)
        .filter(|(_, report)| report.last_log_index >= purged_index)
        .map(|(node, report)| (*node, report))
        .collect();
    able.iter().any(|(candidate, own)| {
        let reached: BTreeSet<NodeId> = able
            .iter()
            .filter(|(node, theirs)| {
                !own.cannot_connect_to.contains(node)
                    || !theirs.cannot_connect_to.contains(candidate)
            })
            .map(|(node, _)| *node)
            .collect();
        membership.is_voter(*candidate) && membership.spare_voters(&reached).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{Health, Role};

    type Reports = BTreeMap<NodeId, NodeProgress>;

    /// Whether nodes 2 and 3 can replace node 1, after `change` has changed their healthy reports.
    fn can_replace(change: impl FnOnce(&mut Reports)) -> bool {
        let membership = Membership {
            version: None,
            committed: true,
            voters: vec![[1, 2, 3].map(NodeId).into()],
            members: BTreeMap::new(),
        };
        let report = NodeProgress {
            role: Role::Follower,
            term: 1,
            leader: Some(NodeId(1)),
            last_log_index: Some(20),
            committed_index: Some(20),
            applied_index: Some(20),
            snapshot_index: None,
            purged_index: None,
            low_on_space: false,
            cannot_connect_to: Vec::new(),
            health: Health::default(),
        };
        let mut reports = [2, 3].map(|node| (NodeId(node), report.clone())).into();
        change(&mut reports);
        can_replace_leader(&membership, &reports, Some(10))
    }

    fn of(reports: &mut Reports, node: u64) -> &mut NodeProgress {
        reports.get_mut(&NodeId(node)).unwrap()
    }

    #[test]
    fn can_replace_leader_needs_a_majority_that_can_commit() {
        assert!(can_replace(|_| {}));
        assert!(!can_replace(|reports| drop(reports.pop_last())));
        assert!(!can_replace(|it| of(it, 2).health.log_hangs = true));
        assert!(!can_replace(|it| of(it, 2).last_log_index = Some(9)));
    }

    #[test]
    fn can_replace_leader_needs_voters_that_reach_each_other() {
        let block = |reports: &mut Reports, from, to| {
            of(reports, from).cannot_connect_to.push(NodeId(to));
        };
        assert!(can_replace(|reports| block(reports, 2, 3)));
        assert!(!can_replace(|reports| {
            block(reports, 2, 3);
            block(reports, 3, 2);
        }));
    }
}
