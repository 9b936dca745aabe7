//! The state that all simulated processes share: the random generator, the trace, the partitions, and a
//! record of all applied commands. Whenever a node applies a command, the command is compared with that record.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use derive_more::Display;
use openraft_rt_sim::SimInstant;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;

use super::violation::{Cause, Violation, check};
use crate::machine::EntryContext;
use crate::types::NodeId;

/// A connection without an answer is closed after this time.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The virtual time since the start.
fn now() -> Duration {
    SimInstant::try_now().map_or(Duration::ZERO, SimInstant::elapsed_since_start)
}

/// A command's log index, and its number in the entry.
pub(crate) type Place = (u64, u32);

/// Identifies one process of a node. `life` increases with each restart.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
#[display("n{}.{life}", node.0)]
pub(super) struct Endpoint {
    pub node: NodeId,
    pub life: u64,
}

pub(super) fn nodes() -> [NodeId; 3] {
    [1, 2, 3].map(NodeId)
}

pub(super) struct State {
    random: SmallRng,
    pub trace: Vec<String>,
    pub violations: Vec<Violation>,
    /// Pairs of nodes, and since when all messages from the first to the second are lost.
    cuts: BTreeMap<(NodeId, NodeId), Duration>,
    /// Pairs of a follower and a leader. The follower's replies to appends wait just before the leader.
    pub held_replies: BTreeSet<(NodeId, NodeId)>,
    pub running: BTreeSet<Endpoint>,
    /// Who led in which term.
    pub leaders: BTreeMap<u64, NodeId>,
    /// What was first applied at each place: the entry, the number of the command, and the command.
    pub applied: BTreeMap<Place, (EntryContext, u64, Bytes)>,
    pub crashes: u64,
    pub snapshots_installed: u64,
    /// The cluster's version of commands, until an upgrade raises it.
    pub old_version: Option<u32>,
    /// How many commands were applied when the version rose.
    pub applied_before_raise: Option<usize>,
}

pub(super) struct World {
    state: Mutex<State>,
    violated: Notify,
}

impl World {
    pub fn new(seed: u64) -> Arc<Self> {
        let state = State {
            random: SmallRng::seed_from_u64(seed),
            trace: Vec::new(),
            violations: Vec::new(),
            cuts: BTreeMap::new(),
            held_replies: BTreeSet::new(),
            running: BTreeSet::new(),
            leaders: BTreeMap::new(),
            applied: BTreeMap::new(),
            crashes: 0,
            snapshots_installed: 0,
            old_version: None,
            applied_before_raise: None,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            violated: Notify::new(),
        })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn note(&self, what: impl fmt::Display) {
        let line = format!("{:.6} {what}", now().as_secs_f64());
        self.state().trace.push(line);
    }

    /// Records that the library has broken a guarantee.
    pub fn violation(&self, what: String) {
        self.record(Violation::new(Cause::Cluster, what));
    }

    /// Records a violation, which ends the run.
    pub fn record(&self, violation: Violation) {
        self.note(format_args!("VIOLATION {}", violation.message));
        self.state().violations.push(violation);
        self.violated.notify_one();
    }

    /// Records a violation. Never returns, because the run ends.
    pub async fn fail<T>(&self, violation: Violation) -> T {
        self.record(violation);
        std::future::pending().await
    }

    /// Ends the run if the step `what` has failed.
    pub async fn or_fail<T>(&self, what: &str, result: Result<T, impl fmt::Display>) -> T {
        match check(Cause::Cluster, what, || result) {
            Ok(value) => value,
            Err(violation) => self.fail(violation).await,
        }
    }

    pub async fn wait_for_violation(&self) {
        self.violated.notified().await;
    }

    /// Forgets the later violations, which follow from the first.
    pub fn take_first_violation(&self) -> Option<Violation> {
        self.state().violations.drain(..).next()
    }

    /// All applied commands, in log order.
    pub fn log(&self) -> Vec<(EntryContext, Vec<u8>)> {
        self.state()
            .applied
            .values()
            .map(|(entry, _, command)| (*entry, command.to_vec()))
            .collect()
    }

    /// Whether a command of this version may be proposed.
    pub fn allows(&self, version: u32) -> bool {
        self.state().old_version.is_none_or(|old| version <= old)
    }

    pub fn number(&self, range: Range<u64>) -> u64 {
        self.state().random.random_range(range)
    }

    pub fn chance(&self, of: f64) -> bool {
        self.state().random.random_bool(of)
    }

    pub fn micros(&self, range: Range<u64>) -> Duration {
        Duration::from_micros(self.number(range))
    }

    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.number(range))
    }

    pub fn is_running(&self, endpoint: Endpoint) -> bool {
        self.state().running.contains(&endpoint)
    }

    /// Whether a message is lost. A cut in one direction soon affects the other direction too, as with TCP.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        let cuts = &self.state().cuts;
        let is_noticed = |since: &Duration| now().saturating_sub(*since) > REPLY_TIMEOUT;
        cuts.contains_key(&(from, to)) || cuts.get(&(to, from)).is_some_and(is_noticed)
    }

    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.note(format_args!("n{} no longer reaches n{}", from.0, to.0));
        self.state().cuts.entry((from, to)).or_insert_with(now);
    }

    /// Ends all cuts.
    pub fn reconnect(&self) {
        self.state().cuts.clear();
    }

    /// Partitions `node` from all others, in both directions.
    pub fn isolate(&self, node: NodeId, of: &[NodeId]) {
        for other in of.iter().filter(|other| **other != node) {
            self.cut(node, *other);
            self.cut(*other, node);
        }
    }

    pub fn record_leader(&self, term: u64, node: NodeId) {
        let first = *self.state().leaders.entry(term).or_insert(node);
        if first != node {
            self.violation(format!("term {term} has two leaders, {first} and {node}"));
        }
    }

    /// Records that a process applies a command. Every node must apply the same command at this place.
    pub fn record_applied(&self, at: Endpoint, entry: EntryContext, number: u64, command: &Bytes) {
        self.note(format_args!(
            "{at} applies {}-{}.{} stamp={} command={number}",
            entry.term, entry.index, entry.ordinal, entry.stamp
        ));
        let fact = (entry, number, command.clone());
        let place = (entry.index, entry.ordinal);
        let first = self
            .state()
            .applied
            .entry(place)
            .or_insert(fact.clone())
            .clone();
        if first != fact {
            self.violation(format!(
                "{at} applies {fact:?} at {place:?}, where another node applied {first:?}"
            ));
        }
    }
}
