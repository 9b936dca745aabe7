//! Starts a node with the store, or restores one from a backup.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::extract::State;
use clap::Parser;
use raft_core::{Node, Sessions};

use crate::expiry::remove_expired_keys;
use crate::server::{self, Cli, Settings};
use crate::store::Store;

/// `Sessions` wraps the store, and recognises commands that a client sends again.
pub type KvNode = Node<Sessions<Store>>;
pub type App = State<Arc<KvNode>>;
pub type Routes = Router<Arc<KvNode>>;

/// Does what the command line says.
pub async fn run(routes: Routes) -> Result<()> {
    server::start_logging();
    match Cli::parse() {
        Cli::Serve(settings) => serve(*settings, routes).await,
        Cli::Restore { backup, data } => restore(&backup, &data),
    }
}

async fn serve(settings: Settings, routes: Routes) -> Result<()> {
    let metrics = server::export_metrics()?;
    let (config, for_peers, for_clients) = server::configure(settings).await?;
    let machine = Sessions::new(Store::default());
    // This returns when the node is a member of a cluster. A new node waits for its peers.
    let node = Arc::new(Node::open(config, for_peers, machine, ()).await?);
    let routes = routes.with_state(node.clone()).merge(metrics);
    server::serve(&node, for_clients, routes, |term| {
        remove_expired_keys(&node, term)
    })
    .await
}

fn restore(backup: &Path, data: &Path) -> Result<()> {
    let machine = Sessions::new(Store::default());
    let restored = raft_core::restore(backup, data, &machine, |_, _, _, _| Ok(()))?;
    tracing::info!(cluster = %restored.cluster, "restored; start a node here, and let the others join it");
    Ok(())
}
