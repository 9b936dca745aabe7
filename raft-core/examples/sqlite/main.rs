//! A replicated key-value store in SQLite, whose state stays on disk. `store.rs` is the state machine.
//!
//! It runs like the example `kv`, and shares the files that do not depend on the state machine. It has no TTLs, deletions
//! or long polls. `../kv/adapter.py` tests it under faults, if `KV_PROGRAM` is the path of this program.

#[path = "../kv/admin.rs"]
mod admin;
#[path = "../kv/failure.rs"]
mod failure;
mod routes;
#[path = "../kv/server.rs"]
mod server;
mod store;

use std::future::pending;
use std::sync::Arc;

use anyhow::Result;
use clap::Parser;
use raft_core::disk::{self, DiskNode};

use crate::server::{Cli, Settings};
use crate::store::Store;

#[tokio::main]
async fn main() -> Result<()> {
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
