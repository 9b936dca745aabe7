//! Measures this node's *distance*: its round trip to the nearest majority of the voters. If it leads, each commit takes
//! that long. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::membership::majority_of;
use crate::types::NodeId;

/// The fastest of this many round trips counts, so that a few busy seconds do not look like a long way.
const SAMPLES: usize = 16;
/// A node that has just started is busy.
const MIN_SAMPLES: usize = 4;

/// The last round trips to each member, newest first. Those of an unreachable member are kept: during a failover, they
/// say who will be nearest when the old leader is back.
#[derive(Debug, Default)]
pub(super) struct Distances(BTreeMap<NodeId, VecDeque<Duration>>);

impl Distances {
    pub fn record(&mut self, node: NodeId, round_trip: Duration) {
        let samples = self.0.entry(node).or_default();
        samples.push_front(round_trip);
        samples.truncate(SAMPLES);
    }

    /// Whether `node` has responded before, but less often than a full measurement needs.
    pub fn needs_samples(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|it| it.len() < SAMPLES)
    }

    pub fn keep_members(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_member(*node));
    }

    /// `None` until enough round trips are known to enough voters.
    pub fn to_majority(&self, me: NodeId, voters: &BTreeSet<NodeId>) -> Option<Duration> {
        let round_trip = |node: &NodeId| {
            if *node == me {
                return Some(Duration::ZERO);
            }
            let samples = self.0.get(node).filter(|it| it.len() >= MIN_SAMPLES)?;
            samples.iter().min().copied()
        };
        let mut known = Vec::from_iter(voters.iter().filter_map(round_trip));
        known.sort();
        known.get(majority_of(voters.len()) - 1).copied()
    }
}
