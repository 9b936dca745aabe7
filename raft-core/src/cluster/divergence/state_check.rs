//! Compares the states of all members at the same log index.
//!
//! The leader appends a checkpoint, regularly and on request. Each node hashes its state at that entry (see
//! `consensus::state_hashes`), asks the other members for their hashes, and decides for itself whether it must stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use itertools::Itertools;
use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::Divergence;
use crate::consensus::state_hashes::StateHashes;
use crate::error::CompareError;
use crate::membership::Membership;
use crate::network::{Reply, Request};
use crate::status::leader;
use crate::types::{NodeId, Proposal, StateHash};

/// A checkpoint comes this long after an election, and after a member has connected again.
const EARLY_CHECKPOINT: Duration = Duration::from_secs(10);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for a member to apply a checkpoint and hash its state.
pub(crate) const HASH_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for committing a checkpoint.
pub(crate) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of [`RaftNode::compare_states`](crate::RaftNode::compare_states).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateComparison {
    /// The log index at which the members have hashed their states.
    pub index: u64,
    /// The hash of each member. `None` if the member has not answered in time.
    pub hashes: BTreeMap<NodeId, Option<StateHash>>,
}

/// What a comparison means for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Nothing shows that the node is wrong.
    Continue,
    /// A majority of the voters has this other hash.
    Outvoted(StateHash),
    /// No majority agrees, and the leader has this other hash. Either node may be wrong, but only one may serve.
    DiffersFromLeader(StateHash),
}

impl StateComparison {
    fn hash_of_majority(&self, membership: &Membership) -> Option<StateHash> {
        let of_voters: Vec<Option<StateHash>> = membership
            .members
            .keys()
            .filter(|node| membership.is_voter(**node))
            .map(|node| self.hashes.get(node).copied().flatten())
            .collect();
        of_voters.iter().flatten().copied().find(|hash| {
            of_voters
                .iter()
                .filter(|other| **other == Some(*hash))
                .count()
                > of_voters.len() / 2
        })
    }

    fn verdict(&self, own: StateHash, membership: &Membership, leader: Option<NodeId>) -> Verdict {
        let of_leader = leader.and_then(|leader| *self.hashes.get(&leader)?);
        match (self.hash_of_majority(membership), of_leader) {
            (Some(right), _) if right != own => Verdict::Outvoted(right),
            (None, Some(other)) if other != own => Verdict::DiffersFromLeader(other),
            _ => Verdict::Continue,
        }
    }
}

