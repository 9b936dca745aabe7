//! The wire format of Palisade's HTTP API, version 1: JSON bodies, header names, error codes and limits. The crate also
//! has the value types (names, ids, fencing tokens, positions) that `lock-model` uses in its log and snapshots.
//!
//! The server (`lock-service`) and the client (`lock-client`) share this crate, so they always agree on field names.
//! The crate does no IO, reads no clock and generates no random numbers. Log entries have their own types, which are in
//! `lock-model`.
//!
//! Rules of evolution:
//! - **Requests** with unknown fields are rejected. An old server would otherwise ignore a new option and,
//!   for example, grant an exclusive lock instead of a shared one.
//! - **Responses** can have unknown fields and unknown values of open enums, so that old clients work with
//!   new servers.
//! - Error codes are append-only.
//! - The binary encoding of the value types never changes.
//!
//! All times are milliseconds in a `u64`. Fencing tokens stay below 2^53. Positions are text (`index.ordinal`). Lease
//! secrets and lease ids are 32 lower-case hexadecimal digits.

#![forbid(unsafe_code)]

mod acquire;
mod clients;
mod cluster;
mod consistency;
mod events;
mod fence;
mod headers;
mod hold;
mod hold_state;
mod id;
mod jobs;
mod json;
mod leases;
mod limits;
mod locks;
mod membership;
mod names;
mod number;
mod paths;
mod problem;
mod record;
mod schema;
mod settings;
mod text;
mod tokens;
mod trace;
mod verdict;

pub use acquire::*;
pub use clients::*;
pub use cluster::*;
pub use consistency::*;
pub use events::*;
pub use fence::*;
pub use headers::*;
pub use hold::*;
pub use hold_state::HoldState;
pub use id::*;
pub use jobs::*;
pub use json::*;
pub use leases::*;
pub use limits::*;
pub use locks::*;
pub use membership::*;
pub use names::*;
pub use number::*;
pub use paths::path;
pub use problem::*;
pub use record::*;
pub use settings::*;
pub use tokens::*;
pub use trace::*;
pub use verdict::*;
