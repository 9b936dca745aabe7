//! Measures the library with the stores of the examples: the speed of writes, the cost of a large state, or a new member.
//!
//! The nodes run in this process and talk over loopback, without TLS. They sync their logs, all to the same disk.
#![expect(clippy::print_stdout, reason = "the figures are its output")]

#[path = "../examples/sqlite/commands.rs"]
mod commands;
mod join;
#[path = "../examples/kv/store.rs"]
mod kv;
mod nodes;
#[path = "../examples/rocksdb/store.rs"]
mod rocksdb;
#[path = "../examples/sqlite/store.rs"]
mod sqlite;
mod state;
mod writes;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::Parser;
use futures::future::try_join_all;

use crate::nodes::AnyNode;

/// Measures writes per second and latency on three nodes, what a large state costs one node, or how a fourth node joins
#[derive(Parser)]
struct Settings {
    /// Where to make a temporary directory for the nodes. It should be on a disk, which /tmp may not be
    #[arg(long, default_value = ".")]
    folder: PathBuf,
    /// How often to measure each number of proposers
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// How long each measurement takes
    #[arg(long, default_value = "5s")]
    time: humantime::Duration,
    /// Measure instead what a state with this many megabytes of values costs, such as 1000
    #[arg(long, conflicts_with_all = ["rounds", "time"])]
    state_mb: Option<NonZeroUsize>,
    /// Keep the state in SQLite instead of in memory
    #[arg(long)]
    on_disk: bool,
    /// Measure instead how a new member joins this many megabytes of values in SQLite, such as 500
    #[arg(long, conflicts_with_all = ["rounds", "state_mb"])]
    join_mb: Option<NonZeroUsize>,
    /// Let the new member join a state in RocksDB
    #[arg(long, requires = "join_mb", conflicts_with = "on_disk")]
    rocksdb: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let settings = Settings::parse();
    let folder = tempfile::tempdir_in(&settings.folder).context("cannot use --folder")?;
    if let Some(megabytes) = settings.state_mb {
        return state::measure(folder.path(), megabytes.get(), settings.on_disk).await;
    }
    if let Some(megabytes) = settings.join_mb.map(NonZeroUsize::get) {
        let (folder, time) = (folder.path(), *settings.time);
        return if settings.rocksdb {
            join::measure(folder, megabytes, time, rocksdb::Store::open).await
        } else {
            join::measure(folder, megabytes, time, sqlite::Store::open).await
        };
    }
    let open = async |config, listener| AnyNode::open(config, listener, settings.on_disk).await;
    let nodes = Arc::new(nodes::start_three(folder.path(), open).await?);
    let shared = nodes.clone();
    let put = move |key, value| {
        let nodes = shared.clone();
        async move { nodes[0].put(key, value).await.map(drop) }
    };
    writes::measure(settings.rounds.get(), *settings.time, put).await?;
    try_join_all(nodes.iter().map(|node| node.stop())).await?;
    Ok(())
}
