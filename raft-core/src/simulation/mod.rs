//! Tests a state machine on three simulated nodes, under crashes, partitions, slow disks and wrong clocks. Needs the
//! feature `simulation`.
//!
//! In a test, give a [`Simulation`] a function for the empty machine and a generator of commands:
//!
//! ```no_run
//! # use std::io::{self, Read};
//! # use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};
//! # struct Counter(u64);
//! # impl StateMachine for Counter {
//! #     type Command = u64;
//! #     type Response = u64;
//! #     fn apply(&mut self, _: EntryContext, add: u64) -> Result<u64, MachineError> {
//! #         self.0 += add;
//! #         Ok(self.0)
//! #     }
//! #     fn freeze(&self) -> SnapshotWriter {
//! #         let sum = self.0;
//! #         Box::new(move |out| write!(out, "{sum}"))
//! #     }
//! #     fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
//! #         io::read_to_string(snapshot)?.parse().map(Self).map_err(io::Error::other)
//! #     }
//! # }
//! use raft_core::simulation::Simulation;
//!
//! Simulation::new(|| Counter(0), |random, _counter| random.below(100))
//!     .run()
//!     .unwrap();
//! ```
//!
//! This alone finds a machine that is not deterministic, a snapshot that loses a part of the state, a panic or an
//! error in `apply`, and a command that cannot be read back: see [`Cause`]. To check the rules of your service, add an
//! [`invariant`](Simulation::invariant) or a [`judge`](Simulation::judge). To test a new version of the machine beside
//! the old one, add [`upgrade_from`](Simulation::upgrade_from).
//!
//! # How it works
//!
//! A *run* is one seed in one [`Scenario`]. The nodes run in one thread, on virtual time. They are the production
//! code, from their start on. Sockets and the timing of disks are simulated, and the files are in a temporary folder.
//! The seed determines all delays, faults and commands, so it repeats the run with the same build.
//!
//! Then the log of the run is applied to further machines, whose responses and states must be equal: to two machines
//! at once, to one a second later, and to machines that are restored from their snapshots again and again.

#![allow(
    clippy::unwrap_used,
    reason = "a step that cannot go on fails the run, which prints how to repeat it"
)]

// From the top: each module imports only modules of its own group and of the groups below.
mod builder;
mod outcome;
mod sessions;
mod subject;

mod library_scenarios;
mod runner;
mod scenario;

mod answers;
mod clocks;
mod cluster;
mod observed_machine;
mod process;
mod world;

mod comparison;
mod machines;
mod replay;
mod replica;
mod upgrade;

mod random;
mod view_difference;
mod violation;

pub use builder::Simulation;
pub use outcome::{Failure, Summary};
pub use random::Random;
pub use scenario::Scenario;
pub use subject::{
    Run, Subject, crash_all_repeatedly, cut_one_way_repeatedly, inject_random_faults,
    send_snapshots_to_troubled_followers,
};
#[doc(hidden)]
pub use subject::{
    propose_to_a_leader_that_is_cut_off, read_at_a_replaced_leader,
    stop_a_leader_that_has_applied_nothing,
};
pub use violation::Cause;
