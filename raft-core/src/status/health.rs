//! The health reports of nodes, and the rules that find an unhealthy member in them.
//!
//! A node can be reachable and still make no progress. It detects some causes itself, such as a stalled disk. Only the
//! leader detects others, such as entries that never arrive. [`NodeProgress::sickness`] combines both views.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::NodeProgress;
use crate::types::NodeId;

/// What a node knows about its own health. Its encoding is part of the peer protocol, and must not change.
///
/// An operation has *stalled* after 3 s without progress, or after twice the longest election timeout if that is more.
/// For replication, this timeout grows while syncs or round trips are slow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether a write or sync of the log has stalled.
    pub log_hangs: bool,
    /// Whether a write or sync of a snapshot has stalled, or a machine on disk has failed to copy its state.
    pub snapshot_hangs: bool,
    /// Whether the node knows of committed entries, and has stalled in receiving or applying them. Also set while it applies
    /// them more than a second later than another member.
    pub is_stuck: bool,
    /// Whether the node is the leader and a quorum responds to it, but its commits have stalled.
    pub commits_nothing: bool,
    /// The duration of the slowest recent log sync, in milliseconds. Counts the last three, and a write in progress.
    pub sync_ms: u64,
    /// The election timeout that this node needs, in milliseconds, or `None` if the configured one is long enough.
    ///
    /// Timeouts adapt to slow syncs and round trips, but only up to a cap. This field is set if the node's syncs, or its
    /// round trips to the nearest majority, exceed that cap. One slow node is no reason to change the setting: use
    /// [`ClusterView::needed_election_timeout_ms`](crate::ClusterView::needed_election_timeout_ms) to decide that.
    pub needed_election_timeout_ms: Option<u64>,
    /// What the leader sees of each member, itself included. Empty on other nodes.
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

/// Why a member is unhealthy: it is reachable, but not reliable. Display it after the member's name, to form a sentence.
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

    /// Why the node is unhealthy, as far as it can detect that itself.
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
    /// Why `node`, which has reported this progress, is unhealthy. `leader` is the health that the leader has reported.
    /// If there are several reasons, returns the one that causes the others.
    pub fn sickness(&self, node: NodeId, leader: &Health) -> Option<Sickness> {
        match (self.health.sickness(), leader.member(node)) {
            (Some(Sickness::DiskHangs), _) => Some(Sickness::DiskHangs),
            (_, Some(seen)) if seen.drops_large_packets => Some(Sickness::DropsLargePackets),
            (_, Some(seen)) if seen.is_behind => Some(Sickness::Behind),
            (own, _) => own,
        }
    }
}
