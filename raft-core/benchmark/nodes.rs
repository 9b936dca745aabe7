//! Nodes with either kind of state machine, behind one interface.

use std::ops::Deref;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use raft_core::disk::DiskNode;
use raft_core::{Config, Member, Node, RaftNode, Start};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::{commands, kv, sqlite};

const PATIENCE: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

pub async fn configure_one(folder: &Path, start: Start) -> Result<(Config, TcpListener)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let member = Member::new("one", listener.local_addr()?.to_string());
    Ok((Config::new(folder.join("one"), member, start), listener))
}

/// Returns the leader first.
pub async fn start_three<N: Deref<Target = RaftNode>>(
    folder: &Path,
    open: impl AsyncFn(Config, TcpListener) -> Result<N>,
) -> Result<Vec<N>> {
    let (mut listeners, mut peers) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        peers.push(listener.local_addr()?.to_string());
        listeners.push(listener);
    }
    let starting = listeners.into_iter().zip(&peers).map(|(listener, own)| {
        let start = Start::InitialPeers(peers.clone());
        let config = Config::new(folder.join(own), Member::new(own, own), start);
        open(config, listener)
    });
    let mut nodes = try_join_all(starting).await?;
    nodes[0].read_barrier(deadline()).await?;
    let leader = nodes.iter().position(|node| node.is_leader());
    nodes.swap(0, leader.context("the leader has changed")?);
    Ok(nodes)
}

pub enum AnyNode {
    InMemory(Node<kv::Store>),
    OnDisk(DiskNode<sqlite::Store>),
}

impl Deref for AnyNode {
    type Target = RaftNode;

    fn deref(&self) -> &RaftNode {
        match self {
            Self::InMemory(node) => node,
            Self::OnDisk(node) => node,
        }
    }
}

impl AnyNode {
    pub async fn open(config: Config, listener: TcpListener, is_on_disk: bool) -> Result<Self> {
        Ok(if is_on_disk {
            Self::OnDisk(DiskNode::open(config, listener, sqlite::Store::open, ()).await?)
        } else {
            Self::InMemory(Node::open(config, listener, kv::Store::default(), ()).await?)
        })
    }

    pub async fn start_alone(folder: &Path, is_on_disk: bool) -> Result<Self> {
        let (config, listener) = configure_one(folder, Start::Alone).await?;
        Self::open(config, listener, is_on_disk).await
    }

    /// Returns the log index of the write.
    pub async fn put(&self, key: String, value: String) -> Result<u64> {
        Ok(match self {
            Self::InMemory(node) => {
                let item = kv::Item {
                    value,
                    expires_unix_ms: None,
                };
                node.propose(&kv::Command::Put { key, item }, deadline())
                    .await?
                    .index
            }
            Self::OnDisk(node) => {
                node.propose(commands::Command::Put { key, value }, deadline())
                    .await?
                    .index
            }
        })
    }

    pub async fn has(&self, key: String) -> Result<bool> {
        Ok(match self {
            Self::InMemory(node) => node.read(|store| store.item(&key).is_some()),
            Self::OnDisk(node) => node
                .read(deadline(), move |store| store.value(&key))
                .await??
                .is_some(),
        })
    }

    /// Returns how long it took until a snapshot covered a new write.
    pub async fn take_snapshot(&self) -> Result<Duration> {
        let index = self.put(String::new(), String::new()).await?;
        let began = Instant::now();
        while self.status().progress.snapshot_index < Some(index) {
            ensure!(
                began.elapsed() < PATIENCE,
                "no snapshot within {PATIENCE:?}"
            );
            // The node ignores this while it takes a snapshot.
            self.trigger_snapshot().await.map_err(anyhow::Error::msg)?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(began.elapsed())
    }
}
