//! Puts load on a lock service and measures what its clients notice.
//!
//! [`run`] runs [`Client`]s of any service, each on its own connection. [`http`] offers a connection that needs little
//! CPU time, because a client often shares its CPUs with the nodes that it measures. [`plot`] draws the results.

#![forbid(unsafe_code)]

pub mod http;
mod latencies;
pub mod plot;
mod run;

pub use latencies::{Latencies, Quantiles};
pub use run::{Client, Measured, Plan, Progress, run};
