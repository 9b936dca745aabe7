//! A node's view of itself and its group.

mod health;
pub(crate) mod ranking;
pub(crate) mod view;

use std::collections::BTreeSet;

use openraft::{Instant as _, ServerState};
use serde::{Deserialize, Serialize};

pub use self::health::{Health, MemberHealth, Sickness};
pub use self::view::{ClusterView, Report};
use crate::membership::Membership;
use crate::timing::SharedTiming;
use crate::types::{Member, NodeId, TypeConfig};

pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type MetricsReceiver =
    openraft::type_config::alias::WatchReceiverOf<TypeConfig, Metrics>;

/// A node's role in the group. Its encoding is part of the peer protocol: add variants only at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The leader of its term.
    Leader,
    /// A voter that follows the leader.
    Follower,
    /// A voter that wants to become the leader.
    Candidate,
    /// Receives the log and does not vote.
    Learner,
    /// Stopping, or failed.
    Stopped,
}

impl Role {
    /// The role in lower case, for people.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
            Role::Stopped => "stopped",
        }
    }

    fn of(state: ServerState) -> Self {
        match state {
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        }
    }
}

/// The progress of one node, as the node itself reports it. Its encoding is part of the peer protocol, and must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProgress {
    /// What the node believes. A leader that is cut off may not know yet that it was replaced.
    pub role: Role,
    /// The newest term it knows.
    pub term: u64,
    /// The leader of that term, as far as the node knows. `None` on a leader that no quorum has answered for a second,
    /// or for longer on slow machines.
    pub leader: Option<NodeId>,
    /// The last index in its log; `None` while the log is empty.
    pub last_log_index: Option<u64>,
    /// The last index it knows to be committed.
    pub committed_index: Option<u64>,
    /// The last index it has applied.
    pub applied_index: Option<u64>,
    /// The last index that its newest snapshot covers.
    pub snapshot_index: Option<u64>,
    /// The last index purged from its log.
    pub purged_index: Option<u64>,
    /// Whether its next snapshot would leave less than
    /// [`Config::free_space_floor_bytes`](crate::Config::free_space_floor_bytes) free on its disk.
    pub low_on_space: bool,
    /// The members to which the node cannot open connections. The node may still reach such a member through a
    /// connection that the member has opened.
    pub cannot_connect_to: Vec<NodeId>,
    /// Whether the node's disk and replication make progress.
    pub health: Health,
}

/// A member, according to the membership in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its key in [`Membership::members`](crate::Membership::members).
    pub node: NodeId,
    /// Name and addresses.
    pub member: Member,
    /// `true` for a voter, `false` for a learner.
    pub voter: bool,
    /// By how many entries the member lags behind the leader. Known only on the leader, after the member has answered.
    pub lag_entries: Option<u64>,
    /// Whether the leader has heard from the member within the last second, or longer on slow machines. Known only on
    /// the leader.
    pub heard: Option<bool>,
}

/// A node's view of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The node that has this view.
    pub node: NodeId,
    /// How far this node has stored, committed and applied the log.
    pub progress: NodeProgress,
    /// Every member, by node id.
    pub members: Vec<MemberStatus>,
    /// The newest membership that this node knows.
    pub membership: Membership,
    /// Why the node failed, if it did.
    pub failure: Option<String>,
}

/// On the leader: the last index that `node` has confirmed to be on its disk.
pub(crate) fn stored_index(metrics: &Metrics, node: NodeId) -> Option<u64> {
    Some((*metrics.replication.as_ref()?.get(&node)?)?.index)
}

impl Status {
    /// Whether this node leads, and a majority of the voters responds to it without `absent`.
    pub(crate) fn leads_without(&self, absent: NodeId) -> bool {
        let heard = self.members.iter().filter(|it| it.heard == Some(true));
        let others = heard.map(|it| it.node).filter(|node| *node != absent);
        self.membership.spare_voters(&others.collect()).is_some()
    }

    pub(crate) fn new(metrics: &Metrics, leader: Option<NodeId>, timing: &SharedTiming) -> Self {
        let committed = metrics.membership_config == metrics.committed_membership_config;
        let membership = Membership::new(&metrics.membership_config, committed);
        let lag_entries = |node: &NodeId| {
            if *node == metrics.id && metrics.state.is_leader() {
                return Some(0);
            }
            let matched = (*metrics.replication.as_ref()?.get(node)?)?;
            Some(metrics.last_log_index?.saturating_sub(matched.index))
        };
        let heard = |node: &NodeId| {
            let heartbeats = metrics.heartbeat.as_ref()?;
            let acked = heartbeats.get(node).copied().flatten();
            let limit = timing.for_member(*node).contact_timeout;
            Some(*node == metrics.id || acked.is_some_and(|at| at.elapsed() < limit))
        };
        Self {
            node: metrics.id,
            progress: NodeProgress {
                role: Role::of(metrics.state),
                term: metrics.current_term,
                leader,
                last_log_index: metrics.last_log_index,
                committed_index: metrics.local_committed.map(|log_id| log_id.index),
                applied_index: metrics.last_applied.map(|log_id| log_id.index),
                snapshot_index: metrics.snapshot.map(|log_id| log_id.index),
                purged_index: metrics.purged.map(|log_id| log_id.index),
                low_on_space: false,
                cannot_connect_to: Vec::new(),
                health: Health::default(),
            },
            members: membership
                .members
                .iter()
                .map(|(node, member)| MemberStatus {
                    node: *node,
                    member: member.clone(),
                    voter: membership.is_voter(*node),
                    lag_entries: lag_entries(node),
                    heard: heard(node),
                })
                .collect(),
            membership,
            failure: metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string),
        }
    }

    /// The leader, if this node knows one.
    pub fn leader(&self) -> Option<&MemberStatus> {
        self.progress.leader.and_then(|leader| self.member(leader))
    }

    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// All members except this node.
pub(crate) fn other_members(metrics: &Metrics) -> BTreeSet<NodeId> {
    let members = metrics.membership_config.membership().nodes();
    let members = members.map(|(node, _)| *node);
    members.filter(|node| *node != metrics.id).collect()
}
