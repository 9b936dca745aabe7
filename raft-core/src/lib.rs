//! A replicated state machine with everything it needs to run.
//!
//! Implement one trait, [`StateMachine`], and get a durable Raft group: log and snapshots on disk,
//! peers over TCP or mutual TLS, bootstrap from a list of addresses, proposals and linearizable
//! reads on any node, membership changes, backups and [`metrics`].
//!
//! `examples/counter.rs` is a complete replicated counter: `cargo run --release --example counter`.
//!
//! A [`StateMachine`] lives in memory. For a state in files of its own, such as a database, see the module [`disk`].
//!
//! This crate is built on openraft and RocksDB. Neither appears in its public API. To learn how it works inside, read the
//! tour at the top of `src/lib.rs`.
#![forbid(unsafe_code)]

// The tour documents a private module, so that it can link to private modules.
/// # A tour of the code
///
/// Raft keeps the same log of commands on several nodes. One node, the *leader* of a *term*, appends entries to the log. An
/// entry is *committed* once a majority of the voters has stored it. Every node applies the committed entries in order to a
/// deterministic state machine, so all nodes reach the same state. This tour assumes no more than that.
///
/// ## What openraft does, and what this crate adds
///
/// openraft implements the protocol: terms and votes, log matching, the commit index, joint consensus for membership changes,
/// and the choice between sending entries and sending a snapshot. It has no storage and no network, and we turn off its timer.
/// This crate adds the rest. Each module imports only those below it:
///
/// | module | adds |
/// |---|---|
/// | [`disk`] | optional: a state machine in files of its own |
/// | [`sessions`] | optional: wraps a state machine to make retries idempotent |
/// | [`node`] | the public [`Node`]. Starts the components, and connects them |
/// | [`cluster`] | bootstrap, joins, membership changes, leadership transfer, backups, and detection of diverged data |
/// | [`liveness`] | failure detection: when to send heartbeats, to run for election, and to step down |
/// | [`consensus`] | writes and reads on any node: admit, batch, apply, respond. Implements openraft's state machine trait |
/// | [`network`] | connections between peers: frames and TLS. Implements openraft's network traits |
/// | [`storage`] | the data directory, snapshot files, and the log in RocksDB. Implements openraft's log traits |
///
/// The other modules mostly define types that these share. [`timing`] derives the timeouts from the measured speed of disks and
/// network. [`node::tasks`] lists the tasks of a running node, and [`cluster::peer_requests`] handles the requests of its peers.
///
/// ```text
///                  Node::propose                     Node::read_barrier
/// any node:             |                                    |
///                       v  forward                           v  request the read index
/// leader:          batch and stamp                   confirm the leadership
///                       |                                    |
///                       v                                    |
///                   openraft <--- network ---> peers         |
///                       |                                    |
///                       v  log in RocksDB                    v  wait until applied
/// every node:   StateMachine::apply -------------------> Node::read
///                       |
///                       +--> the response, if this node made the proposal
/// ```
///
/// ## The life of a write
///
/// 1. [`Node::propose`] encodes the command, on any node. [`consensus::admission`] rejects it if too many are in flight.
/// 2. [`consensus::proposal_router`] registers the proposal in [`consensus::pending`], under a unique id and the current term.
///    A follower then forwards it to the leader.
/// 3. On the leader, [`consensus::leader_proposer`] passes the waiting commands to openraft as one entry. The entry gets one
///    *stamp* from the [`Stamper`], such as the time, so that the state machine needs no clock.
/// 4. openraft appends the entry to [`storage::log`], and sends it to the followers through [`network::raft_network`] at the
///    same time, as fast as each link allows. On each node, one thread writes all queued entries with a single sync.
/// 5. When a majority has synced the entry, it is committed. On every node, [`consensus::apply`] passes its commands to
///    [`StateMachine::apply`].
/// 6. The node that made the proposal finds the id in [`consensus::pending`], and returns the response of its own state machine.
///
/// The leader never sends the response, so the caller gets it even if the leader fails after step 4, provided that the entry
/// is committed. If the node instead applies an entry of a later term, the proposal is certainly lost, because terms never
/// decrease along a log. Only with such a proof, or after a rejection, does the router submit it again. So a proposal is
/// applied at most once. If the deadline passes without either result, the caller gets [`ProposeError::Unknown`], and needs
/// [`Sessions`] to retry safely.
///
/// ## The life of a read
///
/// [`Node::read`] reads the local state, which may be stale: the node may lag, or be a leader that was replaced without knowing
/// it. [`RaftNode::read_barrier`] makes the next read linearizable, and appends nothing to the log:
///
/// 1. [`consensus::reads`] asks the leader for the *read index*. All barriers that are waiting share one request.
/// 2. The leader takes its commit index, or the index of its term's first entry if that is higher. It returns this index once
///    a majority has confirmed that it is still the leader.
/// 3. The node waits until it has applied the log up to that index. Its state then has every write that was acknowledged before
///    the barrier began.
///
/// No read relies on a leader lease, so no clock or timeout can make it stale.
///
/// ## The life of an election
///
/// [`liveness::rules`] is a function from facts to actions, without I/O. [`liveness::task`] gathers the facts and runs the
/// actions. They decide only *when* an election begins. openraft decides who wins, so a wrong timeout costs only availability.
///
/// 1. The leader sends heartbeats. For a short *lease* after each message from the leader, a follower rejects candidates.
/// 2. If three heartbeats are missing, or the leader closes a connection, [`liveness::leader_probe`] connects to the leader's
///    port. If the process or machine is gone, the lease expires at once. A leader that is only busy gets the full timeout.
/// 3. The voters run for election in turns, so that they rarely split the vote. [`status::ranking`] gives the order: distant
///    voters come late, and those with a backlog of entries to apply come last.
/// 4. A candidate first requests *pre-votes*, which change no term. So a node that is cut off cannot depose a healthy leader.
///    With a majority of them, it begins a new term and requests votes. [`liveness::votes`] handles both requests. A voter
///    grants one vote per term, and only to a candidate whose log is at least as recent as its own.
/// 5. The winner appends an empty entry. Once it has applied that entry, it has applied everything that earlier leaders have
///    committed. Only then does it rebase the [`Stamper`], and append commands.
///
/// A leader can also give up its role. Before it stops, on request, or if it has a backlog, [`cluster::leadership_transfer`]
/// lets a successor run for election at once. If [`liveness::health`] finds that the leader is reachable but makes no progress, a transfer may be
/// impossible. The leader then withholds its heartbeats ([`network::silence`]), and the others elect a new one.
///
/// ## The life of a copy
///
/// The log cannot grow forever. After enough entries or bytes, each node takes a *snapshot* with
/// [`consensus::snapshot_builder`], and [`consensus::log_retention`] purges old entries that the snapshot covers. A follower that
/// needs purged entries gets a copy of the whole state instead:
///
/// 1. [`network::snapshot_sender`] sends the copy in chunks. [`network::snapshot_transfers`] keeps the entries that follow it from
///    being purged meanwhile, until [`consensus::log_retention`] needs the space.
/// 2. [`cluster::snapshot_receiver`] receives the chunks and verifies the copy.
/// 3. [`consensus::apply`] replaces the follower's state, and normal replication continues. The follower's pending proposals
///    fail with [`ProposeError::Unknown`], because the copy may include them.
///
/// The two kinds of state machine differ in where the copy comes from, and where it goes:
///
/// | | a [`StateMachine`] in memory | a [`disk::DiskStateMachine`] |
/// |---|---|---|
/// | a snapshot | freezes the state, and writes it to a file in [`storage::snapshots`] | only syncs the machine's own files |
/// | the leader sends | that file | a state that [`network::snapshot_chunks`] freezes on demand |
/// | the follower | stores the file, and then restores it | restores into a new directory while the chunks arrive ([`disk::received`]) |
/// | a restart continues after | the snapshot | the [`disk::Checkpoint`] that the machine stores with each batch |
///
/// [`cluster::backup`] writes the same kind of copy for an operator. Restoring it creates a new cluster.
///
/// ## Invariants
///
/// Raft assumes that disks keep what they have synced, that each node runs only once, and that `apply` is deterministic. This crate
/// checks all three, as far as it can. The comments of these modules state the invariants:
///
/// | subject | modules |
/// |---|---|
/// | the log and its syncs | [`storage::log`], [`storage::log::recovery`] |
/// | when a node may submit a proposal again | [`consensus::pending`] |
/// | when empty nodes bootstrap or join a cluster | [`cluster::bootstrap`], [`cluster::bootstrap_permission`], [`cluster::bootstrap::newcomer`] |
/// | when a node has diverged | [`cluster::divergence`] |
/// | which peers and processes a node talks to | [`network`], [`network::processes`] |
///
/// These hold too:
///
/// - A starting node writes nothing before it has verified its data.
/// - After [`restore`] or [`bootstrap_alone`], the cluster has one member. This member stops if a peer from its settings, or from
///   the cluster before the restore, is in another cluster. Otherwise two clusters would accept conflicting writes.
/// - The leader transfers the leadership only to a voter that has just persisted a new entry, and has nearly caught up.
///
// rustdoc resolves no path to a module that is private to its parent.
/// [`cluster::bootstrap::newcomer`]: ../cluster/bootstrap/newcomer/index.html
/// [`cluster::leadership_transfer`]: ../cluster/leadership_transfer/index.html
/// [`cluster::snapshot_receiver`]: ../cluster/snapshot_receiver/index.html
/// [`consensus::snapshot_builder`]: ../consensus/snapshot_builder/index.html
/// [`disk::received`]: ../disk/received/index.html
/// [`liveness::leader_probe`]: ../liveness/leader_probe/index.html
/// [`liveness::rules`]: ../liveness/rules/index.html
/// [`network::processes`]: ../network/processes/index.html
/// [`network::raft_network`]: ../network/raft_network/index.html
/// [`network::silence`]: ../network/silence/index.html
/// [`network::snapshot_chunks`]: ../network/snapshot_chunks/index.html
/// [`network::snapshot_sender`]: ../network/snapshot_sender/index.html
/// [`network::snapshot_transfers`]: ../network/snapshot_transfers/index.html
/// [`node::tasks`]: ../node/tasks/index.html
/// [`storage::log::recovery`]: ../storage/log/recovery/index.html
mod tour {}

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
mod retry;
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

pub use cluster::backup::{BackupInfo, Restored, import, restore, verify_backup};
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
pub use retry::{Retry, RetryAdvice};
// For the background tasks of programs in this workspace.
#[doc(hidden)]
pub use runtime::NamedTasks;
pub use sessions::{CommandId, SessionCommand, SessionError, SessionId, SessionResponse, Sessions};
pub use status::{
    ClusterView, Health, MemberHealth, MemberStatus, NodeProgress, Report, Role, Sickness, Status,
};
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
