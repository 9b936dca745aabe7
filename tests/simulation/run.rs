//! One run, of the random search or of a script.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::testbed::clock::trace_with;
use serde::{Deserialize, Serialize};

use super::node::program;
use super::system_calls::take_over_thread;
use super::world::{RareState, World};

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Outcome {
    /// The first broken promise.
    pub violation: Option<String>,
    pub holds: u64,
    /// How often each [`RareState`] was reached, by its name.
    pub reached: BTreeMap<String, u64>,
}

/// Runs until `clients` ends or a promise is broken, and prints the trace. This thread must be new, and the current
/// folder must be empty.
pub fn run(seed: u64, clients: impl AsyncFnOnce(Arc<World>) + 'static) -> Outcome {
    take_over_thread(seed);
    let world = Arc::new(World::default());
    trace_with(|line| println!("{line}"));
    let shared = world.clone();
    world.testbed.run(
        async move { clients(shared).await },
        |host| program(world.clone(), host),
        || world.oracle().violation.is_some(),
    );
    let mut reached = world.reached.lock().clone();
    reached.insert(
        RareState::RequestArrivesAfterClientGaveUp,
        world.testbed.network.late_requests(),
    );
    let oracle = world.oracle();
    Outcome {
        violation: oracle.violation.clone(),
        holds: oracle.hold_count,
        reached: reached
            .into_iter()
            .map(|(state, count)| (<&str>::from(state).to_owned(), count))
            .collect(),
    }
}
