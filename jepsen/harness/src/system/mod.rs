//! Starts the nodes of the system under test, and sends requests to them. This module reports the answers and never
//! checks them. Each call makes one attempt, without retries.
//!
//! [`palisade`] has all code that is specific to Palisade. Every other system needs an [`adapter`].

pub(crate) mod adapter;
pub(crate) mod client_process;
pub(crate) mod palisade;
mod protocol;
pub(crate) mod remote;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use faults::NodeAddresses;
use jepsen_checker::transactions::Isolation;
use serde::{Deserialize, Serialize};
use serde_json::json;

use adapter::Adapter;
use palisade::Palisade;
pub(crate) use protocol::{
    HeldLock, Lease, LockEvent, LockRequest, NOT_SERVED, RENEW_HAS_NO_KEY, WatchEnd, Watched,
    held_locks, may_wait, read_answer, read_count, request_line,
};

macro_rules! features {
    ($($(#[$attribute:meta])* $name:ident $description:literal;)*) => {
        /// A capability of a system. Each workload and each fault lists the features that it needs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub(crate) enum Feature {
            $($(#[$attribute])* $name,)*
        }

        impl Feature {
            pub(crate) const ALL: &'static [Feature] = &[$(Feature::$name),*];

            /// Completes the sentence "the system has no …".
            pub(crate) fn description(self) -> &'static str {
                match self { $(Feature::$name => $description,)* }
            }
        }
    };
}

// The order matters. Palisade has all features from `Lock` on, except `Setup`.
features! {
    Register "registers";
    CasRegister "registers with compare-and-set";
    Set "sets";
    List "lists";
    Counter "counters";
    Queue "queues";
    Bank "accounts";
    Transactions "transactions";
    /// A lock lasts until it is released or its holder's process dies, without `renew` requests.
    AutoRenew "automatic renewal";
    /// A client reports whether it believes that it still holds a lock.
    Check "holders that notice a lost lock";
    Lock "locks";
    Tokens "fencing tokens";
    Renew "lease renewal";
    Wait "acquire that waits";
    #[serde(rename = "holders")]
    Read "linearizable reads of holders";
    /// The system needs one `setup` request before clients can begin, for example to create tables.
    Setup "set-up";
    /// One node is the leader, and says so when it is asked.
    Leader "leader";
    /// Requests have ids, with which a client can repeat or cancel them.
    RequestIds "request ids";
    Shared "shared locks";
    Permits "permits";
    SeveralLocks "requests for several locks";
    /// A lock can stay taken for a minimum time after a grant.
    MinimumHold "minimum holds";
    /// A lock can show a value, which its holder can change.
    Update "values that can be changed";
    Events "event streams";
    Fence "checks of fencing tokens";
    OneOf "requests for one of several locks";
    Once "runs that succeed once";
    AccessTokens "access tokens";
    Backups "backups";
    Transfer "leadership transfer";
    Membership "membership changes";
    Snapshots "snapshots on request";
    Peers "connections between nodes";
    LibcClocks "clocks that libfaketime can change";
    /// The nodes survive power cuts, stop when a sync fails, and reject damaged data.
    Durable "guarantee to survive power cuts and failing disks";
}

impl Feature {
    pub(crate) fn is_open_to_adapters(self) -> bool {
        use Feature::{Leader, Membership, Permits, Shared, Snapshots, Transfer};
        self <= Leader || matches!(self, Shared | Permits | Transfer | Membership | Snapshots)
    }

    /// The name in an adapter's `info`, in backticks.
    pub(crate) fn quoted(self) -> String {
        json!(self).to_string().replace('"', "`")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct NodeSpec {
    pub(crate) name: String,
    /// The addresses at which the node must listen. Its peers must dial the advertised address, which is a proxy.
    pub(crate) addresses: NodeAddresses,
    pub(crate) data: PathBuf,
    /// The file in which a Palisade node records the log entries that it applies.
    pub(crate) applied: PathBuf,
}

/// How a node becomes a member of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    /// The node is one of the first members. These are the peer addresses of all first members.
    Bootstrap(Vec<SocketAddr>),
    /// The node joins an existing cluster through these peer addresses.
    Join(Vec<SocketAddr>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) leads: bool,
    pub(crate) term: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AdminRequest {
    /// Transfer the leadership to the named node, or with `None` to any node.
    TransferLeadership(Option<String>),
    TakeSnapshot,
    /// The node with this name and peer address will join.
    AnnounceMember(String, SocketAddr),
    RemoveMember(String),
}

pub(crate) struct System {
    /// The name for `--system`.
    pub(crate) name: String,
    pub(crate) version: String,
    /// The program that nodes run, or the adapter.
    pub(crate) program: PathBuf,
    pub(crate) features: Vec<Feature>,
    /// The faults that may be injected, by name or by group. `None` allows every fault whose features the system has.
    pub(crate) faults: Option<Vec<String>>,
    /// The isolation under which clients run transactions, if it can be chosen.
    pub(crate) isolation: Option<Isolation>,
    /// The number of nodes, if the system has a fixed number.
    pub(crate) nodes: Option<usize>,
    /// How many consecutive ports a node has for its peers. With 0, peers use the same port as clients.
    pub(crate) peer_ports: u16,
    /// Whether healthy nodes may refuse all requests, as the followers of some systems do.
    pub(crate) some_nodes_refuse: bool,
    pub(crate) kind: Kind,
}

pub(crate) enum Kind {
    Palisade(Palisade),
    Adapter(Adapter),
}

impl System {
    /// Returns the path of the adapter, or `None` for Palisade.
    pub(crate) fn adapter(&self) -> Option<&Path> {
        match self.kind {
            Kind::Palisade(_) => None,
            Kind::Adapter(_) => Some(&self.program),
        }
    }

    /// `joins` lists the members to which an adapter's node was announced. It is empty for the first members.
    pub(crate) fn start_command(
        &self,
        node: &NodeSpec,
        membership: &Membership,
        joins: &[NodeSpec],
    ) -> Command {
        let mut command = Command::new(&self.program);
        match &self.kind {
            Kind::Palisade(palisade) => palisade.add_args(&mut command, node, membership),
            Kind::Adapter(_) => adapter::add_args(&mut command, node, membership, joins),
        }
        command
    }

    pub(crate) async fn is_ready(&self, node: &NodeSpec) -> bool {
        match &self.kind {
            Kind::Palisade(palisade) => palisade.is_ready(node).await,
            Kind::Adapter(_) => adapter::is_ready(node).await,
        }
    }

    /// Asks a node for its status. Returns `None` if the node does not answer in time.
    pub(crate) async fn status(&self, node: &NodeSpec) -> Option<NodeStatus> {
        match &self.kind {
            Kind::Palisade(palisade) => palisade.status(node).await,
            Kind::Adapter(adapter) if self.features.contains(&Feature::Leader) => {
                adapter.status(self, node).await
            }
            Kind::Adapter(_) => adapter::is_ready(node).await.then_some(NodeStatus {
                leads: false,
                term: None,
            }),
        }
    }

    /// Call this only if the system has the feature that the request needs.
    pub(crate) async fn send_admin_request(
        &self,
        node: &NodeSpec,
        request: &AdminRequest,
    ) -> Result<()> {
        match &self.kind {
            Kind::Palisade(palisade) => palisade.send_admin_request(node, request).await,
            Kind::Adapter(adapter) => adapter.send_admin_request(self, node, request).await,
        }
    }
}

/// Finds the system under test. `name` is `palisade` or the path of an adapter. `binary` overrides the path of
/// `palisaded`. `isolation` chooses one of the levels that an adapter offers.
pub(crate) async fn find(
    name: &str,
    binary: Option<PathBuf>,
    isolation: Option<Isolation>,
) -> Result<Arc<System>> {
    let found = match (name, binary, isolation) {
        (PALISADE, binary, None) => palisade::find(binary),
        (PALISADE, _, Some(_)) => Err(anyhow!("palisade has no transactions to isolate")),
        (_, Some(_), _) => Err(anyhow!(
            "--binary is for palisade; an adapter finds its own binaries"
        )),
        (path, None, isolation) => adapter::find(Path::new(path), isolation).await,
    };
    found.map(Arc::new)
}

/// The value of `--system` that selects Palisade. Every other value is the path of an adapter.
pub(crate) const PALISADE: &str = "palisade";
