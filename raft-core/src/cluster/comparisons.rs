//! Gets the hashes of the states of all members at the same log index.
//!
//! The leader appends a *comparison entry*, and each node hashes its state at that entry (see `consensus::state_hashes`).
//!
//! A new version of the machine may have another type of state. So a node neither gives its hash to a member of another
//! version, nor counts that member's hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use itertools::Itertools;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use crate::consensus::apply::Applier;
use crate::consensus::state_hashes::StateHashes;
use crate::error::CompareError;
use crate::liveness::Liveness;
use crate::machine::{AnyMachine, Build};
use crate::membership::MembershipError;
use crate::network::{PeerLinks, Reply, Request};
use crate::status::other_members;
use crate::types::{NodeId, Proposal, StateHash, TypeConfig};

/// How long a node waits for a member to apply a comparison entry, or to respond while it hashes its state.
pub(super) const HASH_TIMEOUT: Duration = Duration::from_secs(20);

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
pub(super) struct Answer {
    pub member: NodeId,
    pub hash: Option<StateHash>,
    pub has_same_build: bool,
}

pub(crate) struct Comparisons {
    pub raft: Raft<TypeConfig, Applier>,
    pub machine: Arc<dyn AnyMachine>,
    pub links: Arc<PeerLinks>,
    pub liveness: Arc<Liveness>,
    /// This node's build.
    pub build: Build,
    /// This node's hashes.
    pub hashes: Arc<StateHashes>,
}

impl Comparisons {
    /// Commits a comparison entry and returns its index. Only for the leader.
    pub async fn append_entry(&self) -> Result<u64, CompareError> {
        if !self.machine.is_comparable() {
            return Err(CompareError::Unsupported);
        }
        let written = self.raft.client_write(Proposal::comparison());
        let limit = self.links.timing().comparison_entry_timeout;
        match timeout(limit, written).await {
            Ok(Ok(written)) => Ok(written.log_id.index),
            Ok(Err(_)) | Err(_) => Err(CompareError::NoLeader),
        }
    }

    /// Lets the leader append a comparison entry, and collects the hashes of all members.
    pub async fn compare_states(&self, deadline: Instant) -> Result<StateComparison, CompareError> {
        if !self.machine.is_comparable() {
            return Err(CompareError::Unsupported);
        }
        let index = timeout_at(deadline, self.request_entry())
            .await
            .map_err(|_| CompareError::NoLeader)??;
        let limit = deadline.saturating_duration_since(Instant::now());
        let own = async {
            timeout(limit, self.hashes.wait_for(index, limit))
                .await
                .ok()?
        };
        let hashes = self.collect_hashes(index, own, limit).await;
        Ok(StateComparison { index, hashes })
    }

    /// Fails unless all members have the same state, or the machine has nothing to compare. Only for the leader.
    pub async fn check_all_agree(&self) -> Result<(), MembershipError> {
        let index = match self.append_entry().await {
            Ok(index) => index,
            Err(CompareError::Unsupported) => return Ok(()),
            Err(_) => return Err(MembershipError::NoLeader),
        };
        let own = self.hashes.wait_for(index, HASH_TIMEOUT);
        let hashes = self.collect_hashes(index, own, Duration::MAX).await;
        if !hashes.values().flatten().all_equal() {
            return Err(MembershipError::StatesDiffer);
        }
        match hashes.into_iter().find(|(_, hash)| hash.is_none()) {
            Some((node, _)) => Err(MembershipError::NotCompared { node }),
            None => Ok(()),
        }
    }

    /// Returns each member's hash at the comparison entry `index`. `limit` is for the other members.
    async fn collect_hashes(
        &self,
        index: u64,
        own: impl Future<Output = Option<StateHash>>,
        limit: Duration,
    ) -> BTreeMap<NodeId, Option<StateHash>> {
        let others = self
            .ask_for_hashes(index, limit)
            .map(|answer| (answer.member, answer.hash));
        let (own, mut hashes) = tokio::join!(own, others.collect::<BTreeMap<_, _>>());
        hashes.insert(*self.raft.node_id(), own);
        hashes
    }

    /// Lets the leader commit a comparison entry, and returns its index.
    pub async fn request_entry(&self) -> Result<u64, CompareError> {
        let leader = self.liveness.leader(&self.raft.metrics().borrow_watched());
        let leader = leader.ok_or(CompareError::NoLeader)?;
        if leader == *self.raft.node_id() {
            return self.append_entry().await;
        }
        let limit = 2 * self.links.timing().comparison_entry_timeout;
        match self
            .links
            .call_apart(leader, &Request::ComparisonEntry, limit)
            .await
        {
            Ok(Reply::ComparisonEntry { index }) => Ok(index),
            Ok(_) | Err(_) => Err(CompareError::NoLeader),
        }
    }

    /// Answers a member with the build `caller`, which asks for the hash at the comparison entry `index`.
    pub async fn answer_hash(&self, index: u64, caller: Option<Build>) -> Reply {
        let hash = if self.build.can_agree_with(caller) {
            self.hashes.wait_for(index, HASH_TIMEOUT).await
        } else {
            None
        };
        let build = Some(self.build);
        Reply::StateHash { hash, build }
    }

    /// Asks the other members for their hashes at the comparison entry `index`. Yields the answers as they arrive.
    pub(super) fn ask_for_hashes(&self, index: u64, limit: Duration) -> impl Stream<Item = Answer> {
        let (peers, own) = (&self.links, self.build);
        let ask = move |member| async move {
            let request = Request::StateHash {
                index,
                build: Some(own),
            };
            let reply = peers.call_apart_while_responsive(member, &request, HASH_TIMEOUT);
            let (hash, build) = match timeout(limit, reply).await {
                Ok(Ok(Reply::StateHash { hash, build })) => (hash, build),
                Ok(_) | Err(_) => (None, None),
            };
            Answer {
                member,
                hash: hash.filter(|_| own.can_agree_with(build)),
                has_same_build: own.is_same_as(build),
            }
        };
        other_members(&self.raft.metrics().borrow_watched())
            .into_iter()
            .map(ask)
            .collect::<FuturesUnordered<_>>()
    }
}
