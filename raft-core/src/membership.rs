//! Types that describe the members of a group, for the public API and for messages between peers.
//!
//! The leader decides about changes in `cluster/membership_rules.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::error::version_answer;
use crate::types::{Member, NodeId, StoredMembership};

/// The longest name or address of a member, in bytes.
pub const MAX_MEMBER_TEXT_BYTES: usize = 256;

/// A member has caught up if it lags by at most this many entries. Under load, some entries are always in transit.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 1_000;

/// The size of the smallest majority of so many voters.
pub(crate) const fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}

/// Identifies a membership by its log entry. Ordered like the log.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[display("{term}-{index}")]
pub struct MembershipVersion {
    /// The term of the leader that made the entry.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
}

/// The text was not a [`MembershipVersion`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a membership version: expected TERM-INDEX")]
pub struct ParseVersionError(String);

impl FromStr for MembershipVersion {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.split_once('-')
            .and_then(|(term, index)| {
                Some(Self {
                    term: term.parse().ok()?,
                    index: index.parse().ok()?,
                })
            })
            .ok_or_else(|| ParseVersionError(text.to_owned()))
    }
}

/// The members of a group and its voters. Its encoding is part of the peer protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The log entry that contains this membership. `None` on a node that has not received a membership yet.
    pub version: Option<MembershipVersion>,
    /// Whether that entry is known to be committed. If not, a change is in progress.
    pub committed: bool,
    /// The voters. Normally this is one set. While the voters are changing, there are two sets, the old and the new.
    /// The membership is then *joint*: every decision needs a majority of each set.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Every member, learners included.
    pub members: BTreeMap<NodeId, Member>,
}

impl Membership {
    pub(crate) fn new(stored: &StoredMembership, committed: bool) -> Self {
        let membership = stored.membership();
        Self {
            version: stored.log_id().map(|log_id| MembershipVersion {
                term: log_id.leader_id.term,
                index: log_id.index,
            }),
            committed,
            voters: membership.get_joint_config().clone(),
            members: membership
                .nodes()
                .map(|(node, member)| (*node, member.clone()))
                .collect(),
        }
    }

    /// Whether a change of voters is unfinished.
    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// Whether `node` is a voter. In a joint membership, either set counts.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&node))
    }

    /// Whether `node` is a member, as a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// How many of the `working` voters may fail, so that a majority is left. `None` if they are no majority. In a
    /// joint membership, the set with fewer spare voters counts.
    pub fn spare_voters(&self, working: &BTreeSet<NodeId>) -> Option<usize> {
        let spare = |voters: &BTreeSet<NodeId>| {
            let majority = majority_of(voters.len());
            voters.intersection(working).count().checked_sub(majority)
        };
        self.voters.iter().map(spare).min().flatten()
    }

    /// The voters after the change in progress. Without such a change, the current voters.
    pub(crate) fn goal(&self) -> BTreeSet<NodeId> {
        self.voters.last().cloned().unwrap_or_default()
    }
}

/// A membership change. Its encoding is part of the peer protocol: add variants only at the end.
///
/// Every change can be repeated. If the change is already in effect, the repetition does nothing. If the change was
/// interrupted, the repetition finishes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// Add a node as a learner: it receives the log and does not vote.
    AddLearner {
        /// The node id, created with its data directory.
        node: NodeId,
        /// Its name and addresses.
        member: Member,
    },
    /// Promote a learner to a voter, once it has caught up.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Remove a voter or a learner. A removed node cannot return; its machine can join as a new
    /// node with an empty data directory.
    Remove {
        /// The member.
        node: NodeId,
    },
    /// Replace a voter by a learner that has caught up, in one change.
    Replace {
        /// The voter to remove, usually because it is dead.
        old: NodeId,
        /// The learner.
        new: NodeId,
    },
    /// Change the name or the addresses of a member.
    Update {
        /// The member.
        node: NodeId,
        /// The new name and addresses.
        member: Member,
    },
    /// Finish a change of voters that was interrupted.
    Finish,
}

/// Names the fields of [`Member`] in errors.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberField {
    /// [`Member::name`].
    #[display("name")]
    Name,
    /// [`Member::peer_address`].
    #[display("peer address")]
    PeerAddress,
    /// [`Member::service_address`].
    #[display("service address")]
    ServiceAddress,
}

