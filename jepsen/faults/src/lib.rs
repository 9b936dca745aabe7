//! Runs programs and breaks them from outside, for the harness and the black-box tests.
//!
//! A [`Process`] is started, paused, killed and started again, with one log. Each user builds its own cluster from
//! processes. The harness drives any system through proxies, and reports what goes wrong. The tests start `palisaded`
//! with exact settings, and panic if something goes wrong.
//!
//! [`Proxies`] carry the connections between nodes and from clients, and delay, stop or reset them. [`Preload`]
//! controls a process's clocks, and its disk with the `power-cut` crate.
#![allow(
    missing_docs,
    reason = "only the harness and tests use this crate: comments say what the names do not"
)]

mod descendants;
mod dialers;
mod gate;
mod links;
mod ports;
mod preload;
mod process;
mod proxies;

pub use links::{End, Layout, NodeAddresses, Rule, Rules};
pub use ports::Ports;
pub use preload::{Preload, find_faketime};
pub use process::{Process, ProcessState, is_machine_overloaded};
pub use proxies::{Piece, Proxies};
