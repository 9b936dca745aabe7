//! Reads and validates the settings of one node. Flags override `PALISADE_*` variables, variables override the file,
//! and the file overrides the defaults. No setting can change what the lock table answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail};
use clap::{Args, FromArgMatches};
use itertools::Itertools;
use lock_api::{DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT, TokenHash};
use raft_core::{Config, Member, MutualTls, PeerSecurity, Pem, Start};

use crate::auth::{IssuerAccess, IssuerFile};
use crate::files::toml_file;
use crate::settings::setting_values::{self as values, host_port, host_ports};
use crate::telemetry::traces::{TraceConfig, TraceFlags, parse_collector};

const DEFAULT_DATA_DIR: &str = "./palisade-data";
/// An idle node needs about this much.
const MIN_MEMORY_BYTES: u64 = 64 << 20;
const MIN_RECORD_BYTES: u64 = 1 << 20;
const DEFAULT_RECORD_BYTES: u64 = 1 << 30;
pub(crate) const PROTECT_PEERS: &str = "Set --peer-cert, --peer-key and --peer-ca on all nodes, or --insecure if you \
    trust every process that can reach their peer ports";
/// The last heading of the help.
const RARE: &str = "Rarely needed";

/// Flags of `palisaded serve`. The same names, with underscores, are keys of the TOML file.
#[derive(Args, Clone, Debug, Default)]
pub struct ServeArgs {
    /// TOML file with any of these settings
    #[arg(long, env = "PALISADE_CONFIG", value_name = "FILE", value_parser = values::path())]
    pub config: Option<PathBuf>,

    /// Human-readable name of this node [default: the advertised peer address]
    #[arg(long, env = "PALISADE_NAME", value_parser = values::text)]
    pub name: Option<String>,

    /// Directory for the node's identity, log and snapshots [default: ./palisade-data]
    #[arg(long, env = "PALISADE_DATA_DIR", value_name = "DIR", value_parser = values::path())]
    pub data_dir: Option<PathBuf>,

    /// Address to serve the HTTP API on [default: 127.0.0.1:7101]
    #[arg(long, env = "PALISADE_LISTEN_HTTP", value_name = "ADDR:PORT", value_parser = values::listen_address)]
    pub listen_http: Option<SocketAddr>,

    /// Address on which this node listens for the other nodes (its peers) [default: 127.0.0.1:7201]
    #[arg(long, env = "PALISADE_LISTEN_PEER", value_name = "ADDR:PORT", value_parser = values::listen_address)]
    pub listen_peer: Option<SocketAddr>,

    /// Also serve locks to clients that speak the Redis protocol, on this address. Uses --http-cert and
    /// --auth-file [default: off]
    #[arg(long, env = "PALISADE_LISTEN_REDIS", value_name = "ADDR:PORT", value_parser = values::listen_address)]
    pub listen_redis: Option<SocketAddr>,

