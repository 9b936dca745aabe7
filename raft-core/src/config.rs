//! Settings of a node. None of them may change what a state machine's `apply` returns.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use derive_more::Display;

use crate::failure::StartError;
use crate::timing::{DEFAULT_ELECTION_TIMEOUT, DEFAULT_HEARTBEAT_INTERVAL};
use crate::trace::Tracer;
use crate::types::Member;

/// How a node with an empty data directory gets into a cluster. A node that already belongs to one uses only the
/// addresses, to find members that have moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Fail if the data directory is empty, unless the node [remembers other members](Config::remembered_peers). It
    /// then joins them as a new member.
    Existing,
    /// Bootstrap a cluster with these peers, each `host:port`. The list includes this node's own advertised address.
    /// Every node gets the same list in the same order, and the first node coordinates the bootstrap. The bootstrap
    /// takes place only if all nodes are empty and permit it: see [`Config::bootstrap_until`]. If the peers already
    /// have a cluster, this node joins that cluster.
    InitialPeers(Vec<String>),
    /// Bootstrap a cluster with only this node. Fails with [`StartError::DataMissing`] if the node has belonged to a
    /// cluster, unless [`Config::bootstrap_until`] permits a new one.
    Alone,
    /// Join a running cluster through any of these members, each `host:port`. The node is added as
    /// a learner and becomes a voter once it has caught up, unless [`Config::stay_learner`] is set.
    Join(Vec<String>),
}

/// Everything a [`Node`](crate::Node) needs to start.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the node's identity, log and snapshots. Only one process can use it at a time. A new directory
    /// is only for its owner. An existing one keeps its group's access, but other users lose theirs.
    pub data_directory: PathBuf,
    /// Name and addresses of this node in the membership. If they differ from what the cluster
    /// knows, the node updates the membership once it reaches the leader.
    pub member: Member,
    /// What to do with an empty data directory.
    pub start: Start,
    /// The time until which this node may bootstrap a cluster with [`Start::InitialPeers`]. `None`, the default,
    /// is no deadline. A node that has belonged to a cluster may bootstrap only if this time was set or changed since.
    /// To know this, the node records its cluster in a folder beside the data directory. Without these rules, nodes that
    /// lost all their disks would begin a new cluster without the old state.
    pub bootstrap_until: Option<SystemTime>,
    /// How often a leader sends heartbeats. Default 50 ms.
    pub heartbeat_interval: Duration,
    /// The minimum and the maximum election timeout. After a heartbeat, a follower rejects candidates for the maximum, and
    /// runs for election after the minimum more. It repeats a failed election after a random time in this range.
    /// Default 200 ms and 400 ms.
    ///
    /// These are the times on fast machines. The node measures syncs and round trips, and waits longer while they are
    /// slow. It follows each up to 1.25 s, or up to the minimum if that is more.
    pub election_timeout: (Duration, Duration),
    /// A snapshot is taken after this many entries. Default 50,000.
    pub snapshot_after_entries: u64,
    /// A snapshot is also taken after this many bytes of commands. Checked once a second. Default 256 MiB.
    pub snapshot_after_bytes: u64,
    /// How many entries stay in the log although a snapshot covers them, for followers that lag a little. Fewer stay
    /// if they would take more than an eighth of [`snapshot_after_bytes`](Self::snapshot_after_bytes). Default 10,000.
    pub keep_entries: u64,
    /// If the next snapshot would leave less space than this in the data directory, a leader transfers its leadership to
    /// a voter with enough space. If there is no such voter, the leader rejects proposals of
    /// [`Priority::Normal`](crate::Priority::Normal) until the snapshot fits. After less than this space itself was
    /// free, 1.25 times as much must be free, or this much for ten seconds. A snapshot that does not
    /// fit is abandoned. Checked once a second. 0 disables the check. Default 256 MiB, which is enough for two
    /// write-ahead logs, and some time to react.
    pub free_space_floor_bytes: u64,
    /// Whether writes are synced. With any value except the default, acknowledged writes can be lost.
    pub sync: SyncPolicy,

    /// The maximum number of proposals in flight at this node. The node's own proposals count until their outcome is
    /// known. On the leader, the proposals of all nodes count until they are applied. Further proposals fail
    /// immediately with [`ProposeError::Overloaded`](crate::ProposeError::Overloaded). At least 1. Default 4096: at ten
    /// thousand entries a second, the last proposal waits for less than half a second.
    pub max_in_flight_proposals: usize,
    /// The maximum size of all encoded proposals in flight. A single larger proposal is admitted when nothing else is
    /// in flight. At least 1. Default 16 MiB.
    pub max_in_flight_bytes: usize,
    /// How connections between peers are protected. Plaintext by default.
    pub security: PeerSecurity,
    /// Lets a node without TLS listen on other addresses than loopback. Set it only if the network is trusted, or
    /// encrypted in another way. Otherwise such a node fails with [`StartError::ExposedPlaintext`].
    pub allow_remote_plaintext: bool,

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
            heartbeat_interval: DEFAULT_HEARTBEAT_INTERVAL,
            election_timeout: DEFAULT_ELECTION_TIMEOUT,
            snapshot_after_entries: 50_000,
            snapshot_after_bytes: 256 << 20,
            keep_entries: 10_000,
            free_space_floor_bytes: 256 << 20,
            sync: SyncPolicy::Always,
            max_in_flight_proposals: 4096,
            max_in_flight_bytes: 16 << 20,
            security: PeerSecurity::Plaintext,
            allow_remote_plaintext: false,
            stay_learner: false,
            tracer: None,
        }
    }

    /// Fails if other machines could change the state through a listener at `address`, and nobody has allowed that.
    pub(crate) fn check_exposure(&self, address: SocketAddr) -> Result<(), StartError> {
        let is_local = address.ip().to_canonical().is_loopback();
        if self.security == PeerSecurity::Plaintext && !is_local && !self.allow_remote_plaintext {
            return Err(StartError::ExposedPlaintext { address });
        }
        Ok(())
    }

    /// Converts these settings to the settings of openraft.
    pub(crate) fn to_openraft(&self, cluster: &str) -> Result<openraft::Config, StartError> {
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
            // This is longer than one round of voting. Followers reject candidates for this long anyway.
            quorum_loss_probe_interval: Some(2 * election_timeout_max),
            enable_pre_vote: Some(true),
            // A restarted leader waits like a follower, so that it does not disturb its successor.
            enable_leader_restore: Some(false),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(
                self.snapshot_after_entries.max(1),
            ),
            // `consensus::log_retention` purges the log, because it knows which snapshots are being sent.
            max_in_snapshot_log_to_keep: u64::MAX,
            // Send entries at once, not in openraft's next loop, so that the followers and the leader sync in parallel.
            broadcast_submitted_on_append: Some(true),
            // A lagging follower gets a snapshot only if the entries that it needs were purged.
            replication_lag_threshold: u64::MAX,
            max_payload_entries: 4096,
            backoff: Some("20ms 40ms 80ms ...500ms".to_owned()),
            ..openraft::Config::default()
        }
        .validate()
        .map_err(|error| StartError::Configuration(error.to_string()))
    }
}

