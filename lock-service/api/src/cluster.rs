//! The cluster and its members.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay, skip_serializing_none};
use utoipa::ToSchema;

use crate::text::open_enum;
use crate::{ClusterId, Position};

/// The id of a node: 48 random bits, created with its data directory. On the wire 12 lower-case hexadecimal
/// digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, SerializeDisplay)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}

impl FromStr for NodeId {
    type Err = std::num::ParseIntError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse()
            .map_err(|_| serde::de::Error::custom("expected a node id of hexadecimal digits"))
    }
}

/// The version of a membership: term and index of its log entry. On the wire `term-index`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, SerializeDisplay, DeserializeFromStr,
)]
pub struct MembershipVersion {
    /// The entry's term.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
}

impl fmt::Display for MembershipVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.index)
    }
}

/// The text is not a membership version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a membership version as `GET /v1/cluster` shows it, TERM-INDEX")]
pub struct InvalidMembershipVersion;

impl FromStr for MembershipVersion {
    type Err = InvalidMembershipVersion;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (term, index) = text.split_once('-').ok_or(InvalidMembershipVersion)?;
        let number = |text: &str| text.parse().map_err(|_| InvalidMembershipVersion);
        Ok(Self {
            term: number(term)?,
            index: number(index)?,
        })
    }
}

open_enum! {
    /// The role of a member, as it reports itself.
    pub enum MemberRole {
        /// Replicates the log.
        Leader = "leader",
        /// Follows the leader and votes.
        Follower = "follower",
        /// Requests votes.
        Candidate = "candidate",
        /// Follows the leader without a vote.
        Learner = "learner",
        /// Is stopping, possibly after a failure.
        Stopped = "stopped",
    }
}

/// The leader, as the answering node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaderView {
    /// Its id.
    pub node_id: NodeId,
    /// Its name.
    pub name: String,
}

/// A member. It reports its role, term and indexes itself, to every other member and several times a second. They
/// are `null` if it is not reachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// Its id.
    pub node_id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it has a vote.
    pub voter: bool,
    /// Address of its HTTP API, as `host:port`.
    pub http_address: String,
    /// Address for its peers, as `host:port`.
    pub peer_address: String,
    /// Whether it answered the last time that the answering node asked it.
    pub reachable: bool,
    /// How old its report is, in milliseconds; `null` if it is not reachable.
    pub reported_ms_ago: Option<u64>,
    /// Whether it has answered the leader within the last second; `null` if the answering node is not the
    /// leader.
    pub heard_by_leader: Option<bool>,
    /// How many entries of the leader's log it lacks; `null` if the answering node is not the leader. Prefer
    /// `last_log_index`.
    #[serde(default)]
    pub lag_entries: Option<u64>,
    /// Its role.
    pub role: Option<MemberRole>,
    /// Its term.
    pub term: Option<u64>,
    /// Index of the last entry in its log.
    pub last_log_index: Option<u64>,
    /// Index of the last committed entry that it knows.
    pub committed_index: Option<u64>,
    /// Index of the last entry that it has applied.
    pub applied_index: Option<u64>,
    /// Index of the last entry in its newest snapshot.
    pub snapshot_index: Option<u64>,
    /// Index of the last entry purged from its log.
    pub purged_index: Option<u64>,
    /// Whether its disk is nearly full. A leader then transfers its leadership, or refuses new
    /// locks.
    #[serde(default)]
    pub low_on_space: bool,
    /// The members to which it cannot open connections, for example because of a firewall. It still reaches those that
    /// can open connections to it.
    #[serde(default)]
    pub cannot_connect_to: Vec<NodeId>,
}

/// 200 response of `GET /v1/cluster`. Every node answers immediately with what it knows, also without a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterResponse {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// The node that answers.
    pub answered_by: NodeId,
    /// The leader; `null` if the answering node knows none.
    pub leader: Option<LeaderView>,
    /// The answering node's term.
    pub term: u64,
    /// Version of the membership, for `if_membership`.
    pub membership_version: Option<MembershipVersion>,
    /// Whether a change of voters is in progress. Until it is finished, every commit needs a majority of both
    /// the old and the new voters.
    #[serde(default)]
    pub joint: bool,
    /// For how long no lock is granted, in milliseconds, because the cluster was restored from a backup; absent
    /// otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back_ms: Option<u64>,
    /// The members.
    pub members: Vec<MemberView>,
}

/// 200 response of `GET /v1/cluster/node`: what the answering node runs with. Members that differ may have been
/// configured by mistake.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeResponse {
    /// Its id.
    pub node_id: NodeId,
    /// The version of `palisaded`.
    pub version: String,
    /// The commit that a release was built from; absent in other builds.
    pub commit: Option<String>,
    /// When its certificate for clients expires, in Unix time; absent without one.
    pub http_certificate_expires: Option<u64>,
    /// When its certificate for peers expires, in Unix time; absent without one.
    pub peer_certificate_expires: Option<u64>,
    /// A hash of the access tokens in its own file, the same for the same access tokens; absent
    /// without a file.
    pub auth_file_hash: Option<String>,
    /// Settings that are usually the same on all nodes.
    pub settings: BTreeMap<String, String>,
}

/// 200 response of `GET /version`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionResponse {
    /// Always `palisaded`.
    pub program: String,
    /// Its version.
    pub version: String,
    /// The commit that a release was built from; absent in other builds.
    pub commit: Option<String>,
    /// Version of the HTTP API.
    pub api_version: u32,
    /// The newest model version that this node supports. The cluster can use a version that all members
    /// support.
    #[serde(default)]
    pub model_version_max: u32,
}

/// 200 response of `GET /readyz`. If the node is not ready, the response is 503.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReadyResponse {
    /// Always `true`.
    pub ready: bool,
    /// For how long no lock is granted, in milliseconds, because the cluster was restored from a backup; absent
    /// otherwise.
    pub held_back_ms: Option<u64>,
    /// Why, and how to end it earlier.
    pub detail: Option<String>,
    /// Position of this response.
    pub position: Position,
}