    /// With --listen-redis: reject requests for locks that never expire. If the holder of such a lock crashes, the lock
    /// stays held until an administrator releases it
    #[arg(
        long,
        env = "PALISADE_REDIS_MUST_EXPIRE",
        num_args = 0..=1,
        default_missing_value = "true",
        value_name = "BOOL",
        value_parser = values::boolean
    )]
    pub redis_must_expire: Option<bool>,

    /// With --listen-redis: reject locks that last longer than the cluster's setting `ttl_max_ms`. The wait after a
    /// restore then covers all locks of the Redis port
    #[arg(
        long,
        env = "PALISADE_REDIS_LIMIT_TTL",
        num_args = 0..=1,
        default_missing_value = "true",
        value_name = "BOOL",
        value_parser = values::boolean
    )]
    pub redis_limit_ttl: Option<bool>,

    /// Address at which clients reach this node [default: the HTTP listen address]
    #[arg(long, env = "PALISADE_ADVERTISE_HTTP", value_name = "HOST:PORT")]
    pub advertise_http: Option<String>,

    /// Address at which peers reach this node [default: the peer listen address]
    #[arg(long, env = "PALISADE_ADVERTISE_PEER", value_name = "HOST:PORT")]
    pub advertise_peer: Option<String>,

    /// Peer addresses of all nodes of a new cluster, including this node. Use the same list, in the same order, on
    /// every node. If the cluster exists already, a node without data joins the cluster
    #[arg(
        long,
        env = "PALISADE_INITIAL_PEERS",
        value_delimiter = ',',
        value_name = "HOST:PORT,…"
    )]
    pub initial_peers: Option<Vec<String>>,

    /// With --initial-peers: the latest time at which nodes without data may bootstrap a new cluster, for example
    /// 2027-01-31T08:00:00Z. After this time, such nodes wait until you mount their disks or restore a backup. A node
    /// that has belonged to a cluster always waits, unless you have changed this time since [default: no deadline]
    #[arg(long, env = "PALISADE_BOOTSTRAP_UNTIL", value_name = "TIME", value_parser = values::time_limit)]
    pub bootstrap_until: Option<SystemTime>,

    /// Peer addresses of one or more members of a running cluster. A node without data joins that cluster. Keep the
    /// setting afterwards: the node also uses it to find members that have moved, and to rejoin after losing its data
    #[arg(
        long,
        env = "PALISADE_JOIN",
        value_delimiter = ',',
        value_name = "HOST:PORT,…"
    )]
    pub join: Option<Vec<String>>,

    /// With --join: stay a learner, without a vote, until an administrator promotes the node
    #[arg(
        long,
        env = "PALISADE_LEARNER",
        num_args = 0..=1,
        default_missing_value = "true",
        value_name = "BOOL",
        value_parser = values::boolean
    )]
    pub learner: Option<bool>,

    /// Certificate of this node for connections between peers, in PEM format, with any intermediate certificates.
    /// Requires --peer-key and --peer-ca. The node reads the file again for each new connection
    #[arg(long, env = "PALISADE_PEER_CERT", value_name = "FILE", value_parser = values::path())]
    pub peer_cert: Option<PathBuf>,

    /// Private key of --peer-cert, in PEM format, not encrypted
    #[arg(long, env = "PALISADE_PEER_KEY", value_name = "FILE", value_parser = values::path())]
    pub peer_key: Option<PathBuf>,

    /// CA certificate that issued the --peer-cert of every node, in PEM format
    #[arg(long, env = "PALISADE_PEER_CA", value_name = "FILE", value_parser = values::path())]
    pub peer_ca: Option<PathBuf>,

    /// Serve the API over HTTPS with this certificate, in PEM format, with any intermediate certificates. Requires
    /// --http-key. The node reloads the files when they change
    #[arg(long, env = "PALISADE_HTTP_CERT", value_name = "FILE", value_parser = values::path())]
    pub http_cert: Option<PathBuf>,

    /// Private key of --http-cert, in PEM format, not encrypted
    #[arg(long, env = "PALISADE_HTTP_KEY", value_name = "FILE", value_parser = values::path())]
    pub http_key: Option<PathBuf>,

    /// File with the hashes and roles of access tokens. With this setting, clients must send an access token.
    /// `palisaded token` creates entries for the file. The node reloads the file when it changes
    #[arg(long, env = "PALISADE_AUTH_FILE", value_name = "FILE", value_parser = values::path())]
    pub auth_file: Option<PathBuf>,

    /// For issuers of workload tokens that have a private CA: the file with this CA's certificate
    #[arg(long, env = "PALISADE_ISSUER_CA", value_delimiter = ',', value_name = "ISSUER=FILE,…", value_parser = values::issuer_file)]
    pub issuer_ca: Option<Vec<IssuerFile>>,

    /// For issuers of workload tokens that serve their keys only to authenticated callers: the file with this node's
    /// bearer token
    #[arg(long, env = "PALISADE_ISSUER_TOKEN_FILE", value_delimiter = ',', value_name = "ISSUER=FILE,…", value_parser = values::issuer_file)]
    pub issuer_token_file: Option<Vec<IssuerFile>>,

    /// SHA-256 hash of the first administrator's access token. A new cluster stores this access token under the name
    /// `admin`, and `palisade token` can change it later. With this setting, clients must send an access token
    #[arg(long, env = "PALISADE_INITIAL_ADMIN", value_name = "SHA256", value_parser = values::token_hash)]
    pub initial_admin: Option<TokenHash>,

    /// Trust everyone who can reach the node: allow addresses other than loopback without TLS or access tokens, new
    /// members without --peer-cert despite access tokens, and any `Host` header. They can then read and change everything
    #[arg(
        long,
        env = "PALISADE_INSECURE",
        num_args = 0..=1,
        default_missing_value = "true",
        value_name = "BOOL",
        value_parser = values::boolean
    )]
    pub insecure: Option<bool>,

    /// Disk space that must stay free after the next snapshot, in bytes. A leader with less space transfers leadership
    /// to a voter that has enough. If there is no such voter, the leader rejects requests for new locks. 0 disables the
    /// check [default: 268435456]
    #[arg(long, env = "PALISADE_FREE_SPACE_FLOOR", value_name = "BYTES", value_parser = values::whole_number::<u64>)]
    pub free_space_floor: Option<u64>,

    /// Memory that this node may use, in bytes. The node rejects requests for new locks if the lock table would take
    /// more than a quarter of it. 0 disables the check [default: the limit of its cgroup, or the machine's memory]
    #[arg(long, env = "PALISADE_MEMORY_LIMIT", value_name = "BYTES", value_parser = values::whole_number::<u64>)]
    pub memory_limit: Option<u64>,

    /// Disk space for the record of past holds and waits, in bytes. The record takes less if the disk is nearly full
    /// [default: 1073741824, which holds a day at 100 grants a second]
    #[arg(long, env = "PALISADE_RECORD_LIMIT", value_name = "BYTES", value_parser = values::whole_number::<u64>)]
    pub record_limit: Option<u64>,

    /// Log level, with optional levels for modules, such as `info,raft_core=debug`. It adds to the default, and
    /// audit records are always logged. SIGHUP applies a change in the TOML file [default: info,openraft=off]
    #[arg(long, env = "PALISADE_LOG", value_name = "FILTER")]
    pub log_level: Option<String>,

    /// Send traces of requests to this OpenTelemetry collector, as OTLP over HTTP or HTTPS, for example to
    /// http://127.0.0.1:4318. It overrides OTEL_EXPORTER_OTLP_ENDPOINT [default: off]
    #[arg(long, env = "PALISADE_OTLP_ENDPOINT", value_name = "URL", value_parser = values::text)]
    pub otlp_endpoint: Option<String>,

    /// Name of the service in traces [default: palisade]
    #[arg(long, env = "PALISADE_OTLP_SERVICE_NAME", value_name = "NAME", value_parser = values::text)]
    pub otlp_service_name: Option<String>,

    /// With a collector: the fraction of POST requests to trace, from 0 to 1. It applies only to requests without a
    /// `traceparent` header. If a request has this header, the header decides [default: 1]
    #[arg(long, env = "PALISADE_TRACE_RATIO", value_name = "RATIO", value_parser = values::ratio)]
    pub trace_ratio: Option<f64>,

    /// Raft election timeout, in milliseconds. Replacing a hung leader takes several times this value, about a second
    /// by default. The nodes extend the timeout automatically while disks or networks are slow. Increase the
    /// value only if `palisade status` says so, and lower it again afterwards. Allowed values are 50 to 60000. Use the
    /// same value on every node [default: 200]
    #[arg(long, env = "PALISADE_ELECTION_TIMEOUT_MS", help_heading = RARE, value_name = "MS", value_parser = values::whole_number::<u64>)]
    pub election_timeout_ms: Option<u64>,

    /// Take a snapshot after this many log entries [default: 50000]
    #[arg(long, env = "PALISADE_SNAPSHOT_AFTER_ENTRIES", help_heading = RARE, value_name = "N", value_parser = values::whole_number::<u64>)]
    pub snapshot_after_entries: Option<u64>,

    /// Also take a snapshot after this many bytes of log entries [default: 268435456]
    #[arg(long, env = "PALISADE_SNAPSHOT_AFTER_BYTES", help_heading = RARE, value_name = "BYTES", value_parser = values::whole_number::<u64>)]
    pub snapshot_after_bytes: Option<u64>,

    /// Number of log entries that the node keeps although a snapshot already contains them [default: 10000]
    #[arg(long, env = "PALISADE_KEEP_ENTRIES", help_heading = RARE, value_name = "N", value_parser = values::whole_number::<u64>)]
    pub keep_entries: Option<u64>,

    /// Maximum number of write requests in progress on this node. Further requests fail with 503 `overloaded`. Acquires
    /// may use only 75% of this limit, so that renewals and releases still work under overload [default: 4096]
    #[arg(long, env = "PALISADE_MAX_IN_FLIGHT_PROPOSALS", help_heading = RARE, value_name = "N", value_parser = values::whole_number::<usize>)]
    pub max_in_flight_proposals: Option<usize>,

    /// Maximum total size of the encoded write requests in progress, in bytes [default: 16777216]
    #[arg(long, env = "PALISADE_MAX_IN_FLIGHT_BYTES", help_heading = RARE, value_name = "BYTES", value_parser = values::whole_number::<usize>)]
    pub max_in_flight_bytes: Option<usize>,

    /// Check the lock table's invariants after every entry, and stop if one is broken (slow; for tests)
    #[arg(
        long,
        env = "PALISADE_CHECK_INVARIANTS",
        hide = true,
        num_args = 0..=1,
        default_missing_value = "true",
        value_parser = values::boolean
    )]
    pub check_invariants: Option<bool>,

    /// Bootstrap a cluster of one node, for `palisaded dev --nodes 1`. Use `palisaded init` otherwise
    #[arg(long, hide = true)]
    pub alone: bool,

    /// Stop when standard input is closed, so that no node outlives the `palisaded dev` that started it
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,

    /// Append each entry that this node applies, with its outcome, to this file. The test harness uses it
    /// to resolve unknown outcomes
    #[arg(long, hide = true, value_name = "FILE")]
    pub record_applied: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// Settings of the node itself, with its name and its advertised addresses.
    pub node: Config,
    pub listen_http: SocketAddr,
    pub listen_peer: SocketAddr,
    pub listen_redis: Option<SocketAddr>,
    pub redis_must_expire: bool,
    pub redis_limit_ttl: bool,
    /// In bytes, or 0 for no limit. With `None`, the node asks its machine.
    pub memory_limit: Option<u64>,
    /// In bytes. `None` in the simulation, where a node keeps no record.
    pub record_limit: Option<u64>,
    /// Certificate and key for clients; `None` for plain HTTP.
    pub http_certificate: Option<(PathBuf, PathBuf)>,
    pub auth_file: Option<PathBuf>,
    pub initial_admin: Option<TokenHash>,
    pub issuer_access: IssuerAccess,
    /// Where to send traces, and how many requests to trace. `None` if nothing is traced.
    pub traces: Option<TraceConfig>,
    pub check_invariants: bool,
    pub stop_with_stdin: bool,
    pub record_applied: Option<PathBuf>,
    /// The flags, variables and keys of the file from which the other fields were made.
    given: ServeArgs,
}

