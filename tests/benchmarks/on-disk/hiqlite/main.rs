//! Measures hiqlite as `benchmark --on-disk` measures raft-core: three nodes in this process, with the same table, statement
//! and load. Its log is synced before each acknowledgement, as ours is. The argument is the seconds of each measurement.

#[path = "../../../../raft-core/benchmark/writes.rs"]
mod writes;

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use hiqlite::{LogSync, Node, NodeConfig};

const CREATE: &str = "CREATE TABLE items (key TEXT PRIMARY KEY, value TEXT NOT NULL)";
const UPSERT: &str = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2";
const START_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> Result<()> {
    let seconds = std::env::args()
        .nth(1)
        .context("give the seconds")?
        .parse()?;
    let folder = tempfile::tempdir_in(".")?;
    let nodes = free_addresses()?;
    let starting = nodes.iter().map(|node| {
        hiqlite::start_node(NodeConfig {
            node_id: node.id,
            nodes: nodes.clone(),
            listen_addr_api: "127.0.0.1".into(),
            listen_addr_raft: "127.0.0.1".into(),
            data_dir: format!("{}/{}", folder.path().display(), node.id).into(),
            wal_sync: LogSync::Immediate,
            secret_raft: "only for this benchmark".into(),
            secret_api: "only for this benchmark".into(),
            ..NodeConfig::default()
        })
    });
    let clients = try_join_all(starting).await?;
    for client in &clients {
        client.wait_until_healthy_db_timeout(START_TIMEOUT).await?;
    }
    let metrics = clients[0].metrics_db().await?;
    let voters = metrics.membership_config.voter_ids().count();
    anyhow::ensure!(voters == nodes.len(), "the cluster has {voters} voters");
    let leader = metrics.current_leader.context("there is no leader")?;
    let leader = clients[leader as usize - 1].clone();
    leader.execute(CREATE, Vec::new()).await?;
    let put = move |key: String, value: String| {
        let leader = leader.clone();
        async move {
            leader
                .execute(UPSERT, vec![key.into(), value.into()])
                .await?;
            Ok(())
        }
    };
    writes::measure(1, Duration::from_secs(seconds), put).await?;
    folder.close()?;
    // A graceful shutdown of hiqlite takes many seconds.
    std::process::exit(0)
}

fn free_addresses() -> Result<Vec<Node>> {
    let mut reserved = Vec::new();
    let mut address = || {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        reserved.push(listener);
        anyhow::Ok(address)
    };
    (1..=3)
        .map(|id| {
            Ok(Node {
                id,
                addr_raft: address()?,
                addr_api: address()?,
            })
        })
        .collect()
}
