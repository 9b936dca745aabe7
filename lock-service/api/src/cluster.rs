//! The responses that describe the cluster, its members and the answering node.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay, skip_serializing_none};
use utoipa::ToSchema;

use crate::text::open_enum;
use crate::{ClusterId, Position, Verdict};

/// The id of a node: 48 random bits, chosen when its data directory is created. In JSON, the id is 12 lower-case
/// hexadecimal digits.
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

/// The version of a membership: the term and index of its log entry. In JSON, it is the text `term-index`.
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
    /// The role that a member reports for itself.
    pub enum MemberRole {
        /// Replicates the log.
        Leader = "leader",
        /// Follows the leader and votes.
        Follower = "follower",
        /// Requests votes in an election.
        Candidate = "candidate",
        /// Follows the leader without a vote.
        Learner = "learner",
        /// Is stopping, possibly after a failure.
        Stopped = "stopped",
    }
}

open_enum! {
    /// Why a reachable member is unhealthy.
    pub enum MemberSickness {
        /// A disk write is stalled.
        DiskHangs = "disk_hangs",
        /// Its network link passes small packets and drops large ones.
        DropsLargePackets = "drops_large_packets",
        /// It is the leader and reaches a quorum, but commits nothing.
        CommitsNothing = "commits_nothing",
        /// It has not stored the newest entries. It may still be catching up.
        Behind = "behind",
        /// It does not apply committed entries.
        Stuck = "stuck",
        /// Its data directory was deleted or replaced while it runs.
        DataLost = "data_lost",
        /// It has crashed several times, most recently within the last minute.
        KeepsCrashing = "keeps_crashing",
        /// Clients reject its HTTPS certificate.
        CertificateInvalid = "certificate_invalid",
        /// Never sent: a finding with the topic `files` reports a member that could not restart.
        CannotRestart = "cannot_restart",
    }
}

/// The leader, as the responding node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaderView {
    /// The leader's id.
    pub node_id: NodeId,
    /// The leader's name.
    pub name: String,
}

/// A member of the cluster. Several times a second, each member reports its role, term and indexes to all other
/// members. These fields are `null` if the member is not reachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The member's id.
    pub node_id: NodeId,
    /// The member's name.
    pub name: String,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Address of the member's HTTP API, as `host:port`.
    pub http_address: String,
    /// Address at which the other nodes reach the member, as `host:port`.
    pub peer_address: String,
    /// Whether the member responded to the last poll by the node that computed the health status.
    pub reachable: bool,
    /// Age of the member's report, in milliseconds; `null` if the member is not reachable.
    pub reported_ms_ago: Option<u64>,
    /// Whether the member has responded to the leader within the last second; `null` if the responding node is not the
    /// leader.
    pub heard_by_leader: Option<bool>,
    /// How many entries of the leader's log the member does not have yet; `null` if the responding node is not the
    /// leader. Prefer `last_log_index`.
    #[serde(default)]
    pub lag_entries: Option<u64>,
    /// As the member itself reports it. Absent if it has not responded.
    pub role: Option<MemberRole>,
    /// The member's term.
    pub term: Option<u64>,
    /// Index of the last entry in the member's log.
    pub last_log_index: Option<u64>,
    /// Index of the last entry that the member knows to be committed.
    pub committed_index: Option<u64>,
    /// Index of the last entry that the member has applied.
    pub applied_index: Option<u64>,
    /// Index of the last entry in the member's newest snapshot.
    pub snapshot_index: Option<u64>,
    /// Index of the last entry purged from the member's log.
    pub purged_index: Option<u64>,
    /// Whether the member's disk is nearly full. Such a leader transfers its leadership, or rejects new locks.
    #[serde(default)]
    pub low_on_space: bool,
    /// The nodes to which this member cannot open connections, for example because of a firewall. The member still
    /// reaches such a node if the node can open a connection in the other direction.
    #[serde(default)]
    pub cannot_connect_to: Vec<NodeId>,
    /// Why the member is unhealthy although it is reachable. Absent if no problem is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sickness: Option<MemberSickness>,
    /// Present if this member and a majority of the voters are too slow for the election timeout: a sufficient value
    /// for `election_timeout_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_election_timeout_ms: Option<u64>,
    /// Whether the member has told the responding node that it stops, because its data has diverged from the cluster's.
    #[serde(default)]
    pub diverged: bool,
}