impl ServeConfig {
    /// Empty for the default. It is not validated, because an invalid one does not prevent a start.
    pub fn log_level(&self) -> &str {
        self.given.log_level.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_insecure(&self) -> bool {
        self.given.insecure == Some(true)
    }

    /// Whether peers have no certificates, and nobody has declared them trusted.
    pub(crate) fn has_unverified_peers(&self) -> bool {
        self.node.security == PeerSecurity::Plaintext && !self.is_insecure()
    }

    /// Fails if this node has access tokens, and would bootstrap or join a cluster with unverified peers. Blocking.
    pub(crate) fn check_new_peers(&self) -> anyhow::Result<()> {
        let has_peers = matches!(self.node.start, Start::InitialPeers(_) | Start::Join(_));
        // The start reports an unusable data directory.
        let is_new = || matches!(self.node.has_cluster(), Ok(false));
        if self.given.requires_token() && self.has_unverified_peers() && has_peers && is_new() {
            bail!(
                "this node has access tokens, so it bootstraps or joins no cluster without TLS between peers: every \
                 process on this machine could become a member, and then read and change everything. {PROTECT_PEERS}"
            );
        }
        Ok(())
    }

    /// Returns the settings that differ in `new`, and that a running node cannot apply.
    pub fn changes_that_need_restart(&self, new: &Self) -> Vec<&'static str> {
        let mut changed = self.given.differences(&new.given);
        changed.retain(|name| *name != "log_level");
        changed
    }