/// Why a membership change or leadership transfer failed. Part of the peer protocol: add variants only at the end.
///
/// Every error except [`MembershipError::Unknown`] means that this call changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MembershipError {
    /// No leader with a quorum accepted the call before its deadline.
    #[error("no leader with a quorum accepted the call before its deadline; nothing was changed")]
    NoLeader,
    /// The change may have been made, or may still be made later.
    #[error(
        "the outcome is unknown: the change may have been made, or may yet be; read the membership, \
         and retry the call if it is not as wanted"
    )]
    Unknown,
    /// Another membership change or leadership transfer is in progress.
    #[error("another membership change is in progress; retry when it has finished")]
    InProgress,
    /// An earlier leader began a change of voters that is unfinished.
    #[error(
        "a change of voters was interrupted: until it is finished, every decision needs a majority of \
         both the old and the new voters; finish it first"
    )]
    Interrupted,
    /// The membership is not the one that the caller expected.
    #[error("the membership has changed: it is now at version {actual}, not {expected}")]
    Changed {
        /// The version that the caller expected.
        expected: MembershipVersion,
        /// The current version.
        actual: MembershipVersion,
    },
    /// No member has this id.
    #[error("there is no member {node}")]
    UnknownMember {
        /// The id in the call.
        node: NodeId,
    },
    /// The call needs a voter, and this member is a learner.
    #[error("{node} is a learner and has no vote")]
    NotAVoter {
        /// The learner.
        node: NodeId,
    },
    /// The call needs a learner, and this member is a voter.
    #[error("{node} is already a voter; remove the other member instead of replacing it")]
    NotALearner {
        /// The voter.
        node: NodeId,
    },
    /// The member lags behind the leader.
    #[error(
        "{node} has not caught up: it lags by {} entries, at most {limit} are allowed; wait until it \
         has",
        .lag_entries.map_or_else(|| "an unknown number of".to_owned(), |lag| lag.to_string())
    )]
    Lagging {
        /// The member that has not caught up.
        node: NodeId,
        /// How many entries of the leader's log the member has not confirmed. `None` if it has not answered yet.
        lag_entries: Option<u64>,
        /// How many entries it may lack.
        limit: u64,
    },
    /// The leader has not heard from the member recently, or the member is [unhealthy](crate::Sickness).
    #[error(
        "the leader has no recent response from {node}, or it does not store and apply new entries; check \
         that it runs and can be reached, and its disk"
    )]
    Silent {
        /// The member.
        node: NodeId,
    },
    /// The group would have no voter.
    #[error("cannot remove {node}, the last voter")]
    LastVoter {
        /// The voter.
        node: NodeId,
    },
    /// Too few of the voters after the change are alive to form a majority.
    #[error(
        "of the {voters} voters after this change only {live} are alive and store new entries, and \
         {needed} are needed: the cluster would lose its quorum; bring voters back, or replace dead \
         ones first"
    )]
    QuorumLost {
        /// Voters after the change.
        voters: usize,
        /// Voters that answer the leader and are [healthy](crate::Sickness), the leader included.
        live: usize,
        /// The majority.
        needed: usize,
    },
    /// Another member has this name or address.
    #[error(
        "the {field} {value} belongs to member {node} already. If that member is permanently lost and \
         this node takes its place, remove that member first, or let this node join under another \
         {field} and replace that member by it"
    )]
    Duplicate {
        /// What two members would have in common.
        field: MemberField,
        /// The name or address that is taken.
        value: String,
        /// The member that has it.
        node: NodeId,
    },
    /// A name or an address is invalid.
    #[error("the {field} cannot be used: {why}")]
    Invalid {
        /// Which of them is invalid.
        field: MemberField,
        /// What is wrong.
        why: String,
    },
    /// The leader cannot reach the node at its new address.
    #[error(
        "the leader does not reach {node} at {address}: {why}; check the advertised peer address"
    )]
    Unreachable {
        /// The node that was to be added or moved.
        node: NodeId,
        /// The peer address that the leader has dialled.
        address: String,
        /// Why the connection has failed.
        why: String,
    },
    /// No other voter can become the leader.
    #[error("no other voter is alive and caught up, so leadership was not transferred")]
    NoSuccessor,
    /// openraft rejected the change.
    #[error("raft rejected the change: {0}")]
    Raft(String),
    /// A member, or a node that wants to become one, has not confirmed that it understands a
    /// [version](crate::StateMachine::version_of) of commands.
    #[error(
        "commands of version {needed} are needed, and {node} {}",
        version_answer(*understood)
    )]
    OldBuild {
        /// The node that runs an older build, or does not answer.
        node: NodeId,
        /// The version that it must understand.
        needed: u32,
        /// The node's version. `None` if it has not answered.
        understood: Option<u32>,
    },
    /// The members have different states, so the version of commands has not risen. A member whose state is not that of a
    /// majority stops.
    #[error(
        "the members' states differ, so the upgrade is not finished: go back to the old build, or correct the new one"
    )]
    StatesDiffer,
    /// A member's state could not be compared, so the version of commands has not risen.
    #[error(
        "{node} has not hashed its state in time, so the upgrade is not finished; check that it has caught up, and try again"
    )]
    NotCompared {
        /// The member.
        node: NodeId,
    },
}

/// A request about the membership. Its encoding is part of the peer protocol: add variants only at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MembershipRequest {
    Change {
        change: MembershipChange,
        /// The version that the caller's decision is based on.
        expected: Option<MembershipVersion>,
    },
    /// Transfer leadership to `to`, or to the voter with the longest log if `to` is `None`.
    TransferLeadership { to: Option<NodeId> },
    /// Return the newest membership that this node knows to be committed.
    Committed,
    /// Raise the cluster's version of commands.
    RaiseCommandVersion { version: u32 },
}

/// A [`MembershipRequest`] for another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    pub what: MembershipRequest,
    /// How long the caller waits.
    pub limit_ms: u64,
    /// Whether a node that is not the leader forwards the request. It is forwarded once at most.
    pub may_forward: bool,
}

/// The response to a [`MembershipRequest`]. Part of the peer protocol: add variants only at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MembershipReply {
    Membership(Membership),
    /// The current leader.
    Leader(NodeId),
    Refused(MembershipError),
}

impl MembershipReply {
    /// Returns the membership in this reply, or the error.
    pub fn membership(self) -> Result<Membership, MembershipError> {
        match self {
            Self::Membership(membership) => Ok(membership),
            Self::Refused(error) => Err(error),
            Self::Leader(_) => Err(MembershipError::Raft("unexpected reply type".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_version_parses_its_own_text() {
        let version = MembershipVersion { term: 3, index: 12 };
        assert_eq!(version.to_string().parse(), Ok(version));
        assert!(version < MembershipVersion { term: 4, index: 1 });
        for text in ["", "3", "3-", "-3", "a-b", "3-12-1"] {
            assert!(text.parse::<MembershipVersion>().is_err(), "{text}");
        }
    }
}
