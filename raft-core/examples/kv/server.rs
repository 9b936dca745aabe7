//! Flags, TLS, and the start and stop of a node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use axum::Router;
use clap::{Args, Parser};
use raft_core::{Config, Member, MutualTls, Node, PeerSecurity, Pem, Sessions, Start};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::expiry;
use crate::store::Store;

/// `Sessions` wraps the store, and recognises commands that a client sends again.
pub type KvNode = Node<Sessions<Store>>;
pub type Routes = Router<Arc<KvNode>>;

/// How long a request waits for the cluster.
const TIME_LIMIT: Duration = Duration::from_secs(5);

pub fn deadline() -> Instant {
    Instant::now() + TIME_LIMIT
}

/// A replicated key-value store
#[derive(Parser)]
enum Cli {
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
struct Settings {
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
    /// Do not protect the connections between the nodes
    #[arg(long, conflicts_with = "tls")]
    plaintext: bool,
}

/// Does what the command line says.
pub async fn run(routes: Routes) -> Result<()> {
    // The library explains what matters. openraft, on which it is built, would report every election in detail.
    let levels = Targets::new()
        .with_default(LevelFilter::INFO)
        .with_target("openraft", LevelFilter::OFF);
    let log = tracing_subscriber::fmt().with_ansi(false).finish();
    log.with(levels).init();
    match Cli::parse() {
        Cli::Serve(settings) => serve(*settings, routes).await,
        Cli::Restore { backup, data } => restore(&backup, &data),
    }
}

/// Runs a node until it fails, or until SIGTERM or Ctrl-C.
async fn serve(settings: Settings, routes: Routes) -> Result<()> {
    let listener = TcpListener::bind(settings.http)
        .await
        .with_context(|| format!("cannot listen for clients on {}", settings.http))?;
    let node = Arc::new(start_node(settings).await?);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let stopping = CancellationToken::new();
    let server = axum::serve(listener, routes.with_state(node.clone()))
        .with_graceful_shutdown(stopping.clone().cancelled_owned());
    let server = tokio::spawn(server.into_future());
    let outcome = tokio::select! {
        () = node.while_leader(|term| expiry::remove_expired_keys(&node, term)) => Ok(()),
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

/// Returns when the node is a member of a cluster. A new node waits for its peers.
async fn start_node(settings: Settings) -> Result<KvNode> {
    let address = settings.listen_peer.as_ref().unwrap_or(&settings.peer);
    let listener = TcpListener::bind(address)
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
    let machine = Sessions::new(Store::default());
    Ok(Node::open(config, listener, machine, ()).await?)
}

fn mutual_tls(directory: &Path, name: &str) -> PeerSecurity {
    PeerSecurity::MutualTls(MutualTls {
        certificate: Pem::File(directory.join(format!("{name}.crt"))),
        key: Pem::File(directory.join(format!("{name}.key"))),
        ca: Pem::File(directory.join("ca.crt")),
    })
}

fn restore(backup: &Path, data: &Path) -> Result<()> {
    let machine = Sessions::new(Store::default());
    let restored = raft_core::restore(backup, data, &machine, |_, _, _, _| Ok(()))?;
    tracing::info!(cluster = %restored.cluster, "restored; start a node here, and let the others join it");
    Ok(())
}