impl Divergence {
    /// Appends a checkpoint now and then, while this node leads. Runs for the life of the node.
    pub async fn append_checkpoints(self: Arc<Self>) {
        let mut led_term = None;
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            let Ok(leader) = self.coordinator.raft.as_leader() else {
                continue;
            };
            if led_term.replace(leader.term()) != Some(leader.term()) {
                *self.checkpoint_due.lock() = Instant::now() + EARLY_CHECKPOINT;
            }
            if Instant::now() >= *self.checkpoint_due.lock() {
                *self.checkpoint_due.lock() = Instant::now() + CHECKPOINT_INTERVAL;
                if let Err(error) = self.append_checkpoint().await {
                    tracing::debug!(%error, "no checkpoint was appended");
                    self.hasten_checkpoint();
                }
            }
        }
    }

    /// Lets the next checkpoint come soon.
    pub(super) fn hasten_checkpoint(&self) {
        let mut due = self.checkpoint_due.lock();
        *due = (Instant::now() + EARLY_CHECKPOINT).min(*due);
    }

    /// Commits a checkpoint and returns its index. Only for the leader.
    pub async fn append_checkpoint(&self) -> Result<u64, CompareError> {
        if self.coordinator.machine.freeze_for_comparison().is_none() {
            return Err(CompareError::Unsupported);
        }
        let written = self.coordinator.raft.client_write(Proposal::checkpoint());
        let limit = self.coordinator.timing().allow(CHECKPOINT_TIMEOUT);
        match tokio::time::timeout(limit, written).await {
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
        let index = timeout_at(deadline, self.request_checkpoint())
            .await
            .map_err(|_| CompareError::NoLeader)??;
        let limit = deadline.saturating_duration_since(Instant::now());
        let others = self
            .ask_for_hashes(index, limit)
            .collect::<BTreeMap<_, _>>();
        let (own, mut hashes) = tokio::join!(hashes.wait_for(index, limit), others);
        hashes.insert(self.coordinator.identity.node, own);
        Ok(StateComparison { index, hashes })
    }

    async fn request_checkpoint(&self) -> Result<u64, CompareError> {
        let router = &self.coordinator.router;
        let timing = self.coordinator.timing();
        let leader =
            leader(&router.metrics.borrow_watched(), timing).ok_or(CompareError::NoLeader)?;
        if leader == self.coordinator.identity.node {
            return self.append_checkpoint().await;
        }
        let limit = 2 * timing.allow(CHECKPOINT_TIMEOUT);
        match router
            .peers
            .call_apart(leader, &Request::Checkpoint, limit)
            .await
        {
            Ok(Reply::Checkpoint { index }) => Ok(index),
            Ok(_) | Err(_) => Err(CompareError::NoLeader),
        }
    }

    /// Asks the other members for their hashes at the checkpoint `index`. Yields the answers as they arrive.
    fn ask_for_hashes(
        &self,
        index: u64,
        limit: Duration,
    ) -> impl Stream<Item = (NodeId, Option<StateHash>)> {
        let peers = &self.coordinator.router.peers;
        let ask = move |member| async move {
            match peers
                .call_apart(member, &Request::StateHash { index }, limit)
                .await
            {
                Ok(Reply::StateHash(hash)) => (member, hash),
                Ok(_) | Err(_) => (member, None),
            }
        };
        self.other_members()
            .map(ask)
            .collect::<FuturesUnordered<_>>()
    }

    /// Compares each new hash of this node with the others. Runs for the life of the node.
    pub async fn check_hashes(self: Arc<Self>, hashes: Arc<StateHashes>) {
        let mut checked = 0;
        loop {
            let (index, own) = hashes.newest_after(checked).await;
            checked = index;
            self.check_hash(index, own).await;
        }
    }

    /// Stops this node if `own`, its hash at the checkpoint `index`, is wrong or may be.
    async fn check_hash(&self, index: u64, own: StateHash) {
        let hashes = [(self.coordinator.identity.node, Some(own))].into();
        let mut comparison = StateComparison { index, hashes };
        let membership = self.coordinator.status().membership;
        let mut answers = self.ask_for_hashes(index, HASH_TIMEOUT);
        while let Some((member, hash)) = answers.next().await {
            comparison.hashes.insert(member, hash);
            if hash == Some(own) {
                self.peers.lock().remove(&member);
            }
            // A node that is outvoted must not serve while it waits for slow members.
            if comparison.verdict(own, &membership, None) != Verdict::Continue {
                break;
            }
        }
        let state = format!("its state at log index {index} has the hash {own}");
        let leader = self.coordinator.status().progress.leader;
        match comparison.verdict(own, &membership, leader) {
            Verdict::Outvoted(right) => {
                self.report(format!(
                    "{state}, but that of a majority has the hash {right}"
                ));
            }
            Verdict::DiffersFromLeader(other) => {
                self.report_doubt(format!(
                    "{state}, but that of the leader has the hash {other}"
                ));
            }
            Verdict::Continue if comparison.hashes.values().flatten().all_equal() => {}
            Verdict::Continue => {
                tracing::error!(index, %own, "another member has a different state at this log index");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::types::{Member, StoredMembership};

    /// Nodes 1 to 3 are voters, and node 4 is a learner. The hash 0 stands for no answer. Judges node 1.
    fn verdict(hashes: [u8; 4], leader: Option<u64>) -> Verdict {
        let nodes = (1..=4).map(|node| (NodeId(node), Member::default()));
        let voters: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
        let nodes: BTreeMap<NodeId, Member> = nodes.collect();
        let stored = StoredMembership::new(
            None,
            openraft::Membership::new(vec![voters], nodes).unwrap(),
        );
        let own = hash(hashes[0]);
        let hashes = hashes.map(|byte| (byte > 0).then_some(hash(byte)));
        let hashes = (1..).map(NodeId).zip(hashes).collect();
        let comparison = StateComparison { index: 9, hashes };
        comparison.verdict(own, &Membership::new(&stored, true), leader.map(NodeId))
    }

    fn hash(byte: u8) -> StateHash {
        StateHash([byte; 16])
    }

    #[test]
    fn verdict_prefers_a_majority_to_the_leader() {
        assert_eq!(verdict([7, 8, 8, 7], Some(1)), Verdict::Outvoted(hash(8)));
        assert_eq!(verdict([7, 8, 8, 0], None), Verdict::Outvoted(hash(8)));
        assert_eq!(verdict([7, 8, 7, 8], Some(2)), Verdict::Continue);
    }

    #[test]
    fn verdict_without_a_majority_lets_the_leader_serve() {
        assert_eq!(verdict([7, 8, 0, 8], Some(1)), Verdict::Continue);
        assert_eq!(
            verdict([7, 8, 0, 7], Some(2)),
            Verdict::DiffersFromLeader(hash(8))
        );
        assert_eq!(verdict([7, 8, 0, 0], Some(3)), Verdict::Continue);
        assert_eq!(verdict([7, 8, 0, 0], None), Verdict::Continue);
    }
}
