//! Runs a node of Palisade, the lock service. The binary is `palisaded`.
//!
//! This crate connects the HTTP API with the Raft group (`raft-core`) and the rules of locks (`lock-model`). A request
//! passes through these parts:
//!
//! ```text
//! routes -> service -> Node::propose -> (Raft) -> LockMachine::apply -> EntryOutcome -> service -> routes
//! ```
//!
//! If a request is queued for a lock, it waits in `waiters` for its grant. Redis clients connect to a separate port.
//! The module `redis` serves them, and uses the same `service`.
//!
//! Where to find what:
//!
//! - **Commands of `palisaded`:** `command_line` calls `server` (`serve` and `init`), `dev`, `setup`, `offline`
//!   (`verify`), `survivor` (`backup`) and `restore`.
//! - **Settings:** `config`, `setting_values`, `toml_file`.
//! - **Connections of clients:** `client_connections`, `http_server`, `certificate`, `plain_request`.
//! - **A request of the HTTP API:** `auth`, `routes`, `service`, `waiters`, `events`. Its response: `bodies`, `json`,
//!   `problem`.
//! - **The replicated lock table:** `machine`, `node_context`, `cluster_clock`, `expiry_ticker`, `applied_record`.
//! - **What operators see:** `metrics`, `traces`, `last_hour`, `oldest_lock`, `member_reports`, `node_details`,
//!   `commit_check`.

mod advice;
mod applied_record;
mod auth;
mod bodies;
mod certificate;
mod client_connections;
mod cluster_clock;
pub mod command_line;
mod commit_check;
mod config;
mod dev;
mod events;
mod expiry_ticker;
mod file_owner;
mod http_server;
mod json;
mod last_hour;
mod log_queue;
mod machine;
mod member_reports;
mod metrics;
mod new_files;
mod node_context;
mod node_details;
mod offline;
mod oldest_lock;
mod plain_request;
mod planted_bugs;
mod problem;
mod redis;
mod redis_lease;
mod refused_callers;
mod restore;
mod restored_tokens;
mod routes;
mod server;
mod service;
mod setting_values;
mod setup;
#[cfg(test)]
#[path = "../../../tests/inputs/rows.rs"]
mod shared_inputs;
mod signals;
#[cfg(test)]
mod simulation;
mod survivor;
mod tcp_state;
mod toml_file;
mod traces;
mod waiters;

/// The commit that this build was made from, if it is a release. `scripts/build-dist` sets it.
pub(crate) const COMMIT: Option<&str> = option_env!("PALISADE_COMMIT");
