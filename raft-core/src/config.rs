//! Settings of a node. None of them may change what a state machine's `apply` returns.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use derive_more::Display;

use crate::trace::Tracer;
use crate::types::Member;

/// How a node with an empty data directory gets into a cluster. Ignored once it belongs to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Fail if the data directory is empty.
    Existing,
    /// Bootstrap a cluster with these peers, each `host:port`, including this node's own advertised
    /// address. Every node gets the same list in the same order. The first node coordinates the
    /// bootstrap. It takes place only while all nodes are empty and permit it, see
    /// [`Config::bootstrap_until`]. If the peers have a cluster already, the node joins it.
    InitialPeers(Vec<String>),
    /// Bootstrap a cluster of one.
    Alone,
    /// Join a running cluster through any of these members, each `host:port`. The node is added as
    /// a learner and becomes a voter once it has caught up, unless [`Config::stay_learner`] is set.
    Join(Vec<String>),
}

/// Everything a [`Node`](crate::Node) needs to start.
#[derive(Clone, Debug)]
pub struct Config {
    /// Holds identity, log and snapshots. Only one process can use it.
    pub data_directory: PathBuf,
    /// Name and addresses of this node in the membership. If they differ from what the cluster
    /// knows, the node updates the membership once it reaches the leader.
    pub member: Member,
    /// What to do with an empty data directory.
    pub start: Start,
    /// With [`Start::InitialPeers`]: until when this node may bootstrap a cluster. By default, it
    /// may only if it has never belonged to a cluster: a node that belongs to one writes this into
    /// a folder beside the data directory. Without these rules, nodes that lost all their disks
    /// would begin a new cluster without the old state.
    pub bootstrap_until: Option<SystemTime>,
    /// How often a leader sends heartbeats. Default 50 ms.
    pub heartbeat_interval: Duration,
    /// A follower that receives no heartbeat starts an election after a random time between these
    /// two. Followers reject votes for the larger one after the last heartbeat. Default 200 ms, 400
    /// ms.
    pub election_timeout: (Duration, Duration),
    /// A snapshot is taken after this many entries. Default 50,000.
    pub snapshot_after_entries: u64,
    /// A snapshot is also taken after this many bytes of commands. Checked once a second. Default
    /// 256 MiB.
    pub snapshot_after_bytes: u64,
    /// Entries kept in the log behind a snapshot, for followers that lag slightly. Default 10,000.
    pub keep_entries: u64,
    /// If less space than this is free in the data directory, a leader transfers its leadership to
    /// a voter with space. If there is none, it rejects proposals of
    /// [`Priority::Normal`](crate::Priority::Normal) until a quarter more is free. Checked once a
    /// second; 0 disables the check. Default 256 MiB: two write-ahead logs, two snapshots, and some
    /// time to react.
    pub free_space_floor_bytes: u64,
    /// Whether writes are synced. Any value but the default loses acknowledged writes.
    pub sync: SyncPolicy,

    /// The most proposals in flight at this node: its own until their outcome is known, and on the
    /// leader those of all nodes until they are applied. Further ones fail immediately with
    /// [`ProposeError::Overloaded`](crate::ProposeError::Overloaded). At least 1. Default 4096: at
    /// ten thousand entries a second, the last one waits for less than half a second.
    pub max_in_flight_proposals: usize,
    /// The most encoded bytes of proposals in flight. A larger proposal is admitted when nothing
    /// else is in flight. At least 1. Default 16 MiB.
    pub max_in_flight_bytes: usize,
    /// How connections between peers are protected. Plaintext by default.
    pub security: PeerSecurity,

    /// If set, a node that joins stays a learner until somebody promotes it.
    pub stay_learner: bool,

    /// Receives the steps of traced proposals, for programs that do not subscribe to the spans of `tracing`.
    pub tracer: Option<Arc<dyn Tracer>>,
}

