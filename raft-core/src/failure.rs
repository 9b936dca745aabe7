//! Why a node cannot start, or cannot go on. The messages name items of this crate. A program that has its own names
//! for the settings matches on the variants, and gives its own advice.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::error::DataFault;
use crate::machine::MachineFailure;
use crate::membership::{MembershipError, MembershipVersion};
use crate::simulated_host::spawn_blocking;
use crate::types::{ClusterId, Member, NodeId};

/// A node could not start.
///
/// The variants from [`EmptyDirectory`](Self::EmptyDirectory) on are situations in which somebody must act. They come
/// from [`Node::open`](crate::Node::open) and [`Config::check`](crate::Config::check).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings contradict each other or the data directory.
    #[error("{0}")]
    Configuration(String),
    /// Another process uses the data directory.
    #[error("the data directory {0} is in use by another process; stop that one first")]
    InUse(String),
    /// This node is no member: the cluster was bootstrapped without it, has rejected it, or has removed it.
    #[error("{0}")]
    NotAMember(String),
    /// This node was waiting to be added to a cluster, and its peers now have a new cluster, as after a restore. Start
    /// the node again: it then joins the new cluster.
    #[error("the peers have a new cluster; start this node again to join it")]
    ClusterReplaced,
    /// A file, the log or a snapshot cannot be used. [`data_fault`](Self::data_fault) says whether the data is to blame.
    #[error("{0}")]
    Storage(#[from] io::Error),
    /// openraft refused to start.
    #[error("raft cannot start: {0}")]
    Raft(String),
    /// The data directory is empty, and the settings say [`Start::Existing`](crate::Start::Existing).
    #[error(
        "the data directory is empty. If this node had data, mount its disk or restore a backup. For a new node, use \
         `Start::InitialPeers`, with the same list on every node, to bootstrap a cluster, or `Start::Join` to join a \
         running one"
    )]
    EmptyDirectory,
    /// The node would bootstrap a cluster alone, but it has [recorded](crate::Config::recorded_cluster) an earlier one.
    #[error(
        "the data directory is empty, but this node was a member of cluster {cluster}, and a new cluster would lose \
         everything that it has committed. If the disk is not mounted, mount it. If the data is lost, use `Start::Join` \
         while other members run, or restore a backup. To start again from nothing, delete the directory {}",
        record.display()
    )]
    #[non_exhaustive]
    DataMissing {
        /// The id of the earlier cluster, as text.
        cluster: String,
        /// The directory with the record, beside the data directory.
        record: PathBuf,
    },
    /// The peers have no TLS, and the listener is not on loopback.
    #[error(
        "this node listens for peers on {address} without TLS, so anyone who can reach it could read and change the \
         state. Set `Config::security` to mutual TLS, listen on loopback, or set `Config::allow_remote_plaintext` if \
         the network is trusted"
    )]
    #[non_exhaustive]
    ExposedPlaintext {
        /// The listener's address.
        address: SocketAddr,
    },
    /// [`Start::InitialPeers`](crate::Start::InitialPeers) lacks this node.
    #[error(
        "this node advertises the peer address {address}, which is not among the initial peers ({}); list it, or set \
         `Member::peer_address` to the listed address",
        peers.join(",")
    )]
    OwnAddressNotListed {
        /// The peer address in [`Config::member`](crate::Config::member).
        address: String,
        /// The initial peers.
        peers: Vec<String>,
    },
    /// [`Start::InitialPeers`](crate::Start::InitialPeers) has only this node.
    #[error(
        "a list of one initial peer would make a cluster of one; use `Start::Alone` or `bootstrap_alone` for that"
    )]
    OneInitialPeer,
    /// An initial peer answers at its listed address, but advertises another one.
    #[error(
        "the initial peers do not advertise the addresses they are listed under; give each its listed address as \
         `Member::peer_address`"
    )]
    PeerAddressDiffers,
    /// A process with the id of this node answers at another address.
    #[error(
        "node {node} already runs at {address}: this data directory is a copy of another node's, or that process was \
         not stopped. A node must not vote twice. Stop that process to move the node, and delete the file `cloned` \
         here if it exists; for another node, use an empty directory and `Start::Join`"
    )]
    DuplicateNode {
        /// The id of both.
        node: NodeId,
        /// The peer address of the other process.
        address: String,
    },
    /// A process with the id of this node answers at this node's own address, which belongs to another machine.
    #[error(
        "node {node} already runs at {address}, which is another machine: this machine is a copy of it, with its data \
         and settings. A node must not vote twice. To add this machine as a new node, move the data aside, and give it \
         settings and certificates of its own"
    )]
    DuplicateMachine {
        /// The id of both.
        node: NodeId,
        /// The peer address of both.
        address: String,
    },
    /// The data directory belongs to one member, and the name or the address in the settings to another.
    #[error(
        "this is the data directory of the member `{}` ({}), but these settings have the name or the address of the \
         member `{other}` ({}). A node must not vote twice, so a copy cannot replace another node. If the disks were \
         mixed up, give each node its own. If the machines have only exchanged their addresses, keep the data, and let \
         the nodes advertise host names. If this is a copy and `{other}` has lost its data, move the copy aside, remove \
         `{other}` from the cluster, and start it with an empty data directory",
        of_directory.name, of_directory.peer_address, of_settings.peer_address, other = of_settings.name
    )]
    DirectoryOfAnotherMember {
        /// The member whose data this is.
        of_directory: Box<Member>,
        /// The member whose name or address the settings have.
        of_settings: Box<Member>,
    },
    /// This node has begun a cluster alone, and one of its peers is in another.
    #[error("{0}")]
    SecondCluster(Box<SecondCluster>),
    /// This node was removed from its cluster.
    #[error("this node ({node}) was removed from its cluster. {HOW_TO_COME_BACK}")]
    Removed {
        /// The id in the data directory.
        node: NodeId,
    },
    /// The cluster does not add this node, for example because a member has its name.
    #[error("the cluster rejects this node: {0}")]
    Rejected(MembershipError),
    /// The node failed before it had finished starting. [`NodeFailure::Machine`] means that the code of the state
    /// machine must be corrected, and that the data is intact.
    #[error("raft cannot start: {0}")]
    Failed(NodeFailure),
}

