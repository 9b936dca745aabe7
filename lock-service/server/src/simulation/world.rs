//! What the nodes, the clients and the faults of one run share.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use strum::{EnumIter, IntoStaticStr};

use super::judge::Judge;
use super::network::Network;
use super::system_calls::now;
use crate::service::Service;

pub const NODES: [usize; 3] = [0, 1, 2];
pub const ADMIN_TOKEN: &str = "the access token of the administrator";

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
}

/// What the process of a node shall do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    #[default]
    Running,
    Paused,
    Stopped,
    Killed,
}

#[derive(Default)]
pub struct NodeState {
    pub wanted: Wanted,
    pub does_disk_hang: bool,
    /// For aiming faults and for counting rare states. The judge never looks inside a node.
    pub service: Weak<Service>,
}

#[derive(Default)]
pub struct World {
    pub network: Network,
    judge: Mutex<Judge>,
    nodes: [Mutex<NodeState>; NODES.len()],
    /// The newest access token of the clients. They read it like a file.
    pub token_file: Mutex<String>,
    pub reached: Mutex<BTreeMap<RareState, u64>>,
}

impl World {
    pub fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock()
    }

    pub fn node(&self, node: usize) -> MutexGuard<'_, NodeState> {
        self.nodes[node].lock()
    }

    pub fn service(&self, node: usize) -> Option<Arc<Service>> {
        self.node(node).service.upgrade()
    }

    pub fn reach(&self, state: RareState) {
        note(format_args!("reached: {state:?}"));
        *self.reached.lock().entry(state).or_default() += 1;
    }

    /// The term in which the node believes that it leads.
    fn leading_term(&self, node: usize) -> Option<u64> {
        let service = self
            .service(node)
            .filter(|service| service.node().is_leader())?;
        Some(service.node().status().progress.term)
    }

    /// The node that leads in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let term_and_node = |node| Some((self.leading_term(node)?, node));
        NODES
            .into_iter()
            .filter_map(term_and_node)
            .max()
            .map(|(_, node)| node)
    }

    pub fn is_deposed_leader(&self, node: usize) -> bool {
        self.leading_term(node).is_some() && self.leader() != Some(node)
    }
}
