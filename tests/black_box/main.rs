//! Tests the built programs: clusters of `palisaded` on loopback, `palisade`, and programs that use the Rust client.
//! Each subject has a module. All modules are in one test binary, so that the linker runs only once.

#![cfg(test)]

mod access;
mod backup;
mod bad_input;
mod bench;
mod bootstrap;
mod certificates;
mod clones;
mod cluster;
mod command_line;
mod dev;
mod events;
mod fencing_postgres;
mod incidents;
mod jobs;
mod kernel;
mod kv;
mod links;
mod locks;
mod make_secrets;
mod membership;
mod metrics;
mod one_of;
mod overload;
mod peer_tls;
mod privacy;
mod redis;
mod rust_client;
mod sidecar;
mod start_up;
mod storage_faults;
mod stored_data;
mod test_your_code;
mod tokens;
mod traces;
mod upgrade;
mod verdict;
mod workloads;

use std::path::{Path, PathBuf};

/// Returns the absolute path of a file or folder of the repository. cargo runs tests in the folder of their package.
fn in_repository(path: &str) -> PathBuf {
    Path::new("..").join(path).canonicalize().expect(path)
}
