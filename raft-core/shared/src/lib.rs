//! Reads certificates and files, and resolves host names. `raft-core` needs this code, and so do programs that must not
//! link RocksDB, such as clients. It is not a public API.
//!
//! The name of this crate begins with that of `raft-core`, so a log filter for `raft_core` covers both.
#![forbid(unsafe_code)]

pub mod certificate_verifier;
pub mod certificates;
pub mod host_names;
pub mod input_file;
pub mod reloadable;
