//! What the nodes, the clients and the faults of one run share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use lock_api::TokenHash;
use lock_service::simulated::{LockMachine, ServeArgs};
use parking_lot::{Mutex, MutexGuard};
use raft_core::Node;
use raft_core::testbed::clock::note;
use raft_core::testbed::hosts::{HostState, MACHINES, Testbed, Wanted, peer_address};
use strum::{EnumIter, IntoStaticStr};
use tokio::sync::watch;

pub use lock_service::simulated::{HTTP_PORT, REDIS_PORT};
pub use raft_core::testbed::hosts::NODES;

use super::oracle::Oracle;

pub const ADMIN_TOKEN: &str = "the access token of the administrator";

/// The settings of a node, without a way to find its cluster.
pub fn settings(node: usize) -> ServeArgs {
    ServeArgs {
        name: Some(format!("n{node}")),
        data_dir: Some(format!("n{node}").into()),
        listen_peer: Some(peer_address(node)),
        listen_http: Some(SocketAddr::new(peer_address(node).ip(), HTTP_PORT)),
        insecure: Some(true),
        initial_admin: Some(TokenHash::of(ADMIN_TOKEN)),
        // The default depends on the real machine.
        memory_limit: Some(1 << 30),
        ..ServeArgs::default()
    }
}

/// The settings of one of the [`NODES`].
pub fn initial_settings(node: usize) -> ServeArgs {
    ServeArgs {
        initial_peers: Some(NODES.map(|peer| peer_address(peer).to_string()).into()),
        ..settings(node)
    }
}

/// States in which bugs hide. A campaign fails if it never reaches one of them.
#[derive(Clone, Copy, Debug, EnumIter, IntoStaticStr, PartialEq, Eq, PartialOrd, Ord)]
#[strum(serialize_all = "kebab-case")]
pub enum RareState {
    ReadWaitsAtDeposedLeader,
    CancelArrivesAfterGrant,
    RepeatMeetsOldAttempt,
    RepeatUsesIdsOfUnknownOutcome,
    RequestArrivesAfterClientGaveUp,
    WaiterLosesAccessToken,
    StoppingNodeCannotWithdraw,
    WaiterOutlastsLostNode,
    HolderPassesItsDeadline,
    AdministratorEndsHold,
    RedisValueIsUsedAgainAfterTimeout,
    RedisLockIsObtainedAgain,
    BusyLeaseRepeatsRequest,
    WaiterTakesOverRun,
}

#[derive(Default)]
pub struct NodeState {
    /// For the next start.
    pub settings: ServeArgs,
    /// What the node has logged since its last start.
    pub log: String,
    /// Whether a script expects the node to fail. Any other failure breaks a promise.
    pub may_fail: bool,
    /// Why the node has failed.
    pub failure: Option<String>,
    /// For aiming faults and for counting rare states. The oracle never looks inside a node.
    pub raft: Weak<Node<LockMachine>>,
}

#[derive(Default)]
pub struct World {
    pub testbed: Arc<Testbed>,
    oracle: Mutex<Oracle>,
    nodes: [Mutex<NodeState>; MACHINES],
    /// The newest access token of the clients. They read it like a file.
    pub token_file: Mutex<String>,
    /// The node that gets the next release of a Redis client. For aiming faults.
    pub redis_releases: watch::Sender<usize>,
    pub reached: Mutex<BTreeMap<RareState, u64>>,
}

impl World {
    pub fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock()
    }

    pub fn node(&self, node: usize) -> MutexGuard<'_, NodeState> {
        self.nodes[node].lock()
    }

    pub fn host(&self, node: usize) -> MutexGuard<'_, HostState> {
        self.testbed.host(node)
    }

    pub fn raft(&self, node: usize) -> Option<Arc<Node<LockMachine>>> {
        self.node(node).raft.upgrade()
    }

    /// Lets a node run with these settings.
    pub fn start(&self, node: usize, settings: ServeArgs) {
        self.node(node).settings = settings;
        self.host(node).wanted = Wanted::Running;
    }

    /// Call this when a node has ended with an error. It stays down.
    pub fn record_failure(&self, node: usize, why: String) {
        let mut state = self.node(node);
        if !state.may_fail {
            self.oracle().fail(format!("n{node}: {why}"));
        }
        state.failure = Some(why);
        self.host(node).wanted = Wanted::Killed;
    }

    pub fn reach(&self, state: RareState) {
        note(format_args!("reached: {state:?}"));
        *self.reached.lock().entry(state).or_default() += 1;
    }

    pub fn is_deposed_leader(&self, node: usize) -> bool {
        self.testbed.leading_term(node).is_some() && self.testbed.leader() != Some(node)
    }
}
