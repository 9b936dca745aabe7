//! What the nodes, the clients and the faults of one run share.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lock_api::TokenHash;
use parking_lot::{Mutex, MutexGuard};
use raft_core::Node;
use strum::{EnumIter, IntoStaticStr};
use tokio::sync::watch;

use super::judge::Judge;
use super::network::Network;
use super::system_calls::now;
use crate::replica::machine::LockMachine;
use crate::settings::config::ServeArgs;

/// The nodes with which a cluster begins, unless a script chooses others.
pub const NODES: [usize; 3] = [0, 1, 2];
/// How many nodes a run can have, with those that join.
pub const MACHINES: usize = 8;
pub const ADMIN_TOKEN: &str = "the access token of the administrator";

/// These addresses are reserved for documentation, and are only names here.
pub fn peer_address(number: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, number as u8 + 1], 7201))
}

/// The settings of a node, without a way to find its cluster.
pub fn settings(node: usize) -> ServeArgs {
    ServeArgs {
        name: Some(format!("n{node}")),
        data_dir: Some(format!("n{node}").into()),
        listen_peer: Some(peer_address(node)),
        listen_http: Some(SocketAddr::new(peer_address(node).ip(), 7101)),
        insecure: Some(true),
        initial_admin: Some(TokenHash::of(ADMIN_TOKEN)),
        // The check would depend on the real disk.
        free_space_floor: Some(0),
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

/// Adds a line to the trace of the run, which is its standard output.
pub fn note(what: impl Display) {
    println!("{:.3} {what}", now().as_secs_f64());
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

/// What the process of a node shall do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    Running,
    Paused,
    Stopped,
    #[default]
    Killed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    #[default]
    Fast,
    /// Each sync takes this long.
    Slow(Duration),
    Hangs,
}

#[derive(Default)]
pub struct NodeState {
    pub wanted: Wanted,
    /// For the next start.
    pub settings: ServeArgs,
    pub disk: Disk,
    pub has_process: bool,
    /// What the node has logged since its last start.
    pub log: String,
    /// Whether a script expects the node to fail. Any other failure breaks a promise.
    pub may_fail: bool,
    /// Why the node has failed.
    pub failure: Option<String>,
    /// For aiming faults and for counting rare states. The judge never looks inside a node.
    pub raft: Weak<Node<LockMachine>>,
}

#[derive(Default)]
pub struct World {
    pub network: Network,
    judge: Mutex<Judge>,
    nodes: [Mutex<NodeState>; MACHINES],
    /// The newest access token of the clients. They read it like a file.
    pub token_file: Mutex<String>,
    /// The node that gets the next release of a Redis client. For aiming faults.
    pub redis_releases: watch::Sender<usize>,
    pub reached: Mutex<BTreeMap<RareState, u64>>,
}

impl World {
    pub fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock()
    }

    pub fn node(&self, node: usize) -> MutexGuard<'_, NodeState> {
        self.nodes[node].lock()
    }

    pub fn raft(&self, node: usize) -> Option<Arc<Node<LockMachine>>> {
        self.node(node).raft.upgrade()
    }

    /// Lets a node run with these settings.
    pub fn start(&self, node: usize, settings: ServeArgs) {
        let mut state = self.node(node);
        (state.settings, state.wanted) = (settings, Wanted::Running);
    }

    /// The node that has this peer address. A node that has a process comes before one that is down.
    pub fn node_at(&self, address: &str) -> Option<usize> {
        let address = address.parse().ok()?;
        (0..MACHINES)
            .filter(|node| self.node(*node).settings.listen_peer == Some(address))
            .max_by_key(|node| self.node(*node).has_process)
    }

    /// Call this when a node has ended with an error. It stays down.
    pub fn record_failure(&self, node: usize, why: String) {
        let mut state = self.node(node);
        if !state.may_fail {
            self.judge().fail(format!("n{node}: {why}"));
        }
        (state.wanted, state.failure) = (Wanted::Killed, Some(why));
    }

    pub fn reach(&self, state: RareState) {
        note(format_args!("reached: {state:?}"));
        *self.reached.lock().entry(state).or_default() += 1;
    }

    /// The term in which the node believes that it leads.
    fn leading_term(&self, node: usize) -> Option<u64> {
        let raft = self.raft(node).filter(|raft| raft.is_leader())?;
        Some(raft.status().progress.term)
    }

    /// The node that leads in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let term_and_node = |node| Some((self.leading_term(node)?, node));
        (0..MACHINES)
            .filter_map(term_and_node)
            .max()
            .map(|(_, node)| node)
    }

    pub fn is_deposed_leader(&self, node: usize) -> bool {
        self.leading_term(node).is_some() && self.leader() != Some(node)
    }
}
