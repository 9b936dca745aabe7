//! Lets `cargo build` and `cargo test` share one build of the workspace.
//!
//! Cargo compiles a crate again if its features differ, and it turns on those of dev-dependencies only for tests. So this
//! package's manifest repeats them as ordinary dependencies. No package depends on it: `cargo build -p NAME` and
//! `cargo install` get none of these features. `tests/deployment/test-builds` fails if one is missing.

// Otherwise cargo warns of unused dependencies.
use {lock_client as _, lock_service as _, raft_core as _};
