//! Three nodes in one thread, on virtual time, over a simulated network and simulated disks.
//!
//! These parts are the production code: openraft, `Applier`, `Proposer`, `Pending`, admission, and the retries of
//! proposals. The simulation replaces the runtime, the log, the transport, the bootstrap, and the task that purges the
//! log. The seed determines delays, losses, faults and load, so the same seed gives the same trace.
//!
//! A [`Subject`] provides the state machine. Everything is generic over the subject, so that openraft is compiled for
//! virtual time only in `tests/tests/simulation.rs`. This module exists for that test and is not a public API.

#![allow(
    clippy::unwrap_used,
    reason = "a step that cannot go on fails the run, which prints how to repeat it"
)]

mod memory_log;
mod network;
mod process;
#[cfg(test)]
pub(crate) mod register;
mod scenario;
mod world;

use std::io;

use openraft_rt_sim::SimRuntime;

use crate::machine::{EntryContext, StateMachine};
use crate::runtime::Runtime;
use crate::types::{NodeId, TypeConfig};

pub use scenario::{
    Run, crash_all_repeatedly, cut_one_way_repeatedly, inject_random_faults,
    propose_to_a_leader_that_is_cut_off, read_at_a_replaced_leader,
    send_snapshots_to_troubled_followers, stop_a_leader_that_has_applied_nothing,
};

/// What the simulation tests: a state machine, the commands of its clients, and a check of its responses.
pub trait Subject: Send + 'static {
    /// The state machine.
    type Machine: StateMachine<Command: Clone>;

    /// The empty machine with which a process of this node starts.
    fn machine(&self, node: NodeId) -> Self::Machine;

    /// The next command of a client that has seen this state.
    fn command(&mut self, state: &Self::Machine) -> <Self::Machine as StateMachine>::Command;

    /// Fails if a response is wrong. The responses of each node come in log order, mixed with those of the other nodes.
    fn judge(
        &mut self,
        entry: EntryContext,
        command: &<Self::Machine as StateMachine>::Command,
        response: &<Self::Machine as StateMachine>::Response,
    ) -> Result<(), String>;
}

/// The runtime of the simulation: one thread and virtual time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Simulated;

impl Runtime for Simulated {
    type Async = SimRuntime;

    /// Runs the work immediately: there is only this thread, and the work always ends.
    fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        std::future::ready(work())
    }
}

type C = TypeConfig<Simulated>;