    /// The files with certificates, keys and access tokens.
    pub fn named_files(&self) -> BTreeSet<PathBuf> {
        let mut files: BTreeSet<PathBuf> = self.auth_file.iter().cloned().collect();
        if let Some((chain, key)) = &self.http_certificate {
            files.extend([chain.clone(), key.clone()]);
        }
        if let PeerSecurity::MutualTls(tls) = &self.node.security {
            for pem in [&tls.certificate, &tls.key, &tls.ca] {
                if let Pem::File(path) = pem {
                    files.insert(path.clone());
                }
            }
        }
        files
    }

    /// Returns the settings that are usually the same on all nodes. The keys are those of the TOML file.
    pub fn common_settings(&self) -> BTreeMap<String, String> {
        let node = &self.node;
        let memory_limit = self.memory_limit.map(|bytes| bytes.to_string());
        let settings: [(&str, &dyn Display); 13] = [
            ("http_cert", &self.http_certificate.is_some()),
            ("peer_cert", &(node.security != PeerSecurity::Plaintext)),
            ("listen_redis", &self.listen_redis.is_some()),
            ("redis_must_expire", &self.redis_must_expire),
            ("redis_limit_ttl", &self.redis_limit_ttl),
            ("election_timeout_ms", &node.election_timeout.0.as_millis()),
            ("snapshot_after_entries", &node.snapshot_after_entries),
            ("snapshot_after_bytes", &node.snapshot_after_bytes),
            ("keep_entries", &node.keep_entries),
            ("max_in_flight_proposals", &node.max_in_flight_proposals),
            ("max_in_flight_bytes", &node.max_in_flight_bytes),
            ("free_space_floor", &node.free_space_floor_bytes),
            (
                "memory_limit",
                &memory_limit.as_deref().unwrap_or("default"),
            ),
        ];
        settings
            .map(|(name, value)| (name.to_owned(), value.to_string()))
            .into()
    }
}

/// Defines the methods of [`ServeArgs`] that visit each setting of the TOML file.
macro_rules! file_settings {
    ($($setting:ident)*) => {
        /// Takes each setting from the file, unless a flag or an environment variable has set it.
        fn merge_with_file(mut self, file: Self) -> Self {
            $(self.$setting = self.$setting.or(file.$setting);)*
            self
        }

        fn differences(&self, other: &Self) -> Vec<&'static str> {
            let differences = [$((self.$setting != other.$setting).then_some(stringify!($setting))),*];
            differences.into_iter().flatten().collect()
        }
    };
}

impl ServeArgs {
    fn from_file(path: &Path) -> anyhow::Result<Self> {
        toml_file::read_text(path)
            .and_then(|text| Self::from_toml(&text))
            .with_context(|| format!("--config {}", path.display()))
    }

    /// Reads the settings in a TOML file as if they were flags, so that the file accepts the same values as the flags.
    fn from_toml(text: &str) -> anyhow::Result<Self> {
        let table: BTreeMap<String, toml::Spanned<toml::Value>> = toml_file::parse(text)?;
        let command = Self::augment_args(clap::Command::new("palisaded").no_binary_name(true));
        let mut flags = Vec::new();
        for (key, value) in table {
            let name = key.replace('_', "-");
            // A flag that has no environment variable is not allowed in the file.
            let is_setting = |arg: &&clap::Arg| {
                arg.get_long() == Some(name.as_str()) && arg.get_env().is_some() && name != "config"
            };
            let Some(arg) = command.get_arguments().find(is_setting) else {
                bail!("unknown setting `{key}`; `palisaded serve --help` lists all");
            };
            let written = text.get(value.span());
            let value = match value.into_inner() {
                // Pass a number with a point on as it is written, because `5.000` may mean 5000.
                toml::Value::Float(_) => written.map(|number| number.replace('_', "")),
                toml::Value::Array(items) if arg.get_value_delimiter().is_some() => {
                    let items: Option<Vec<_>> = items.into_iter().map(as_text).collect();
                    items.map(|items| items.join(","))
                }
                value => as_text(value),
            };
            let value = value.with_context(|| format!("`{key}` has the wrong type"))?;
            flags.push(format!("--{name}={value}"));
        }
        command
            .mut_args(|arg| arg.env(None::<&str>))
            .try_get_matches_from(flags)
            .and_then(|settings| Self::from_arg_matches(&settings))
            .map_err(|error| {
                // The other lines of clap's message are advice for the command line.
                let message = error.to_string();
                let first_line = message.lines().next().unwrap_or_default();
                anyhow!("{}", first_line.trim_start_matches("error: "))
            })
    }

