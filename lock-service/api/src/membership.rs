//! Bodies of the routes that change the membership or the leader.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::{LeaderView, MembershipVersion, NodeId};

/// Body of `POST /v1/cluster/promote` and `POST /v1/cluster/remove`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberRequest {
    /// Id of the member.
    pub node_id: NodeId,
    /// If present, the request fails unless the membership has this version.
    pub if_membership: Option<MembershipVersion>,
}

/// Body of `POST /v1/cluster/replace`: removes a voter and promotes a learner in one change.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceRequest {
    /// Id of the voter to remove. Usually this is a node that has failed.
    pub old_node_id: NodeId,
    /// Id of the learner to promote.
    pub new_node_id: NodeId,
    /// If present, the request fails unless the membership has this version.
    pub if_membership: Option<MembershipVersion>,
}

/// Body of `POST /v1/cluster/address`. Omitted fields do not change.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddressRequest {
    /// Id of the member.
    pub node_id: NodeId,
    /// The member's new name.
    pub name: Option<String>,
    /// The member's new peer address, as `host:port`. The member must be reachable there.
    pub peer_address: Option<String>,
    /// The member's new client address, as `host:port`.
    pub http_address: Option<String>,
    /// If present, the request fails unless the membership has this version.
    pub if_membership: Option<MembershipVersion>,
}

/// Body of `POST /v1/cluster/finish-change`: finishes an interrupted change of voters.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishChangeRequest {
    /// If present, the request fails unless the membership has this version.
    pub if_membership: Option<MembershipVersion>,
}

/// Body of `POST /v1/cluster/transfer`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// Id of the new leader. If this field is absent, the voter with the longest log becomes the leader.
    pub to_node_id: Option<NodeId>,
}

/// Body of `POST /v1/cluster/snapshot`: an empty object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotRequest {}

/// 200 response of `POST /v1/cluster/snapshot`. The snapshot is taken in the background.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotResponse {
    /// Id of the node that received the request. This node takes the snapshot.
    pub node_id: NodeId,
    /// Index of the last entry in the node's previous snapshot.
    pub snapshot_index: Option<u64>,
}

/// A node as the membership lists it, whether it runs or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberEntry {
    /// The member's id.
    pub node_id: NodeId,
    /// The member's name.
    pub name: String,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The member's peer address.
    pub peer_address: String,
    /// The member's client address.
    pub http_address: String,
}

/// 200 response of every change of the membership: the new membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MembershipResponse {
    /// Version of the new membership. A later request can send it as `if_membership`.
    pub membership_version: Option<MembershipVersion>,
    /// Whether a change of voters is in progress.
    pub joint: bool,
    /// Voters and learners.
    pub members: Vec<MemberEntry>,
}

/// 200 response of `POST /v1/cluster/transfer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferResponse {
    /// The new leader.
    pub leader: LeaderView,
}

/// Body of `POST /v1/cluster/compare`: an empty object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CompareRequest {}

/// 200 response of `POST /v1/cluster/compare`. In a healthy cluster, all members have the same hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CompareResponse {
    /// The log index at which the members have hashed their lock tables.
    pub index: u64,
    /// The hash of each member, or why it has none.
    pub members: Vec<MemberHash>,
}

/// A member, and the hash of its lock table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberHash {
    /// The member's id.
    pub node_id: NodeId,
    /// The member's name.
    pub name: String,
    /// 32 hexadecimal digits; `null` if the member has not responded in time.
    pub hash: Option<String>,
    /// Whether the member has stopped, because its data has diverged from the cluster's.
    pub diverged: bool,
}
