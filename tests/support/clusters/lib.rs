//! Support for the black-box tests: clusters of built `palisaded` processes on loopback, a thin JSON client,
//! and waiting for conditions with a deadline.
//!
//! This crate knows the service only by its binaries and its HTTP API, and does not link the server. The JSON client
//! never retries a request, so a test sees what the node answered.
//!
//! The functions panic on any failure that the test does not expect, which fails the test.

#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "test support: a failure here is a failed test, and should say where"
)]
#![allow(
    missing_docs,
    reason = "used by the tests beside it; most names say enough"
)]

mod acquire;
mod binaries;
mod certificates;
mod cluster;
mod events;
mod http;
mod identity;
mod link;
mod load;
pub mod measure;
mod metrics;
mod ports;
mod postgres;

pub use acquire::{Granted, SendAcquire, position, queue};
pub use binaries::{
    ELECTION_TIMEOUT, old_bin_dir, palisade, palisade_command, palisaded, run_palisaded,
    run_to_end, send_signal,
};
pub use certificates::{Authority, NodeCertificate, put};
pub use cluster::{
    Cluster, ClusterBuilder, NodeFiles, PooledCluster, others, replace_program, slow_syncs,
};
pub use events::{EventStream, SentEvent};
pub use http::{Http, Reply};
pub use identity::{make_token, secret_id};
pub use link::Links;
pub use load::{Nodes, assert_kept, start_load};
pub use lock_load::http as raw;
pub use metrics::Scrape;
pub use ports::free_in_a_row;
pub use postgres::Postgres;
pub use test_support::programs::{bin_dir, examples_dir};
pub use test_support::{Acquire, PATIENCE, eventually, holder, new_secret, patiently, skip, until};
