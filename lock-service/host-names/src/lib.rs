//! Resolves host names for the Rust client, with the same code as the nodes: see [`HostNames`].
#![forbid(unsafe_code)]

#[path = "../../../raft-core/src/shared/host_names/mod.rs"]
mod resolver;

pub use resolver::HostNames;