    pub(crate) fn with_config_file(path: &Path) -> Self {
        Self {
            config: Some(path.to_owned()),
            ..Self::default()
        }
    }

    /// Merges the flags with the file and the defaults, and validates the result.
    pub(crate) fn resolve(self) -> anyhow::Result<ServeConfig> {
        // Add the settings of the file, and then the defaults.
        let file = match &self.config {
            None => Self::default(),
            Some(path) => Self::from_file(path)?,
        };
        let settings = self.merge_with_file(file);
        let given = settings.clone();
        let on_loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let listen_http = settings
            .listen_http
            .unwrap_or_else(|| on_loopback(DEFAULT_HTTP_PORT));
        let listen_peer = settings
            .listen_peer
            .unwrap_or_else(|| on_loopback(DEFAULT_PEER_PORT));
        // Check the settings that depend on each other.
        let security = peer_security(&settings)?;
        let http_certificate = match (&settings.http_cert, &settings.http_key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
            _ => bail!("HTTPS requires both --http-cert and --http-key"),
        };
        settings.check_exposure(listen_http, listen_peer, &security)?;
        let initial_peers = parse_peers("--initial-peers", &settings.initial_peers)?;
        let member = settings.member(listen_http, listen_peer, initial_peers.as_deref())?;
        let start = settings.start(initial_peers)?;
        let data_dir = settings.data_dir.unwrap_or_else(|| DEFAULT_DATA_DIR.into());
        // Pass the settings of the Raft node on to `raft-core`.
        let mut node = Config::new(data_dir, member, start);
        node.security = security;
        node.allow_remote_plaintext = settings.insecure == Some(true);
        node.bootstrap_until = settings.bootstrap_until;
        // Without a setting, the library's default remains.
        macro_rules! set {
            ($($field:ident = $setting:ident)*) => {
                $(if let Some(value) = settings.$setting { node.$field = value; })*
            };
        }
        set! {
            stay_learner = learner
            snapshot_after_entries = snapshot_after_entries
            snapshot_after_bytes = snapshot_after_bytes
            keep_entries = keep_entries
            max_in_flight_proposals = max_in_flight_proposals
            max_in_flight_bytes = max_in_flight_bytes
            free_space_floor_bytes = free_space_floor
        }
        if let Some(ms) = settings.election_timeout_ms {
            if !(50..=60_000).contains(&ms) {
                bail!("--election-timeout-ms {ms} is not between 50 and 60000");
            }
            node.heartbeat_interval = Duration::from_millis(ms / 4);
            node.election_timeout = (Duration::from_millis(ms), Duration::from_millis(2 * ms));
        }
        if let Some(bytes @ 1..MIN_MEMORY_BYTES) = settings.memory_limit {
            bail!(
                "--memory-limit {bytes} is too small: it is in bytes, and must be 0 or at least {MIN_MEMORY_BYTES}"
            );
        }
        if let Some(bytes @ ..MIN_RECORD_BYTES) = settings.record_limit {
            bail!(
                "--record-limit {bytes} is too small: it is in bytes, and must be at least {MIN_RECORD_BYTES}"
            );
        }
        Ok(ServeConfig {
            node,
            listen_http,
            listen_peer,
            listen_redis: settings.listen_redis,
            redis_must_expire: settings.redis_must_expire.unwrap_or(false),
            redis_limit_ttl: settings.redis_limit_ttl.unwrap_or(false),
            memory_limit: settings.memory_limit,
            record_limit: Some(settings.record_limit.unwrap_or(DEFAULT_RECORD_BYTES)),
            http_certificate,
            auth_file: settings.auth_file,
            initial_admin: settings.initial_admin,
            issuer_access: IssuerAccess {
                authorities: settings.issuer_ca.unwrap_or_default(),
                credentials: settings.issuer_token_file.unwrap_or_default(),
            },
            traces: trace_config(
                settings.otlp_endpoint,
                settings.otlp_service_name,
                settings.trace_ratio,
            )?,
            check_invariants: settings.check_invariants.unwrap_or(false),
            stop_with_stdin: settings.stop_with_stdin,
            record_applied: settings.record_applied,
            given,
        })
    }

    file_settings! {
        name data_dir listen_http listen_peer listen_redis redis_must_expire redis_limit_ttl
        advertise_http advertise_peer
        initial_peers bootstrap_until join learner peer_cert peer_key peer_ca http_cert http_key auth_file initial_admin
        issuer_ca issuer_token_file insecure
        snapshot_after_entries snapshot_after_bytes election_timeout_ms keep_entries max_in_flight_proposals
        max_in_flight_bytes free_space_floor memory_limit record_limit otlp_endpoint otlp_service_name trace_ratio
        log_level check_invariants
    }

    fn requires_token(&self) -> bool {
        self.auth_file.is_some() || self.initial_admin.is_some()
    }

