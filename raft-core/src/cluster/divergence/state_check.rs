//! Compares the states of all members at the same log index.
//!
//! The leader appends a checkpoint, regularly and on request. Each node hashes its state at that entry (see
//! `consensus::state_hashes`), asks the other members for their hashes, and decides for itself whether it must stop.
//!
//! A new version of the machine may have another type of state. So a node neither gives its hash to a member of another
//! version, nor counts that member's hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Divergence, Mark};
use crate::error::CompareError;
use crate::failure::{NodeFailure, StartError, run_blocking};
use crate::machine::{Build, MachineFailure};
use crate::membership::{Membership, MembershipError};
use crate::network::{Reply, Request};
use crate::storage::diverged_builds;
use crate::types::{NodeId, Proposal, StateHash};

/// A checkpoint comes this long after an election, and after a member has connected again.
const EARLY_CHECKPOINT: Duration = Duration::from_secs(10);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for a member to apply a checkpoint and hash its state.
const HASH_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for committing a checkpoint.
pub(crate) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a start waits for a leader that lets it compare a state which has differed before.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(20);
const RECHECK_PAUSE: Duration = Duration::from_millis(100);

const SUSPECT_THE_CODE: &str = "Both run the same build. Suspect the state machine first: `apply` or \
    `freeze_for_comparison` may not be deterministic, or its state may depend on when a node was upgraded. A corrected \
    build may start with this data directory. The rest applies only if the code is right";

/// The result of [`RaftNode::compare_states`](crate::RaftNode::compare_states).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateComparison {
    /// The log index at which the members have hashed their states.
    pub index: u64,
    /// The hash of each member. `None` if the member has not answered in time, or has another
    /// [`COMMAND_VERSION`](crate::StateMachine::COMMAND_VERSION) than the node that asks.
    pub hashes: BTreeMap<NodeId, Option<StateHash>>,
}

/// A member's answer to the request for its hash.
struct Answer {
    member: NodeId,
    hash: Option<StateHash>,
    has_same_build: bool,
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
    pub async fn compare_states(&self, deadline: Instant) -> Result<StateComparison, CompareError> {
        if self.coordinator.machine.freeze_for_comparison().is_none() {
            return Err(CompareError::Unsupported);
        }
        let index = timeout_at(deadline, self.request_checkpoint())
            .await
            .map_err(|_| CompareError::NoLeader)??;
        let limit = deadline.saturating_duration_since(Instant::now());
        let others = self
            .ask_for_hashes(index, limit)
            .map(|answer| (answer.member, answer.hash))
            .collect::<BTreeMap<_, _>>();
        let (own, mut hashes) = tokio::join!(self.hashes.wait_for(index, limit), others);
        hashes.insert(self.coordinator.identity.node, own);
        Ok(StateComparison { index, hashes })
    }

    /// Fails unless all members have the same state, or the machine has nothing to compare. Only for the leader. `limit`
    /// is for hashing this node's state.
    pub async fn check_all_agree(&self, limit: Duration) -> Result<(), MembershipError> {
        let index = match self.append_checkpoint().await {
            Ok(index) => index,
            Err(CompareError::Unsupported) => return Ok(()),
            Err(_) => return Err(MembershipError::NoLeader),
        };
        // The others hash meanwhile, so their own time limit is enough even for a large state.
        let own = self.hashes.wait_for(index, limit).await;
        let answers = self.ask_for_hashes(index, HASH_TIMEOUT);
        let mut hashes: BTreeMap<_, _> = answers.map(|it| (it.member, it.hash)).collect().await;
        hashes.insert(self.coordinator.identity.node, own);
        if !hashes.values().flatten().all_equal() {
            return Err(MembershipError::StatesDiffer);
        }
        match hashes.into_iter().find(|(_, hash)| hash.is_none()) {
            Some((node, _)) => Err(MembershipError::NotCompared { node }),
            None => Ok(()),
        }
    }

