//! Flags, TLS, and the HTTP server. Nothing here depends on the state machine.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use axum::Router;
use axum::routing::get;
use clap::{Args, Parser};
use metrics_exporter_prometheus::PrometheusBuilder;
use raft_core::{Config, Member, MutualTls, PeerSecurity, Pem, RaftNode, Start};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// How long a request waits for the cluster.
const TIME_LIMIT: Duration = Duration::from_secs(5);

pub fn deadline() -> Instant {
    Instant::now() + TIME_LIMIT
}

#[allow(
    clippy::disallowed_methods,
    reason = "TTLs and backups need the wall clock"
)]
pub fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_millis() as u64
}

/// A replicated key-value store
#[derive(Parser)]
pub enum Cli {
    /// Run a node
    Serve(Box<Settings>),
    /// Make the data directory of a new cluster's first node from a backup
    Restore {
        /// The file from GET /backup
        backup: PathBuf,
        /// The data directory, which must be new or empty
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Args)]
pub struct Settings {
    /// Human-readable name of this node
    #[arg(long)]
    name: String,
    /// The directory for this node's log and snapshots
    #[arg(long)]
    data: PathBuf,
    /// Where to serve clients. Whoever reaches this port can read and change everything
    #[arg(long, default_value = "127.0.0.1:8000")]
    http: SocketAddr,
    /// The HOST:PORT at which the other nodes reach this node
    #[arg(long)]
    peer: String,
    /// Where to listen for the other nodes [default: --peer]
    #[arg(long)]
    listen_peer: Option<String>,
    /// At the first start: bootstrap a cluster of these peers. Give every node the same list
    #[arg(long, value_delimiter = ',', conflicts_with = "join")]
    initial_peers: Option<Vec<String>>,
    /// At the first start: join the cluster of these peers
    #[arg(long, value_delimiter = ',')]
    join: Option<Vec<String>>,
    /// At the first start: bootstrap a cluster of only this node
    #[arg(long, conflicts_with_all = ["initial_peers", "join"])]
    alone: bool,
    /// The directory with ca.crt, NAME.crt and NAME.key, for mutual TLS between the nodes
    #[arg(long, required_unless_present = "plaintext")]
    tls: Option<PathBuf>,
    /// Do not protect the connections between the nodes. Only for a trusted network
    #[arg(long, conflicts_with = "tls")]
    plaintext: bool,
}

pub fn start_logging() {
    // The library explains what matters. openraft, on which it is built, would report every election in detail.
    let levels = Targets::new()
        .with_default(LevelFilter::INFO)
        .with_target("openraft", LevelFilter::OFF);
    let log = tracing_subscriber::fmt().with_ansi(false).finish();
    log.with(levels).init();
}

/// Returns the route `/metrics`. Call this before the node starts, or nothing is recorded.
pub fn export_metrics() -> Result<Router> {
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let samples = metrics.clone();
    // Without this, the samples of histograms pile up while nobody scrapes.
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            samples.run_upkeep();
        }
    });
    Ok(Router::new().route("/metrics", get(async move || metrics.render())))
}

/// Serves clients until the node fails, or until SIGTERM or Ctrl-C. `leader_task` runs while this node is the leader.
pub async fn serve<F: Future<Output = ()>>(
    node: &RaftNode,
    listener: TcpListener,
    routes: Router,
    leader_task: impl FnMut(u64) -> F,
) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let stopping = CancellationToken::new();
    let server =
        axum::serve(listener, routes).with_graceful_shutdown(stopping.clone().cancelled_owned());
    let server = tokio::spawn(server.into_future());
    let outcome = tokio::select! {
        () = node.while_leader(leader_task) => Ok(()),
        why = node.wait_for_failure() => Err(anyhow!("this node has failed: {why}")),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    };

    // Answer the open requests. Then `stop` hands the leadership over and closes the log.
    stopping.cancel();
    if tokio::time::timeout(TIME_LIMIT, server).await.is_err() {
        tracing::warn!("some clients get no response");
    }
    let stopped = node.stop().await.context("cannot close the log");
    outcome.and(stopped)
}

/// Returns the node's configuration, the listener for its peers, and the listener for its clients.
pub async fn configure(settings: Settings) -> Result<(Config, TcpListener, TcpListener)> {
    let for_clients = TcpListener::bind(settings.http)
        .await
        .with_context(|| format!("cannot listen for clients on {}", settings.http))?;
    let address = settings.listen_peer.as_ref().unwrap_or(&settings.peer);
    let for_peers = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen for peers on {address}"))?;
    // A node that has data ignores this, so a restart can use the same flags.
    let start = match (settings.initial_peers, settings.join) {
        (Some(peers), _) => Start::InitialPeers(peers),
        (None, Some(peers)) => Start::Join(peers),
        (None, None) if settings.alone => Start::Alone,
        (None, None) => Start::Existing,
    };
    let member = Member::new(&settings.name, settings.peer);
    let mut config = Config::new(settings.data, member, start);
    if let Some(directory) = settings.tls {
        config.security = mutual_tls(&directory, &settings.name);
    }
    config.allow_remote_plaintext = settings.plaintext;
    Ok((config, for_peers, for_clients))
}

fn mutual_tls(directory: &Path, name: &str) -> PeerSecurity {
    PeerSecurity::MutualTls(MutualTls {
        certificate: Pem::File(directory.join(format!("{name}.crt"))),
        key: Pem::File(directory.join(format!("{name}.key"))),
        ca: Pem::File(directory.join("ca.crt")),
    })
}
