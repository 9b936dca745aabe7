//! The one verdict on a cluster: whether it grants locks, how many more nodes may fail, what is wrong, and which member
//! may stop. The leader makes it. `palisade status`, `palisade members may-stop`, the console and the metrics show it.

mod facts;
mod judge;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[doc(hidden)]
pub use self::facts::{MemberFacts, NodeFacts};
use crate::NodeId;

/// How the cluster is, as the leader sees it. If no leader answers, the asked node judges by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Verdict {
    /// The node that has judged. Absent before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made_by: Option<NodeId>,
    /// Whether a new lock can be granted. The wait after a restore does not count.
    pub can_grant: bool,
    /// How many more voters may fail, whichever they are, so that the others still elect a leader and commit.
    pub may_fail: u32,
    /// The number of voters.
    pub voters: u32,
    /// The number of voters that answer and have no sickness.
    pub working_voters: u32,
    /// What is wrong, and what to do. Those that stop grants come first.
    pub findings: Vec<Finding>,
    /// For each member, whether it may be stopped now.
    pub stops: Vec<StopVerdict>,
}

/// Something that is wrong with the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Finding {
    /// One word, such as `quorum`, `sick` or `disk`. More may be added.
    pub topic: String,
    /// For people. It continues `topic`.
    pub text: String,
    /// Whether no new lock is granted because of it.
    pub stops_grants: bool,
    /// The members that it is about. Empty if it is about the whole cluster.
    pub members: Vec<NodeId>,
}

/// Whether the cluster would go on without a member, and leases with the default TTL would survive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StopVerdict {
    /// The member.
    pub node_id: NodeId,
    /// The answer. Nothing is reserved, so ask again before the next member stops.
    pub may_stop: bool,
    /// For people.
    pub reason: String,
    /// Whether the answer is yes, or waiting cannot change it.
    pub is_final: bool,
}
