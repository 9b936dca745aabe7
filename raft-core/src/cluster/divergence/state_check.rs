//! Stops this node if its state differs from that of the other members.
//!
//! The leader appends a comparison entry, regularly and on request. At each one, every node asks the other members for
//! their hashes, and decides for itself whether it must stop.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use itertools::Itertools;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Divergence, Mark};
use crate::cluster::comparisons::{Answer, Comparisons, HASH_TIMEOUT, StateComparison};
use crate::failure::{NodeFailure, StartError, run_blocking};
use crate::machine::MachineFailure;
use crate::membership::{Membership, majority_of};
use crate::storage::diverged_builds;
use crate::types::{NodeId, StateHash};

/// The states are compared this long after an election, and after a member has connected again.
const EARLY_COMPARISON: Duration = Duration::from_secs(10);
const COMPARISON_INTERVAL: Duration = Duration::from_secs(300);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Each second in which the leader hashes postpones the next comparison by this much. Otherwise a large state would be
/// hashed all the time.
const POSTPONEMENT_PER_CHECK: Duration = Duration::from_millis(900);
/// How long a start waits for a leader that lets it compare a state which has differed before.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(20);
const RECHECK_PAUSE: Duration = Duration::from_millis(100);

const SUSPECT_THE_CODE: &str = "Both run the same build. Suspect the state machine first: `apply` or \
    `freeze_for_comparison` may not be deterministic, or its state may depend on when a node was upgraded. A corrected \
    build may start with this data directory. The remaining advice applies only if the code is correct";

/// What a comparison means for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// Nothing shows that the node is wrong.
    NotContradicted,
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
                >= majority_of(of_voters.len())
        })
    }

    fn standing(
        &self,
        own: StateHash,
        membership: &Membership,
        leader: Option<NodeId>,
    ) -> Standing {
        let of_leader = leader.and_then(|leader| *self.hashes.get(&leader)?);
        match (self.hash_of_majority(membership), of_leader) {
            (Some(right), _) if right != own => Standing::Outvoted(right),
            (None, Some(other)) if other != own => Standing::DiffersFromLeader(other),
            _ => Standing::NotContradicted,
        }
    }
}

impl Divergence {
    fn comparisons(&self) -> &Comparisons {
        &self.coordinator.comparisons
    }

    /// Appends comparison entries periodically, while this node is the leader. Runs for the life of the node.
    pub async fn append_comparison_entries(self: Arc<Self>) {
        let mut led_term = None;
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            let Ok(leader) = self.coordinator.raft.as_leader() else {
                continue;
            };
            if led_term.replace(leader.term()) != Some(leader.term()) {
                *self.comparison_due.lock() = Instant::now() + EARLY_COMPARISON;
            }
            if self.comparisons().hashes.is_hashing() {
                *self.comparison_due.lock() += POSTPONEMENT_PER_CHECK;
            }
            if Instant::now() >= *self.comparison_due.lock() {
                *self.comparison_due.lock() = Instant::now() + COMPARISON_INTERVAL;
                if let Err(error) = self.comparisons().append_entry().await {
                    tracing::debug!(%error, "no comparison entry was appended");
                    self.hasten_comparison();
                }
            }
        }
    }

    /// Schedules the next comparison within [`EARLY_COMPARISON`].
    pub(super) fn hasten_comparison(&self) {
        let mut due = self.comparison_due.lock();
        *due = (Instant::now() + EARLY_COMPARISON).min(*due);
    }

    /// If this node's state has differed before, compares the state at once. The data may be to blame, and
    /// the node must not serve it until the next regular comparison. Returns whether the state differs again.
    pub async fn recheck(&self) -> Result<bool, StartError> {
        let path = self.data_directory.clone();
        let has_differed = run_blocking(move || Ok(diverged_builds::has_any(&path)?)).await?;
        if !has_differed || !self.coordinator.machine.is_comparable() {
            return Ok(false);
        }
        let appended = async {
            loop {
                match self.comparisons().request_entry().await {
                    Ok(index) => return index,
                    Err(_) => sleep(RECHECK_PAUSE).await,
                }
            }
        };
        // The next leader appends a comparison entry anyway.
        let Ok(index) = timeout_at(Instant::now() + RECHECK_TIMEOUT, appended).await else {
            return Ok(false);
        };
        let hashes = &self.comparisons().hashes;
        // A later comparison entry may replace this one.
        hashes.wait_for(index, HASH_TIMEOUT).await;
        if let Some((index, own)) = hashes.newest_after(index.saturating_sub(1))
            && self.check_hash(index, own, true).await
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
            let (index, own) = self
                .comparisons()
                .hashes
                .wait_for_newest_after(checked)
                .await;
            checked = index;
            self.check_hash(index, own, false).await;
        }
    }

    /// Stops this node if `own`, its hash at the comparison entry `index`, is wrong or may be. Returns whether a
    /// majority has confirmed it. If `is_starting`, returns as soon as a majority has.
    async fn check_hash(&self, index: u64, own: StateHash, is_starting: bool) -> bool {
        let hashes = [(self.coordinator.identity.node, Some(own))].into();
        let mut comparison = StateComparison { index, hashes };
        let membership = self.coordinator.status().membership;
        // A member whose hashing hangs must not keep this node from its next comparison.
        let next = self.comparisons().hashes.wait_for_newest_after(index);
        let answers = self.comparisons().ask_for_hashes(index, Duration::MAX);
        let mut answers = pin!(answers.take_until(join(next, sleep(HASH_TIMEOUT))));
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
            if comparison.standing(own, &membership, None) != Standing::NotContradicted
                || (is_starting && comparison.hash_of_majority(&membership) == Some(own))
            {
                break;
            }
        }
        let leader = self.coordinator.status().progress.leader;
        let (whose, other, is_outvoted) = match comparison.standing(own, &membership, leader) {
            Standing::Outvoted(right) => ("a majority", right, true),
            Standing::DiffersFromLeader(other) => ("the leader", other, false),
            Standing::NotContradicted => {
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
        let (why, mark) = match self.comparisons().build.code {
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
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::types::{Member, StoredMembership};

    /// Nodes 1 to 3 are voters, and node 4 is a learner. The hash 0 stands for no answer. Judges node 1.
    fn standing(hashes: [u8; 4], leader: Option<u64>) -> Standing {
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
        comparison.standing(own, &Membership::new(&stored, true), leader.map(NodeId))
    }

    fn hash(byte: u8) -> StateHash {
        StateHash([byte; 16])
    }

    #[test]
    fn standing_prefers_a_majority_to_the_leader() {
        assert_eq!(standing([7, 8, 8, 7], Some(1)), Standing::Outvoted(hash(8)));
        assert_eq!(standing([7, 8, 8, 0], None), Standing::Outvoted(hash(8)));
        assert_eq!(standing([7, 8, 7, 8], Some(2)), Standing::NotContradicted);
    }

    #[test]
    fn standing_without_a_majority_lets_the_leader_serve() {
        assert_eq!(standing([7, 8, 0, 8], Some(1)), Standing::NotContradicted);
        assert_eq!(
            standing([7, 8, 0, 7], Some(2)),
            Standing::DiffersFromLeader(hash(8))
        );
        assert_eq!(standing([7, 8, 0, 0], Some(3)), Standing::NotContradicted);
        assert_eq!(standing([7, 8, 0, 0], None), Standing::NotContradicted);
    }
}