    /// Rejects addresses at which strangers could change the locks.
    fn check_exposure(
        &self,
        listen_http: SocketAddr,
        listen_peer: SocketAddr,
        security: &PeerSecurity,
    ) -> anyhow::Result<()> {
        if self.insecure == Some(true) {
            return Ok(());
        }
        let for_clients = [
            ("--listen-http", Some(listen_http)),
            ("--listen-redis", self.listen_redis),
        ];
        let mut exposed = for_clients
            .into_iter()
            .filter_map(|(flag, address)| Some((flag, address?)))
            .filter(|(_, address)| !address.ip().is_loopback());
        if !(self.http_cert.is_some() && self.requires_token())
            && let Some((flag, address)) = exposed.next()
        {
            bail!(
                "{flag} {address} is not a loopback address, so anyone who can reach it can acquire \
                 and release locks. Set --http-cert, --http-key, and --initial-admin or --auth-file, \
                 listen on 127.0.0.1, or set --insecure if the network is trusted"
            );
        }
        if !listen_peer.ip().is_loopback() && *security == PeerSecurity::Plaintext {
            bail!(
                "--listen-peer {listen_peer} is not a loopback address, so without TLS anyone who can \
                 reach it can read and change everything. Set --peer-cert, --peer-key and --peer-ca, or \
                 --insecure if the network is trusted"
            );
        }
        Ok(())
    }

    fn member(
        &self,
        listen_http: SocketAddr,
        listen_peer: SocketAddr,
        initial_peers: Option<&[String]>,
    ) -> anyhow::Result<Member> {
        // If `initial_peers` lists this node as `localhost`, the node must advertise the same name.
        let as_localhost = format!("localhost:{}", listen_peer.port());
        let listed_as_localhost = listen_peer.ip().is_loopback()
            && initial_peers.is_some_and(|peers| peers.contains(&as_localhost));
        let advertise_peer = self
            .advertise_peer
            .clone()
            .or_else(|| listed_as_localhost.then_some(as_localhost));
        let peer_address = advertised_address("--advertise-peer", advertise_peer, listen_peer)?;
        let service_address =
            advertised_address("--advertise-http", self.advertise_http.clone(), listen_http)?;
        match self.name.clone().unwrap_or_else(|| peer_address.clone()) {
            name if name.is_empty() => {
                bail!("--name is empty: set a name, or omit it to use the advertised peer address")
            }
            name => Ok(Member {
                name,
                service_address,
                peer_address,
            }),
        }
    }

    fn start(&self, initial_peers: Option<Vec<String>>) -> anyhow::Result<Start> {
        match (initial_peers, parse_peers("--join", &self.join)?) {
            (None, None) if self.alone => Ok(Start::Alone),
            (None, None) => Ok(Start::Existing),
            (None, Some(members)) => Ok(Start::Join(members)),
            (Some(_), None) if self.learner == Some(true) => bail!(
                "--learner requires --join: the initial peers of a new cluster are all voters"
            ),
            (Some(peers), None) => Ok(Start::InitialPeers(peers)),
            (Some(_), Some(_)) => bail!(
                "--initial-peers and --join are both set. Set --initial-peers to bootstrap a new \
                 cluster, or --join to join a running one"
            ),
        }
    }
}

fn trace_config(
    endpoint: Option<String>,
    service_name: Option<String>,
    ratio: Option<f64>,
) -> anyhow::Result<Option<TraceConfig>> {
    // An empty environment variable counts as not set.
    let collector = endpoint
        .filter(|endpoint| !endpoint.is_empty())
        .map(|endpoint| parse_collector(&endpoint).context("--otlp-endpoint"))
        .transpose()?;
    let ratio = match ratio {
        Some(ratio) if !(0.0..=1.0).contains(&ratio) => {
            if collector.is_some() {
                bail!("--trace-ratio {ratio} is not between 0 and 1");
            }
            // A collector that the platform names must not keep a node from starting.
            tracing::warn!("--trace-ratio {ratio} is ignored, because it is not between 0 and 1");
            None
        }
        ratio => ratio,
    };
    let flags = TraceFlags {
        collector,
        service_name,
        ratio,
    };
    Ok(TraceConfig::resolve(flags, &|name| {
        std::env::var(name).ok()
    }))
}

fn peer_security(settings: &ServeArgs) -> anyhow::Result<PeerSecurity> {
    let files = [
        ("--peer-cert", &settings.peer_cert),
        ("--peer-key", &settings.peer_key),
        ("--peer-ca", &settings.peer_ca),
    ];
    match files.map(|(_, file)| file) {
        [None, None, None] => Ok(PeerSecurity::Plaintext),
        [Some(certificate), Some(key), Some(ca)] => Ok(PeerSecurity::MutualTls(MutualTls {
            certificate: Pem::File(certificate.clone()),
            key: Pem::File(key.clone()),
            ca: Pem::File(ca.clone()),
        })),
        _ => {
            let missing = files
                .iter()
                .filter(|(_, file)| file.is_none())
                .map(|(flag, _)| flag)
                .join(" and ");
            bail!(
                "{missing} missing: TLS between peers requires --peer-cert, --peer-key and --peer-ca"
            )
        }
    }
}

fn as_text(value: toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text),
        toml::Value::Array(_) | toml::Value::Table(_) => None,
        other => Some(other.to_string()),
    }
}