impl Config {
    /// Default settings for this directory and member.
    pub fn new(data_directory: impl Into<PathBuf>, member: Member, start: Start) -> Self {
        Self {
            data_directory: data_directory.into(),
            member,
            start,
            bootstrap_until: None,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: (Duration::from_millis(200), Duration::from_millis(400)),
            snapshot_after_entries: 50_000,
            snapshot_after_bytes: 256 << 20,
            keep_entries: 10_000,
            free_space_floor_bytes: 256 << 20,
            sync: SyncPolicy::Always,
            max_in_flight_proposals: 4096,
            max_in_flight_bytes: 16 << 20,
            security: PeerSecurity::Plaintext,
            stay_learner: false,
            tracer: None,
        }
    }

    /// The same settings for openraft.
    pub(crate) fn to_openraft(&self, cluster: &str) -> Result<openraft::Config, String> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let (election_timeout_min, election_timeout_max) = (
            millis(self.election_timeout.0),
            millis(self.election_timeout.1),
        );
        openraft::Config {
            cluster_name: cluster.to_owned(),
            heartbeat_interval: millis(self.heartbeat_interval),
            election_timeout_min,
            election_timeout_max,
            // Longer than a round of votes. Followers reject votes for that long anyway.
            quorum_loss_probe_interval: Some(2 * election_timeout_max),
            enable_pre_vote: Some(true),
            // A restarted leader must win an election: its state machine may lag behind what it had
            // applied.
            enable_leader_restore: Some(false),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_after_entries),
            // `consensus::log_retention` purges the log, because it knows which snapshots are being sent.
            max_in_snapshot_log_to_keep: u64::MAX,
            // Followers sync at the same time as the leader, not after its next loop.
            broadcast_submitted_on_append: Some(true),
            // A lagging follower gets a snapshot only if its entries are gone.
            replication_lag_threshold: u64::MAX,
            max_payload_entries: 4096,
            backoff: "20ms 40ms 80ms ...500ms".to_owned(),
            ..openraft::Config::default()
        }
        .validate()
        .map_err(|error| error.to_string())
    }
}

/// Whether written entries are synced before they are acknowledged.
///
/// `Never` is for tests. The power-cut test must fail with it, or it proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Every batch is synced to disk before it is acknowledged.
    #[default]
    Always,
    /// Nothing is synced. Acknowledged writes are lost when the machine stops.
    Never,
    /// Entries are synced, but votes are only kept in memory. A restarted node may vote twice in
    /// one term.
    #[cfg(feature = "planted-bugs")]
    ForgetVotes,
}

/// How peers' connections are protected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PeerSecurity {
    /// Unprotected: anyone who reaches the peer port can read and change the replicated state. For
    /// loopback, and for networks that are trusted or encrypted otherwise.
    #[default]
    Plaintext,
    /// TLS 1.3. Both sides present a certificate and check the other's against the same CA.
    MutualTls(MutualTls),
}

/// Certificates for mutual TLS. Each node has its own certificate and key; the CA is shared.
///
/// Anyone with a certificate of this CA can connect, so use a CA that signs for nothing else. A
/// node that opens a connection also checks that the certificate is valid for the host that it
/// connects to (a DNS name or IP address among the subject alternative names). Certificates must
/// allow both server and client authentication, or not restrict their use.
///
/// Files are read again for every new connection and every few seconds, so a renewed certificate
/// needs no restart. Open connections keep the old one. If new files cannot be used, the old
/// certificates stay in use and an error is logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MutualTls {
    /// This node's certificate, with intermediate certificates if any.
    pub certificate: Pem,
    /// The certificate's private key: PKCS#8, SEC1 or PKCS#1, not encrypted.
    pub key: Pem,
    /// The CAs that are trusted. Give several while one CA replaces another.
    pub ca: Pem,
}

/// Data in PEM or DER, at most 1 MiB.
#[derive(Clone, Display, PartialEq, Eq)]
pub enum Pem {
    /// In a file, which is read again.
    #[display("{}", _0.display())]
    File(PathBuf),
    /// The data itself.
    #[display("the {} bytes given", _0.len())]
    Text(Vec<u8>),
}

impl fmt::Debug for Pem {
    /// As [`Display`](fmt::Display): keys must not end up in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_does_not_print_its_text() {
        let key = Pem::Text(b"secret".to_vec());
        assert_eq!(
            format!("{key} {key:?}"),
            "the 6 bytes given the 6 bytes given"
        );
    }
}
