//! Three nodes in one thread, on virtual time, over a simulated network and simulated disks.
//!
//! The code is that of production: openraft, `Applier`, `Proposer`, `Pending`, admission, and the retries of proposals.
//! The simulation has its own runtime, log (in memory), transport, bootstrap, and task that purges the log. The seed
//! determines delays, losses, faults and load, so the same seed gives the same trace.
//!
//! The state machine is any [`Subject`]. Everything is generic over it, so that openraft is compiled for virtual time
//! only in the test that runs it, `tests/tests/simulation.rs`. For that test alone: nothing here is a public API.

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
    propose_to_a_leader_that_is_cut_off, send_snapshots_to_troubled_followers,
    stop_a_leader_that_has_applied_nothing,
};

/// A state machine to run, its clients, and its judge.
pub trait Subject: Send + 'static {
    /// The state machine.
    type Machine: StateMachine<Command: Clone>;

    /// The empty machine with which a process of this node starts.
    fn machine(&self, node: NodeId) -> Self::Machine;

    /// The next command of a client that has seen this state.
    fn command(&mut self, state: &Self::Machine) -> <Self::Machine as StateMachine>::Command;

    /// Judges a response. Each node's responses come in the order of the log, those of all nodes mixed. Fails if it is
    /// wrong.
    fn judge(
        &mut self,
        entry: EntryContext,
        command: &<Self::Machine as StateMachine>::Command,
        response: &<Self::Machine as StateMachine>::Response,
    ) -> Result<(), String>;
}

/// One thread, virtual time.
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