impl StartError {
    /// What is wrong with the data, if this is a [`Storage`](Self::Storage) error that a second try cannot mend.
    pub fn data_fault(&self) -> Option<&DataFault> {
        match self {
            Self::Storage(error) => DataFault::of(error),
            _ => None,
        }
    }
}

/// Why a running node has stopped serving for good. See [`RaftNode::wait_for_failure`](crate::RaftNode::wait_for_failure).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeFailure {
    /// The node was removed from its cluster. It cannot start again with its data directory.
    #[error("it was removed from cluster {cluster} (membership {version}). {HOW_TO_COME_BACK}")]
    Removed {
        /// The cluster that it belonged to.
        cluster: ClusterId,
        /// A membership without this node.
        version: MembershipVersion,
    },
    /// The node has begun a cluster alone, and one of its peers is in another.
    #[error("{0}")]
    SecondCluster(Box<SecondCluster>),
    /// The node's data contradicts the cluster's. This build cannot start again with its data directory. The text says
    /// how the data differs, and whether a corrected build can.
    #[error("{}", divergence_message(.0))]
    Diverged(String),
    /// The node's data contradicts the leader's, and it is not known which is right. The node can start again. The text
    /// says how the data differs.
    #[error(
        "this node's data has diverged from the leader's: {0}. No majority has confirmed either. Start the members \
         that are down, and then this node: the one that is wrong then stops permanently"
    )]
    DiffersFromLeader(String),
    /// The state machine cannot continue, for example because `apply` has panicked.
    #[error("{0}")]
    Machine(MachineFailure),
    /// Another reason, such as a failed write to the disk, or a call of [`stop`](crate::RaftNode::stop).
    #[error("{0}")]
    Other(String),
}

/// Two clusters where there should be one. This happens if a backup is restored on every node, or while other nodes
/// still have the old data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "there are two clusters, which would contradict each other: {} ({}) is in cluster {peer_cluster}, and this node has \
     created cluster {own_cluster}, because a backup was restored here or the node was bootstrapped alone. To continue \
     with the data of this node, stop all nodes of the other cluster, move their data aside, and start this node and \
     then the others: they join it. Only if the other cluster has a majority and is the one that you want, move the \
     data of this node aside instead, and start it again",
    peer.name, peer.peer_address
)]
#[non_exhaustive]
pub struct SecondCluster {
    /// The cluster that this node has begun.
    pub own_cluster: ClusterId,
    /// A peer from [`Config::start`](crate::Config::start), or from the cluster before a restore.
    pub peer: Member,
    /// The cluster of that peer.
    pub peer_cluster: ClusterId,
}

/// What to do with a removed node.
const HOW_TO_COME_BACK: &str = "A removed node cannot return, and its data directory cannot be used again. To add this machine \
     to the cluster again, start it with `Start::Join` and an empty data directory";

/// Says what has happened to a node that has diverged for the reason `why`, and what to do.
pub(crate) fn divergence_message(why: &str) -> String {
    format!(
        "this node's data has diverged from the cluster's: {why}. This happens when disks of nodes are restored from \
         snapshots, or when hardware is faulty. Acknowledged changes may be lost. The node does not start again with \
         this data directory; keep the directory, because it may have the only copy of those changes. If a majority of \
         the voters still serves, replace this node with an empty one. Otherwise, make a new cluster from the data \
         directory that has the history that you want to keep"
    )
}

/// Runs blocking work during the start of a node.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    spawn_blocking(work)
        .await
        .map_err(|error| StartError::Raft(error.to_string()))?
}
