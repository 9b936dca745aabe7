//! Connections between peers over TCP or mutual TLS.
//!
//! A connection starts with a handshake that checks the magic bytes, the protocol version, the cluster id and both node
//! ids. After the handshake, each frame is a numbered request or a reply. Appends and snapshot chunks are handled in
//! order, other requests concurrently. Every call ends if the peer stops responding. The memory of a connection is limited: before the
//! handshake, the limit is a few kilobytes.
//!
//! Replication adapts to the bandwidth of its link, and never times out while bytes arrive: see `receipts`.
//! Two members can talk as long as one of them can open connections to the other: see `spare_connections`.
//! A node uses only one process for each node id: see `processes`.

mod addresses;
mod append_stream;
mod certificate_chain;
mod certificate_files;
mod channel;
mod connection;
mod detours;
mod frame;
#[cfg(any(all(test, feature = "repository-tests"), fuzzing))]
pub(crate) mod fuzzing;
mod log_throttle;
mod lost_entries;
mod messages;
mod peer_links;
mod processes;
mod raft_network;
mod receipts;
mod server;
mod silence;
mod snapshot_chunks;
mod snapshot_sender;
mod snapshot_transfers;
mod spare_connections;
mod spare_keeper;
#[cfg(test)]
mod tests;
mod tls;
mod window;

pub use certificate_chain::{certificate_validity, chain_validity};
pub use certificate_files::{certificates_with_key, read_certificate_file};
pub(crate) use channel::Channel;
pub(crate) use connection::{CallError, Dialer};
pub(crate) use detours::Detour;
pub(crate) use frame::{Received, Trailer};
pub(crate) use log_throttle::LogThrottle;
pub(crate) use lost_entries::LostEntries;
pub(crate) use messages::{
    ForwardedProposal, LeadersEntry, Rejection, Reply, Request, VoteRequest,
};
pub(crate) use peer_links::{PeerLink, PeerLinks};
pub(crate) use processes::Processes;
pub(crate) use raft_network::NetworkFactory;
pub(crate) use server::{
    Acceptor, BootstrapHandler, Caller, Listener, Replies, serve_bootstrap, serve_peers,
};
pub(crate) use silence::Silence;
pub(crate) use snapshot_transfers::SnapshotTransfers;
pub(crate) use spare_keeper::SpareKeeper;
pub use tls::{check_peer_certificates, server_name};
