//! A replicated state machine with everything it needs to run.
//!
//! Implement one trait, [`StateMachine`], and get a durable Raft group: log and snapshots on disk,
//! peers over TCP or mutual TLS, bootstrap from a list of addresses, proposals and linearizable
//! reads on any node, membership changes, backups and [`metrics`].
//!
//! ```text
//!             propose                                read
//!                |                                     |
//! any node:      v                                     v
//!         Node::propose: admission             Node::read_barrier
//!                |  (forwarded once)                   |  (ReadIndex at the leader,
//! leader:        v                                     |   then wait until applied)
//!         admission of forwarded commands              |
//!                v                                     |
//!         proposer task: stamps                        |
//!                v                                     |
//!         openraft  <--- network: append, vote, snapshot --->  peers
//!                v                                     |
//!         log: memory tail + RocksDB, group commit     |
//!                v                                     v
//! every node: StateMachine::apply ----------> Node::read(|machine| ..)
//!                |
//!                +--> the response, if this node made the proposal
//! ```
//!
//! `examples/counter.rs` is a complete replicated counter: `cargo run --release --example counter`.
//!
//! A [`StateMachine`] lives in memory. For a state in files of its own, such as a database, see the module [`disk`].
//!
//! This crate is built on openraft and RocksDB. Neither appears in its public API.
#![forbid(unsafe_code)]

mod cluster;
mod config;
mod consensus;
pub mod disk;
mod error;
mod failure;
mod inspection;
mod liveness;
mod machine;
mod membership;
pub mod metrics;
mod network;
mod node;
mod released;
mod runtime;
mod sessions;
#[doc(hidden)]
pub mod simulated_host;
#[cfg(feature = "simulation")]
pub mod simulation;
mod status;
mod storage;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod testbed;
mod timing;
mod trace;
mod types;

pub use cluster::backup::{BackupInfo, Restored, restore, verify_backup};
pub use cluster::bootstrap::{Bootstrapped, bootstrap_alone};
pub use cluster::comparisons::StateComparison;
pub use cluster::survivor::back_up_directory;
pub use config::{Config, MutualTls, PeerSecurity, Pem, Start, SyncPolicy};
pub use consensus::pending::Applied;
pub use error::{BackupError, CompareError, DataFault, ProposeError, ReadError, WaitError};
pub use failure::{NodeFailure, SecondCluster, StartError};
pub use inspection::{Inspection, LogPosition, SnapshotRecord, SyncedMark, VoteRecord, verify};
pub use machine::{
    EntryContext, MachineError, MachineFailure, Priority, SnapshotWriter, Stamper, StateMachine,
};
pub use membership::{
    MAX_MEMBER_TEXT_BYTES, MemberField, Membership, MembershipChange, MembershipError,
    MembershipVersion, ParseVersionError,
};
// For programs of this workspace that read their own certificates in the same way.
#[doc(hidden)]
pub use network::{
    certificate_validity, certificates_with_key, chain_validity, check_peer_certificates,
    read_certificate_file, server_name,
};
pub use node::leadership::Leadership;
pub use node::{MAX_COMMAND_BYTES, Node, RaftNode};
#[doc(hidden)]
pub use released::{Founded, StatusWatch, check_start, found_alone, inspect};
// For the background tasks of programs in this workspace.
#[doc(hidden)]
pub use runtime::NamedTasks;
pub use sessions::{CommandId, SessionCommand, SessionError, SessionId, SessionResponse, Sessions};
pub use status::{
    ClusterView, Health, MemberHealth, MemberStatus, NodeProgress, Report, Role, Sickness, Status,
};
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use testbed as simulator;
pub use timing::Delay;
pub use trace::{TraceContext, TracedStep, Tracer};
pub use types::{ClusterId, Member, NodeId, ParseIdError, StateHash};

/// Checks of the parsers, for `cargo fuzz`. Each panics if its parser misbehaves on the input.
#[cfg(any(all(test, feature = "repository-tests"), fuzzing))]
pub mod fuzzing {
    pub use crate::cluster::backup::fuzzing::check_backup;
    pub use crate::network::fuzzing::check_peer_frames;
    pub use crate::storage::log::fuzzing::{check_rocksdb_log, check_rocksdb_table};
}
