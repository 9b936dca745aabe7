//! One run, of the random search or of a script: lets the clients, the nodes and the network take turns.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::node::Supervisor;
use super::process::{Process, TICK};
use super::system_calls::{advance_clock, take_over_thread};
use super::world::{MACHINES, RareState, World};

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Outcome {
    /// The first broken promise.
    pub violation: Option<String>,
    pub holds: u64,
    /// How often each [`RareState`] was reached, by its name.
    pub reached: BTreeMap<String, u64>,
}

/// Runs until `clients` ends or a promise is broken. This thread must be new, and the current folder must be empty.
pub fn run(seed: u64, clients: impl AsyncFnOnce(Arc<World>) + 'static) -> Outcome {
    take_over_thread(seed);
    let world = Arc::new(World::default());
    let mut nodes: Vec<_> = (0..MACHINES)
        .map(|node| Supervisor::new(world.clone(), node))
        .collect();
    let shared = world.clone();
    let mut clients = Process::start(async move { clients(shared).await });
    while world.judge().violation.is_none() && clients.run_tick().is_none() {
        nodes.iter_mut().for_each(Supervisor::run_tick);
        advance_clock(TICK);
        world.network.deliver();
    }
    let mut reached = world.reached.lock().clone();
    reached.insert(
        RareState::RequestArrivesAfterClientGaveUp,
        world.network.late_requests(),
    );
    let judge = world.judge();
    Outcome {
        violation: judge.violation.clone(),
        holds: judge.hold_count,
        reached: reached
            .into_iter()
            .map(|(state, count)| (<&str>::from(state).to_owned(), count))
            .collect(),
    }
}