/// Whether written entries are synced before they are acknowledged.
///
/// `Never` is for tests. The power-cut test must fail with `Never`, which shows that the test detects lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Every batch is synced to disk before it is acknowledged.
    #[default]
    Always,
    /// Nothing is synced. Acknowledged writes are lost when the machine stops.
    Never,
}

/// How peers' connections are protected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PeerSecurity {
    /// Unprotected: anyone who reaches the peer port can read and change the replicated state. So the node listens
    /// only on loopback, unless [`Config::allow_remote_plaintext`] is set.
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
/// Files are read again for every new connection and every few seconds, so a renewed certificate needs no restart. Open
/// connections keep the old certificate. If the new files cannot be used, the old certificates stay in use, and an
/// error is logged.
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
    /// The path of a file. The file is read again regularly, so that changes take effect.
    #[display("{}", _0.display())]
    File(PathBuf),
    /// The data itself.
    #[display("the {} bytes given", _0.len())]
    Text(Vec<u8>),
}

impl fmt::Debug for Pem {
    /// Prints the same as [`Display`](fmt::Display), because keys must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plaintext_is_confined_to_loopback() {
        let plaintext = Config::new("", Member::default(), Start::Alone);
        let (mut allowed, mut tls) = (plaintext.clone(), plaintext.clone());
        allowed.allow_remote_plaintext = true;
        let [certificate, key, ca] = ["crt", "key", "ca"].map(|file| Pem::File(file.into()));
        tls.security = PeerSecurity::MutualTls(MutualTls {
            certificate,
            key,
            ca,
        });
        for (address, is_local) in [
            ("127.0.0.1:1", true),
            ("127.8.9.10:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("0.0.0.0:1", false),
            ("[::]:1", false),
            ("192.0.2.1:1", false),
            ("[::ffff:192.0.2.1]:1", false),
        ] {
            let accepts = |config: &Config| config.check_exposure(address.parse().unwrap()).is_ok();
            assert_eq!(
                [&plaintext, &allowed, &tls].map(accepts),
                [is_local, true, true],
                "{address}"
            );
        }
    }

    #[test]
    fn pem_does_not_print_its_text() {
        let key = Pem::Text(b"secret".to_vec());
        assert_eq!(
            format!("{key} {key:?}"),
            "the 6 bytes given the 6 bytes given"
        );
    }
}