    async fn request_checkpoint(&self) -> Result<u64, CompareError> {
        let router = &self.coordinator.router;
        let timing = self.coordinator.timing();
        let leader = self
            .coordinator
            .status()
            .progress
            .leader
            .ok_or(CompareError::NoLeader)?;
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

    /// Answers a member with the build `caller`, which asks for the hash at the checkpoint `index`.
    pub async fn answer_hash(&self, index: u64, caller: Option<Build>) -> Reply {
        let hash = if self.build.can_agree_with(caller) {
            self.hashes.wait_for(index, HASH_TIMEOUT).await
        } else {
            None
        };
        let build = Some(self.build);
        Reply::StateHash { hash, build }
    }

    /// Asks the other members for their hashes at the checkpoint `index`. Yields the answers as they arrive.
    fn ask_for_hashes(&self, index: u64, limit: Duration) -> impl Stream<Item = Answer> {
        let (peers, own) = (&self.coordinator.router.peers, self.build);
        let ask = move |member| async move {
            let request = Request::StateHash {
                index,
                build: Some(own),
            };
            let (hash, build) = match peers.call_apart(member, &request, limit).await {
                Ok(Reply::StateHash { hash, build }) => (hash, build),
                Ok(_) | Err(_) => (None, None),
            };
            Answer {
                member,
                hash: hash.filter(|_| own.can_agree_with(build)),
                has_same_build: own.is_same_as(build),
            }
        };
        self.other_members()
            .map(ask)
            .collect::<FuturesUnordered<_>>()
    }

    /// If this node's state has differed before, compares the state at once. The data may be to blame, and
    /// the node must not serve it until the next regular checkpoint. Returns whether the state differs again.
    pub async fn recheck(&self) -> Result<bool, StartError> {
        let path = self.data_directory.clone();
        let has_differed = run_blocking(move || Ok(diverged_builds::has_any(&path)?)).await?;
        if !has_differed || self.coordinator.machine.freeze_for_comparison().is_none() {
            return Ok(false);
        }
        let checkpoint = async {
            loop {
                match self.request_checkpoint().await {
                    Ok(index) => return index,
                    Err(_) => sleep(RECHECK_PAUSE).await,
                }
            }
        };
        // The next leader appends a checkpoint of its own accord.
        let Ok(index) = timeout_at(Instant::now() + RECHECK_TIMEOUT, checkpoint).await else {
            return Ok(false);
        };
        let hashed = self.hashes.newest_after(index.saturating_sub(1));
        if let Ok((index, own)) = tokio::time::timeout(HASH_TIMEOUT, hashed).await
            && self.check_hash(index, own).await
        {
            let path = self.data_directory.clone();
            run_blocking(move || Ok(diverged_builds::clear(&path)?)).await?;
        }
        Ok(self.is_found())
    }

    /// Compares each new hash of this node with the others. Runs for the life of the node.
    pub async fn check_hashes(self: Arc<Self>) {
        let mut checked = 0;
        loop {
            let (index, own) = self.hashes.newest_after(checked).await;
            checked = index;
            self.check_hash(index, own).await;
        }
    }

    /// Stops this node if `own`, its hash at the checkpoint `index`, is wrong or may be. Returns whether a majority has
    /// confirmed it.
    async fn check_hash(&self, index: u64, own: StateHash) -> bool {
        let hashes = [(self.coordinator.identity.node, Some(own))].into();
        let mut comparison = StateComparison { index, hashes };
        let membership = self.coordinator.status().membership;
        let mut answers = self.ask_for_hashes(index, HASH_TIMEOUT);
        let mut of_same_build = Vec::new();
        while let Some(Answer {
            member,
            hash,
            has_same_build,
        }) = answers.next().await
        {
            of_same_build.extend(hash.filter(|_| has_same_build));
            comparison.hashes.insert(member, hash);
            if hash == Some(own) {
                self.peers.lock().remove(&member);
            }
            // A node that is outvoted must not serve while it waits for slow members.
            if comparison.verdict(own, &membership, None) != Verdict::Continue {
                break;
            }
        }
        let leader = self.coordinator.status().progress.leader;
        let (whose, other, is_outvoted) = match comparison.verdict(own, &membership, leader) {
            Verdict::Outvoted(right) => ("a majority", right, true),
            Verdict::DiffersFromLeader(other) => ("the leader", other, false),
            Verdict::Continue => {
                if !comparison.hashes.values().flatten().all_equal() {
                    tracing::error!(index, %own, "another member has a different state at this log index");
                }
                return comparison.hash_of_majority(&membership) == Some(own);
            }
        };
        let why = format!(
            "its state at log index {index} has the hash {own}, but that of {whose} has the hash {other}"
        );
        if of_same_build.contains(&other) {
            self.report_state(why, is_outvoted);
        } else {
            let failure = MachineFailure::BuildsDisagree(format!("on this node, {why}"));
            self.begin_to_stop(NodeFailure::Machine(failure), Some(Mark::NoBuild(why)));
        }
        false
    }

    /// Stops this node, whose state differs from that of the same build.
    fn report_state(&self, why: String, is_outvoted: bool) {
        let (why, mark) = match self.build.code {
            Some(code) => {
                let why = format!("{why}. {SUSPECT_THE_CODE}");
                (why.clone(), Mark::OneBuild(code, why))
            }
            None => (why.clone(), Mark::AllBuilds(why)),
        };
        if is_outvoted {
            self.begin_to_stop(NodeFailure::Diverged(why), Some(mark));
        } else {
            self.begin_to_stop(NodeFailure::DiffersFromLeader(why), None);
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
