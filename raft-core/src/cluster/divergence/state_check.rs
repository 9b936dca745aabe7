//! Compares the states of all members at the same log index.
//!
//! The leader appends a checkpoint, regularly and on request. Each node hashes its state at that entry (see
//! `consensus::state_hashes`), asks the other members for their hashes, and decides for itself whether it must stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout_at};

use super::Divergence;
use crate::consensus::state_hashes::StateHashes;
use crate::error::CompareError;
use crate::membership::Membership;
use crate::network::{Reply, Request};
use crate::status::leader;
use crate::types::{NodeId, Proposal, StateHash};

/// The time from an election to the first checkpoint. Nodes diverge most often around elections.
const FIRST_CHECKPOINT: Duration = Duration::from_secs(10);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for a member to apply a checkpoint and hash its state.
pub(crate) const HASH_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for committing a checkpoint.
pub(crate) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of [`RaftNode::compare_states`](crate::RaftNode::compare_states).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateComparison {
    /// The log index at which the members have hashed their states.
    pub index: u64,
    /// The hash of each member. `None` if the member has not answered in time.
    pub hashes: BTreeMap<NodeId, Option<StateHash>>,
}

impl StateComparison {
    /// The hash that counts as right: that of a majority of the voters, or else the leader's.
    fn right_hash(&self, membership: &Membership, leader: Option<NodeId>) -> Option<StateHash> {
        let of_voters: Vec<Option<StateHash>> = self
            .hashes
            .iter()
            .filter(|(node, _)| membership.is_voter(**node))
            .map(|(_, hash)| *hash)
            .collect();
        let has_majority = |hash: &StateHash| {
            let same = of_voters.iter().filter(|other| **other == Some(*hash));
            same.count() > of_voters.len() / 2
        };
        let of_majority = of_voters.iter().flatten().copied().find(has_majority);
        of_majority.or_else(|| *self.hashes.get(&leader?)?)
    }
}

impl Divergence {
    /// Appends a checkpoint now and then, while this node leads. Runs for the life of the node.
    pub async fn append_checkpoints(self: Arc<Self>) {
        let (mut led_term, mut due) = (None, Instant::now());
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            let Ok(leader) = self.coordinator.raft.as_leader() else {
                continue;
            };
            if led_term.replace(leader.term()) != Some(leader.term()) {
                due = Instant::now() + FIRST_CHECKPOINT;
            }
            if Instant::now() >= due {
                due = Instant::now() + CHECKPOINT_INTERVAL;
                if let Err(error) = self.append_checkpoint().await {
                    tracing::debug!(%error, "no checkpoint was appended");
                }
            }
        }
    }

    /// Commits a checkpoint and returns its index. Only for the leader.
    pub async fn append_checkpoint(&self) -> Result<u64, CompareError> {
        if self.coordinator.machine.freeze_for_comparison().is_none() {
            return Err(CompareError::Unsupported);
        }
        let written = self.coordinator.raft.client_write(Proposal::checkpoint());
        match tokio::time::timeout(CHECKPOINT_TIMEOUT, written).await {
            Ok(Ok(written)) => Ok(written.log_id.index),
            Ok(Err(_)) | Err(_) => Err(CompareError::NoLeader),
        }
    }

    /// Lets the leader append a checkpoint, and collects the hashes of all members.
    pub async fn compare_states(
        &self,
        hashes: &StateHashes,
        deadline: Instant,
    ) -> Result<StateComparison, CompareError> {
        if self.coordinator.machine.freeze_for_comparison().is_none() {
            return Err(CompareError::Unsupported);
        }
        let index = timeout_at(deadline, self.request_checkpoint()).await;
        let index = index.map_err(|_| CompareError::NoLeader)??;
        Ok(self.collect_hashes(hashes, index, deadline).await)
    }

    async fn request_checkpoint(&self) -> Result<u64, CompareError> {
        let router = &self.coordinator.router;
        let leader = leader(&router.metrics.borrow_watched()).ok_or(CompareError::NoLeader)?;
        if leader == self.coordinator.identity.node {
            return self.append_checkpoint().await;
        }
        let limit = 2 * CHECKPOINT_TIMEOUT;
        match router
            .peers
            .call_apart(leader, &Request::Checkpoint, limit)
            .await
        {
            Ok(Reply::Checkpoint { index }) => Ok(index),
            Ok(_) | Err(_) => Err(CompareError::NoLeader),
        }
    }

    async fn collect_hashes(
        &self,
        hashes: &StateHashes,
        index: u64,
        deadline: Instant,
    ) -> StateComparison {
        let peers = &self.coordinator.router.peers;
        let limit = deadline.saturating_duration_since(Instant::now());
        let request = Request::StateHash { index };
        let others = self.other_members().map(async |member| {
            match peers.call_apart(member, &request, limit).await {
                Ok(Reply::StateHash(hash)) => (member, hash),
                Ok(_) | Err(_) => (member, None),
            }
        });
        let (own, others) = tokio::join!(hashes.wait_for(index, limit), join_all(others));
        let own = (self.coordinator.identity.node, own);
        let hashes = others.into_iter().chain([own]).collect();
        StateComparison { index, hashes }
    }

    /// Compares each new hash of this node with the others, and stops this node if its hash is wrong. Runs for the life
    /// of the node.
    pub async fn check_hashes(self: Arc<Self>, hashes: Arc<StateHashes>) {
        let mut checked = 0;
        loop {
            let (index, own) = hashes.newest_after(checked).await;
            checked = index;
            let deadline = Instant::now() + HASH_TIMEOUT;
            let comparison = self.collect_hashes(&hashes, index, deadline).await;
            if comparison.hashes.values().flatten().all_equal() {
                continue;
            }
            let status = self.coordinator.status();
            match comparison.right_hash(&status.membership, status.progress.leader) {
                Some(right) if right != own => self.report(format!(
                    "its state at log index {index} has the hash {own}, but the cluster's has the hash {right}"
                )),
                _ => tracing::error!(
                    index,
                    %own,
                    "another member has a different state at this log index"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::types::{Member, StoredMembership};

    /// Nodes 1 to 3 are voters, and node 4 is a learner. The hash 0 stands for no answer.
    fn right_hash(hashes: [u8; 4], leader: Option<u64>) -> Option<u8> {
        let nodes = (1..=4).map(|node| (NodeId(node), Member::default()));
        let voters: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
        let nodes: BTreeMap<NodeId, Member> = nodes.collect();
        let stored = StoredMembership::new(
            None,
            openraft::Membership::new(vec![voters], nodes).unwrap(),
        );
        let hashes = hashes.map(|byte| (byte > 0).then_some(StateHash([byte; 16])));
        let hashes = (1..).map(NodeId).zip(hashes).collect();
        let comparison = StateComparison { index: 9, hashes };
        let right = comparison.right_hash(&Membership::new(&stored, true), leader.map(NodeId));
        right.map(|hash| hash.0[0])
    }

    #[test]
    fn right_hash_prefers_a_majority_to_the_leader() {
        assert_eq!(right_hash([7, 8, 8, 7], Some(1)), Some(8));
        assert_eq!(right_hash([7, 8, 8, 0], None), Some(8));
    }

    #[test]
    fn right_hash_is_the_leaders_without_a_majority() {
        assert_eq!(right_hash([7, 8, 0, 8], Some(1)), Some(7));
        assert_eq!(right_hash([7, 8, 9, 0], Some(3)), Some(9));
        assert_eq!(right_hash([7, 8, 0, 0], Some(3)), None);
        assert_eq!(right_hash([7, 8, 0, 0], None), None);
    }
}