impl MemberView {
    /// Whether the member answers and has no sickness.
    #[doc(hidden)]
    pub fn is_working(&self) -> bool {
        self.reachable && self.sickness.is_none()
    }
}

/// The size of the smallest majority of so many voters, for what the service reports. `raft-core` has its own, because
/// neither crate may use the other.
#[doc(hidden)]
pub const fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}

/// 200 response of `GET /v1/cluster` and `GET /v1/cluster/health`. Every node responds, even without a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterResponse {
    /// Generated when the cluster is bootstrapped. A cluster that is restored from a backup has a new id.
    pub cluster_id: ClusterId,
    /// The responding node.
    pub answered_by: NodeId,
    /// The responding node's version of `palisaded`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The leader; `null` if the responding node knows none.
    pub leader: Option<LeaderView>,
    /// The responding node's term.
    pub term: u64,
    /// Version of the membership, for `if_membership`.
    pub membership_version: Option<MembershipVersion>,
    /// Whether a change of voters is in progress. Until it is finished, every commit needs a majority of both
    /// the old and the new voters.
    #[serde(default)]
    pub joint: bool,
    /// After a restore from a backup, the cluster grants no lock for this many more milliseconds. Absent at all other
    /// times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back_ms: Option<u64>,
    /// Whether the cluster has committed an entry that was proposed for this request. Only `GET /v1/cluster/health`
    /// tests this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits: Option<bool>,
    /// How many more voters can fail without loss of quorum. A voter counts if it is reachable, has no `sickness`, and
    /// can talk to the others. Absent if there is no leader, if the healthy voters are not a quorum, or if `commits` is
    /// `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_fail: Option<u32>,
    /// Health status: whether the cluster grants locks, and what is wrong with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// Voters and learners, including unreachable ones.
    pub members: Vec<MemberView>,
}

/// 200 response of `GET /v1/cluster/node`: the version, certificates and settings of the responding node. If these
/// differ between members, the cause may be a mistake in the configuration.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeResponse {
    /// Stored in the data directory. A node that has lost its data gets a new id.
    pub node_id: NodeId,
    /// The version of `palisaded`.
    pub version: String,
    /// The Git commit that this release was built from; absent if the build is not a release.
    pub commit: Option<String>,
    /// When the node's HTTPS certificate expires, in Unix time; absent if it has no such certificate.
    pub http_certificate_expires: Option<u64>,
    /// When the node's peer certificate expires, in Unix time; absent if it has no such certificate.
    pub peer_certificate_expires: Option<u64>,
    /// A hash of the access tokens in the node's own file. Nodes with the same access tokens have the same hash. Absent
    /// if the node has no such file.
    pub auth_file_hash: Option<String>,
    /// The slowest of the node's last three syncs, in milliseconds.
    pub sync_ms: Option<u64>,
    /// The memory that the node's lock table uses.
    pub memory_bytes: Option<u64>,
    /// The memory that its lock table may use; absent if there is no limit.
    pub memory_limit_bytes: Option<u64>,
    /// Settings that are usually the same on all nodes.
    pub settings: BTreeMap<String, String>,
}

/// 200 response of `GET /v1/cluster/clock`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClockResponse {
    /// The responding node's wall-clock time, in Unix time. The node checks certificates with it.
    pub date: u64,
}

/// 200 response of `GET /version`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionResponse {
    /// Always `palisaded`.
    pub program: String,
    /// The version of the binary.
    pub version: String,
    /// The Git commit that this release was built from; absent if the build is not a release.
    pub commit: Option<String>,
    /// Version of the HTTP API.
    pub api_version: u32,
    /// The newest model version (the version of the replicated state machine) that this node supports. The cluster can
    /// use a version that all members support.
    #[serde(default)]
    pub model_version_max: u32,
}

/// 200 response of `GET /readyz`. If the node is not ready, the response is 503.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReadyResponse {
    /// Always `true`.
    pub ready: bool,
    /// After a restore from a backup, the cluster grants no lock for this many more milliseconds. Absent at all other
    /// times.
    pub held_back_ms: Option<u64>,
    /// With `held_back_ms`: why no lock is granted, and how to end this wait early.
    pub detail: Option<String>,
    /// Position of this response.
    pub position: Position,
}
