//! What a node reports about its health, and what follows from the reports.
//!
//! A node can answer and still be of no use. It knows some of the causes itself, such as a disk that hangs. Others are
//! seen only by the leader, such as entries that never arrive. [`NodeProgress::sickness`] joins both views.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::NodeProgress;
use crate::types::NodeId;

/// What a node knows about its own health. Its encoding is part of the peer protocol, and must not change.
///
/// A *stall* lasts for 3 s, or for twice the longest election timeout if that is more. While syncs or round trips
/// are slow, replication gets longer than that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether a write or sync of the log has stalled.
    pub log_hangs: bool,
    /// Whether a write or sync of a snapshot has stalled, or a machine on disk has failed to copy its state.
    pub snapshot_hangs: bool,
    /// Whether the node knows of committed entries, and has stalled in receiving or applying them.
    pub is_stuck: bool,
    /// Whether the node leads and a quorum answers it, but its commits have stalled.
    pub commits_nothing: bool,
    /// The slowest of the last three syncs of the log and of the one that runs, in milliseconds.
    pub sync_ms: u64,
    /// Set if this node's syncs, or its round trips to the nearest majority, are slower than the time limits follow: an
    /// election timeout that would do, in milliseconds. Raise the timeout only on the advice of
    /// [`ClusterView::needed_election_timeout_ms`](crate::ClusterView::needed_election_timeout_ms).
    pub needed_election_timeout_ms: Option<u64>,
    /// What the leader sees of each member, itself included. Empty on other nodes, and on leaders of older builds.
    pub members: Vec<MemberHealth>,
}

/// What the leader sees of a member. Its encoding is part of the peer protocol, and must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberHealth {
    /// The member.
    pub node: NodeId,
    /// The last index of the leader's log that the member has confirmed to be on its disk.
    pub stored_index: Option<u64>,
    /// Whether the member has stalled in storing the leader's entries, or has not caught up yet.
    pub is_behind: bool,
    /// Whether small messages reach the member, and large ones do not.
    pub drops_large_packets: bool,
}

/// Why a member is unhealthy: it answers, but is not reliable. The text continues the member's name.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sickness {
    /// See [`Health::log_hangs`] and [`Health::snapshot_hangs`].
    #[display("has a stalled disk")]
    DiskHangs,
    /// See [`MemberHealth::drops_large_packets`].
    #[display("has a network link that drops large packets")]
    DropsLargePackets,
    /// See [`Health::commits_nothing`].
    #[display("is the leader, but commits nothing")]
    CommitsNothing,
    /// See [`MemberHealth::is_behind`].
    #[display("lags behind the leader's log")]
    Behind,
    /// See [`Health::is_stuck`].
    #[display("does not apply committed entries")]
    Stuck,
}

impl Health {
    /// Whether the node can learn the outcome of proposals. If not, it rejects them, so that callers try another node.
    pub fn can_serve(&self) -> bool {
        !self.log_hangs && !self.is_stuck && !self.commits_nothing
    }

    /// The sickness that the node knows of itself.
    pub fn sickness(&self) -> Option<Sickness> {
        if self.log_hangs || self.snapshot_hangs {
            Some(Sickness::DiskHangs)
        } else if self.commits_nothing {
            Some(Sickness::CommitsNothing)
        } else {
            self.is_stuck.then_some(Sickness::Stuck)
        }
    }

    /// What this leader sees of `node`.
    pub fn member(&self, node: NodeId) -> Option<&MemberHealth> {
        self.members.iter().find(|member| member.node == node)
    }
}

impl NodeProgress {
    /// Why the cluster cannot rely on `node`, which has reported this progress. `leader` is the health that the leader
    /// has reported. Of several sicknesses, returns the one that causes the others.
    pub fn sickness(&self, node: NodeId, leader: &Health) -> Option<Sickness> {
        match (self.health.sickness(), leader.member(node)) {
            (Some(Sickness::DiskHangs), _) => Some(Sickness::DiskHangs),
            (_, Some(seen)) if seen.drops_large_packets => Some(Sickness::DropsLargePackets),
            (_, Some(seen)) if seen.is_behind => Some(Sickness::Behind),
            (own, _) => own,
        }
    }
}
