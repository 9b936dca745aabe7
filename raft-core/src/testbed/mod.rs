//! Runs whole nodes and their clients in one thread, on virtual time. The same seed gives the same run.
//!
//! The module `simulation` stands on this one, and so can the simulation of a whole service. It is not a public API.
//!
//! ```text
//! faults              what can go wrong
//! hosts               the nodes' machines, and the loop in which all take turns
//! network, process    connections; a runtime that can be paused and killed
//! clock, random       time, the trace and random choices, for one thread
//! ```

#![allow(
    clippy::unwrap_used,
    reason = "a step that cannot go on fails the run, which prints how to repeat it"
)]
#![allow(missing_docs, reason = "it is not a public API")]

pub mod clock;
pub mod faults;
pub mod hosts;
pub mod network;
mod process;
pub mod random;