/// Returns the data directory: `given` (a flag or variable), else the one in the file `config`, else the default.
pub(crate) fn data_directory(
    given: Option<&Path>,
    config: Option<&Path>,
) -> anyhow::Result<PathBuf> {
    let in_file = match (given, config) {
        (None, Some(config)) => ServeArgs::from_file(config)?.data_dir,
        _ => None,
    };
    Ok(given
        .map(Path::to_owned)
        .or(in_file)
        .unwrap_or_else(|| DEFAULT_DATA_DIR.into()))
}

fn parse_peers(flag: &str, given: &Option<Vec<String>>) -> anyhow::Result<Option<Vec<String>>> {
    let given = given.as_deref().unwrap_or_default();
    host_ports(given).with_context(|| flag.to_owned())
}

fn advertised_address(
    flag: &str,
    given: Option<String>,
    listen: SocketAddr,
) -> anyhow::Result<String> {
    match given {
        Some(address) => host_port(&address).with_context(|| flag.to_owned()),
        None if listen.ip().is_unspecified() => bail!(
            "{flag} is required, because {listen} is a wildcard address. Set it to a reachable address of this host"
        ),
        None => Ok(listen.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_inputs::rows;

    fn from_file(lines: &str) -> anyhow::Result<ServeConfig> {
        from_file_and(lines, ServeArgs::default())
    }

    fn from_file_and(lines: &str, flags: ServeArgs) -> anyhow::Result<ServeConfig> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lines).unwrap();
        let config = Some(file.path().to_owned());
        ServeArgs { config, ..flags }.resolve()
    }

    #[test]
    fn defaults_are_loopback_and_the_documented_ports() {
        let config = ServeArgs::default().resolve().unwrap();
        assert_eq!(config.listen_http.to_string(), "127.0.0.1:7101");
        assert_eq!(config.node.member.peer_address, "127.0.0.1:7201");
        assert_eq!(config.node.data_directory, PathBuf::from("./palisade-data"));
    }

    #[test]
    fn resolve_prefers_flags_to_the_file_to_defaults() {
        let flags = ServeArgs {
            name: Some("from-flag".to_owned()),
            ..ServeArgs::default()
        };
        let lines = "name = 'from-file'\ndata_dir = '/from/file'\nkeep_entries = 7\nelection_timeout_ms = 400";
        let node = from_file_and(lines, flags).unwrap().node;
        assert_eq!(node.member.name, "from-flag");
        assert_eq!(node.data_directory, PathBuf::from("/from/file"));
        assert_eq!(node.keep_entries, 7);
        assert_eq!(node.heartbeat_interval, Duration::from_millis(100));
    }

    #[test]
    fn resolve_accepts_safe_settings() {
        for lines in [
            "listen_http = '0.0.0.0:7101'\ninsecure = true\nadvertise_http = 'a.example:7101'",
            "listen_peer = '10.0.0.1:7201'\npeer_cert = 'a.crt'\npeer_key = 'a.key'\npeer_ca = 'ca.crt'",
            // From empty environment variables.
            "join = ['']\notlp_endpoint = ''",
            "otlp_endpoint = 'http://collector'",
        ] {
            from_file(lines).unwrap();
        }
    }

    /// Each row has settings as people type them, and then the same settings in plain form. `&` begins a new line.
    const TYPED: &str = r#"
        name = '"a"'                                  | name = 'a'
        data-dir = '"/no/such"'                       | data_dir = '/no/such'
        listen_http = 'localhost:7401'                | listen_http = '127.0.0.1:7401'
        listen_peer = ' 127.0.0.1:7401 '              | listen_peer = '127.0.0.1:7401'
        listen_redis = 'http://127.0.0.1:7401'        | listen_redis = '127.0.0.1:7401'
        advertise_http = 'http://a:7101'              | advertise_http = 'a:7101'
        advertise_http = 'HTTPS://a:7101/'            | advertise_http = 'a:7101'
        advertise_peer = "'a:7201'"                   | advertise_peer = 'a:7201'
        initial_peers = ['localhost:7201', 'a:7202']  | initial_peers = ['localhost:7201', 'a:7202'] & advertise_peer = 'localhost:7201'
        initial_peers = 'a:1, b:2'                    | initial_peers = ['a:1', 'b:2']
        initial_peers = '"a:1,b:2,"'                  | initial_peers = ['a:1', 'b:2']
        initial_peers = 'a:1 b:2'                     | initial_peers = ['a:1', 'b:2']
        join = ['a:1,', 'http://b:2']                 | join = ['a:1', 'b:2']
        insecure = 'yes' & listen_http = '10.0.0.1:1' | insecure = true & listen_http = '10.0.0.1:1'
        redis_must_expire = 'True'                    | redis_must_expire = true
        redis_must_expire = 1                         | redis_must_expire = true
        snapshot_after_bytes = 2.68435456e+08         | snapshot_after_bytes = 268435456
        election_timeout_ms = '400'                   | election_timeout_ms = 400
        otlp_endpoint = 'http://a:4318/v1/traces'     | otlp_endpoint = 'http://a:4318'
        otlp_endpoint = '"http://a"' & trace_ratio = '0.5' | otlp_endpoint = 'http://a' & trace_ratio = 0.5
        bootstrap_until = 2027-01-31T08:00:00Z        | bootstrap_until = '2027-01-31 09:30:00+01:30'
        bootstrap_until = '"2027-01-31"'              | bootstrap_until = 2027-02-01T00:00:00
        peer_cert = '"a"' & peer_key = 'b ' & peer_ca = 'c' | peer_cert = 'a' & peer_key = 'b' & peer_ca = 'c'"#;

    #[test]
    fn from_file_accepts_what_people_type() {
        for case in TYPED.trim().lines() {
            let (typed, plain) = case.split_once(" | ").unwrap();
            let read = |lines: &str| {
                let lines = lines.trim().replace(" & ", "\n");
                let mut config = from_file(&format!("\u{feff}{lines}")).unwrap();
                config.given = ServeArgs::default();
                format!("{config:?}")
            };
            assert_eq!(read(typed), read(plain), "{case}");
        }
    }

    #[test]
    fn from_file_reads_numbers_like_the_shared_table() {
        let table = include_str!("../../../../tests/support/inputs/whole-numbers.json");
        for row in rows(table, "setting") {
            let lines = format!("snapshot_after_bytes = {}", row.text());
            let read = from_file(&lines).map(|config| config.node.snapshot_after_bytes);
            row.check(read.map_err(|error| format!("{error:#}")));
        }
    }

    #[test]
    fn data_dir_keeps_the_quotes_of_an_existing_directory() {
        let mut name = tempfile::Builder::new();
        let folder = name.prefix("'").suffix("'").tempdir_in(".").unwrap();
        let name = folder.path().file_name().unwrap().to_str().unwrap();
        let lines = format!("data_dir = {name:?}");
        let kept = from_file(&lines).unwrap().node.data_directory;
        assert_eq!(kept, PathBuf::from(name));
    }

    #[test]
    fn packaged_file_has_an_example_of_three_nodes() {
        let packaged = include_str!("../../../../lock-service/deploy/systemd/palisaded.toml");
        let alone = from_file(packaged).unwrap();
        let data_dir = PathBuf::from("/var/lib/palisade");
        assert_eq!(alone.node.data_directory, data_dir);
        assert!(matches!(alone.node.start, Start::Existing));
        let (above, below) = packaged.split_once("all lines below").unwrap();
        let (end_of_line, below) = below.split_once('\n').unwrap();
        let mut below = below.lines().map(|line| line.trim_start_matches('#'));
        let lines = format!("{above}{end_of_line}\n{}", below.join("\n"));
        let node = from_file(&lines).unwrap().node;
        assert!(matches!(&node.start, Start::InitialPeers(peers) if peers.len() == 3));
        assert!(matches!(node.security, PeerSecurity::MutualTls(_)));
    }

    #[test]
    fn resolve_names_settings_that_are_wrong_or_unsafe() {
        let cases = "
            data_dri = '/typo'                              | data_dri
            name = ''                                       | --name
            listen_http = '0.0.0.0:7101'                    | --listen-http
            listen_redis = '10.0.0.1:7301'                  | --listen-redis
            listen_http = '0.0.0.0:7101' & insecure = true  | --advertise-http is required
            listen_peer = '10.0.0.1:7201'                   | --peer-cert
            peer_cert = 'a.crt'                             | --peer-key and --peer-ca missing
            http_cert = 'a.crt'                             | --http-key
            initial_peers = ['a:1', 'foo']                  | --initial-peers: `foo`
            join = ['a:1', 'b']                             | --join: `b`
            initial_peers = ['a/b:1']                       | --initial-peers: `a/b:1`
            advertise_http = 'http://a'                     | --advertise-http: `http://a`
            listen_http = '127.0.0.1'                       | for example 127.0.0.1:7101
            listen_http = 'db1.example:7101'                | --listen-http
            snapshot_after_bytes = '256MiB'                 | --snapshot-after-bytes
            learner = 'maybe'                               | --learner
            data_dir = '~/no-such-folder'                   | only shells replace `~`
            advertise_http = '::1:7191'                     | [::1]:7191
            advertise_peer = '2001:db8::5'                  | [::1]:7201
            bootstrap_until = '1d'                          | 2027-01-31T08:00:00Z
            bootstrap_until = '08:00:00'                    | 2027-01-31T08:00:00Z
            name = ['a']                                    | `name`
            alone = true                                    | `alone`
            config = 'a'                                    | `config`
            initial_peers = ['a:1'] & join = ['a:1']        | --join
            initial_peers = ['a:1'] & learner = true        | --learner
            election_timeout_ms = 49                        | --election-timeout-ms
            election_timeout_ms = 60001                     | --election-timeout-ms
            otlp_endpoint = 'grpc://a:4317'                 | http://127.0.0.1:4318
            otlp_endpoint = 'https://me:secret@a'           | http://127.0.0.1:4318
            otlp_endpoint = 'http://'                       | http://127.0.0.1:4318
            otlp_endpoint = '::'                            | http://127.0.0.1:4318
            otlp_endpoint = 'http://a' & trace_ratio = 1.5  | --trace-ratio";
        for case in cases.trim().lines() {
            let (lines, expected) = case.trim().split_once(" | ").unwrap();
            let error = format!("{:#}", from_file(&lines.replace(" & ", "\n")).unwrap_err());
            assert!(error.contains(expected.trim()), "{case}: {error}");
        }
    }
}
