//! Runs a node of Palisade, the lock service. The binary is `palisaded`.
//!
//! This crate connects the HTTP API with the Raft group (`raft-core`) and the rules of locks (`lock-model`). A request
//! passes through these parts:
//!
//! ```text
//! routes -> service -> Node::propose -> (Raft) -> LockMachine::apply -> EntryOutcome -> service -> routes
//! ```
//!
//! If a request is queued for a lock, it waits in `replica::waiters` for its grant. Redis clients connect to a separate
//! port. The module `redis` serves them, and uses the same `service`.
//!
//! Where to find what:
//!
//! - **Starting and configuring:** `command_line`, `start`, `settings`, `setup`, `files`.
//! - **Offline tools:** `offline`.
//! - **Serving:** `connections`, `http`, `auth`, `routes`, `redis`, `service`, `throttle`, `events`.
//! - **Asking other servers:** `http_client`.
//! - **The replicated lock table:** `replica`, `cluster_clock`.
//! - **Observing:** `telemetry`, `status`, `record`, and the files of the web page in `console/`.

mod auth;
mod cluster_clock;
pub mod command_line;
mod connections;
mod events;
mod files;
mod http;
mod http_client;
mod offline;
mod record;
mod redis;
mod redis_lease;
mod replica;
mod routes;
mod service;
mod settings;
mod setup;
#[cfg(test)]
#[path = "../../../tests/support/inputs/rows.rs"]
mod shared_inputs;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulated;
mod start;
mod status;
mod telemetry;
mod throttle;

#[cfg(any(test, fuzzing))]
pub use redis::fuzzing;

/// The commit that this build was made from, if it is a release. `scripts/build-dist` sets it.
pub(crate) const COMMIT: Option<&str> = option_env!("PALISADE_COMMIT");
