//! Runs a node with the program's `Store`, or restores a backup.

use std::future::pending;
use std::sync::Arc;

use anyhow::Result;
use clap::Parser;
use raft_core::disk::{self, DiskNode};

use crate::routes;
use crate::server::{self, Cli, Settings};
use crate::store::Store;

pub async fn run() -> Result<()> {
    server::start_logging();
    match Cli::parse() {
        Cli::Serve(settings) => serve(*settings).await,
        Cli::Restore { backup, data } => {
            let restored = disk::restore::<Store>(&backup, &data)?;
            tracing::info!(cluster = %restored.cluster, "restored; start a node here, and let the others join it");
            Ok(())
        }
    }
}

async fn serve(settings: Settings) -> Result<()> {
    let metrics = server::export_metrics()?;
    let (config, for_peers, for_clients) = server::configure(settings).await?;
    let node = Arc::new(DiskNode::open(config, for_peers, Store::open, ()).await?);
    let routes = routes::routes().with_state(node.clone()).merge(metrics);
    server::serve(&node, for_clients, routes, |_| pending()).await
}
