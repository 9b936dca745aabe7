//! The one verdict on a cluster: whether it grants locks, how many more nodes may fail, what is wrong, and which member
//! may stop. The leader makes it. `palisade status`, `palisade members may-stop`, the console and the metrics show it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeId;

/// The cluster's health status, as the leader sees it. If no leader is reachable, the responding node computes it
/// itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Verdict {
    /// The node that computed the health status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made_by: Option<NodeId>,
    /// Whether a new lock can be granted. The wait after a restore is ignored.
    pub can_grant: bool,
    /// Failure tolerance: how many more voters can fail, whichever they are, while the others still elect a leader and
    /// commit.
    pub may_fail: u32,
    /// The number of voters.
    pub voters: u32,
    /// The number of reachable, healthy voters.
    pub working_voters: u32,
    /// What is wrong, and what to do. Those that stop grants come first.
    pub findings: Vec<Finding>,
    /// For each member, whether it may be stopped now.
    pub stops: Vec<StopVerdict>,
}

/// Something that is wrong with the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Finding {
    /// One word, such as `quorum`, `sick` or `disk`. More may be added.
    pub topic: String,
    /// A human-readable description, to be shown after `topic`.
    pub text: String,
    /// Whether no new lock is granted because of it.
    pub stops_grants: bool,
    /// The members that it is about. Empty if it is about the whole cluster.
    pub members: Vec<NodeId>,
}

/// Whether the cluster would stay available without a member, and leases with the default TTL would survive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StopVerdict {
    /// The member.
    pub node_id: NodeId,
    /// Whether it is safe to stop the member. Nothing is reserved, so check again before the next member stops.
    pub may_stop: bool,
    /// A human-readable explanation.
    pub reason: String,
    /// Whether the result is final: the member may stop, or waiting cannot change the result.
    pub is_final: bool,
}

impl StopVerdict {
    /// For the server, which cannot write a literal of this type.
    #[doc(hidden)]
    pub fn new(node_id: NodeId, may_stop: bool, reason: String, is_final: bool) -> Self {
        Self {
            node_id,
            may_stop,
            reason,
            is_final,
        }
    }
}
