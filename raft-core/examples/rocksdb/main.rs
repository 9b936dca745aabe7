//! A replicated key-value store whose state stays on disk. `store.rs` is the state machine, and this file starts a node.

mod commands;
mod routes;
mod store;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Parser};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use raft_core::disk::{self, DiskNode};
use raft_core::{Config, Member, MutualTls, PeerSecurity, Pem, Start};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::store::Store;

#[derive(Parser)]
enum Cli {
    /// Run a node
    Serve(Box<Settings>),
    /// Make the data directory of a new cluster's first node from a backup
    Restore {
        backup: PathBuf,
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Args)]
struct Settings {
    #[arg(long)]
    name: String,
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
    /// At the first start: bootstrap a cluster of these peers
    #[arg(long, value_delimiter = ',', group = "start")]
    initial_peers: Option<Vec<String>>,
    /// At the first start: join the cluster of these peers
    #[arg(long, value_delimiter = ',', group = "start")]
    join: Option<Vec<String>>,
    /// At the first start: bootstrap a cluster of only this node
    #[arg(long, group = "start")]
    alone: bool,
    /// The directory with ca.crt, NAME.crt and NAME.key, for mutual TLS between the nodes
    #[arg(long, required_unless_present = "plaintext")]
    tls: Option<PathBuf>,
    /// Do not protect the connections between the nodes. Only for a trusted network
    #[arg(long, conflicts_with = "tls")]
    plaintext: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let log = tracing_subscriber::fmt().with_ansi(false).finish();
    log.with("info,openraft=off".parse::<Targets>()?).init();
    match Cli::parse() {
        Cli::Serve(settings) => serve(*settings).await,
        Cli::Restore { backup, data } => Ok(disk::restore::<Store>(&backup, &data).map(drop)?),
    }
}

async fn serve(settings: Settings) -> Result<()> {
    let metrics = PrometheusBuilder::new().install_recorder()?;
    tokio::spawn(drain_samples(metrics.clone()));
    let for_clients = TcpListener::bind(settings.http).await.context("--http")?;
    let address = settings.listen_peer.as_ref().unwrap_or(&settings.peer);
    let for_peers = TcpListener::bind(address).await.context("--listen-peer")?;
    let config = configure(settings);
    let node = Arc::new(DiskNode::open(config, for_peers, Store::open, ()).await?);

    let routes = routes::routes(metrics).with_state(node.clone());
    let mut terminate = signal(SignalKind::terminate())?;
    let outcome = tokio::select! {
        served = axum::serve(for_clients, routes) => served.context("cannot serve clients"),
        why = node.wait_for_failure() => Err(anyhow!("this node has failed: {why}")),
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    outcome.and(node.stop().await.context("cannot close the log"))
}

fn configure(settings: Settings) -> Config {
    let start = match (settings.initial_peers, settings.join) {
        (Some(peers), _) => Start::InitialPeers(peers),
        (None, Some(peers)) => Start::Join(peers),
        (None, None) if settings.alone => Start::Alone,
        (None, None) => Start::Existing,
    };
    let name = settings.name;
    let mut config = Config::new(settings.data, Member::new(&name, settings.peer), start);
    config.allow_remote_plaintext = settings.plaintext;
    if let Some(directory) = settings.tls {
        config.security = PeerSecurity::MutualTls(MutualTls {
            certificate: Pem::File(directory.join(format!("{name}.crt"))),
            key: Pem::File(directory.join(format!("{name}.key"))),
            ca: Pem::File(directory.join("ca.crt")),
        });
    }
    config
}

/// Without this, the samples of histograms pile up while nobody scrapes.
async fn drain_samples(metrics: PrometheusHandle) {
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        metrics.run_upkeep();
    }
}
