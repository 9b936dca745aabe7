//! Measures the library with the state machine of the example `kv`: the speed of writes, or the cost of a large state.
//!
//! The nodes run in this process and talk over loopback, without TLS. They sync their logs, all to the same disk.
#![expect(clippy::print_stdout, reason = "the figures are its output")]

#[path = "kv/store.rs"]
mod store;

use std::fs;
use std::num::NonZeroUsize;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use futures::future::try_join_all;
use raft_core::{Config, Member, Node, Start};
use rand::distr::{Alphanumeric, SampleString};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::store::{Command, Item, Store};

const PROPOSERS: [usize; 2] = [1, 64];
const SMALL_VALUE_BYTES: usize = 100;
const LARGE_VALUE_BYTES: usize = 1000;
const PATIENCE: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Measures writes per second and latency on three nodes, or what a large state costs one node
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
}

#[tokio::main]
async fn main() -> Result<()> {
    let settings = Settings::parse();
    let folder = tempfile::tempdir_in(&settings.folder).context("cannot use --folder")?;
    match settings.state_mb {
        Some(megabytes) => measure_state(folder.path(), megabytes.get()).await,
        None => measure_writes(folder.path(), settings.rounds.get(), *settings.time).await,
    }
}

async fn measure_writes(folder: &Path, rounds: usize, time: Duration) -> Result<()> {
    let nodes = start_cluster(folder).await?;
    println!("3 nodes, values of {SMALL_VALUE_BYTES} bytes, proposed on the leader");
    println!("round   proposers  writes/s  p50 ms  p99 ms");
    let mut results = PROPOSERS.map(|_| Vec::new());
    // The rounds alternate, so that a slow minute of the machine affects both numbers of proposers.
    for round in 1..=rounds {
        for (proposers, results) in PROPOSERS.into_iter().zip(&mut results) {
            let figures = run_round(&nodes, proposers, time).await?;
            print_row(&round.to_string(), proposers, figures);
            results.push(figures);
        }
    }
    for (proposers, results) in PROPOSERS.into_iter().zip(results) {
        let median = |column: usize| quantile(results.iter().map(|row| row[column]).collect(), 0.5);
        print_row("median", proposers, [0, 1, 2].map(median));
    }
    try_join_all(nodes.iter().map(|node| node.stop())).await?;
    Ok(())
}

async fn start_cluster(folder: &Path) -> Result<Vec<Arc<Node<Store>>>> {
    let (mut listeners, mut peers) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        peers.push(listener.local_addr()?.to_string());
        listeners.push(listener);
    }
    let starting = listeners.into_iter().zip(&peers).map(|(listener, own)| {
        let start = Start::InitialPeers(peers.clone());
        let config = Config::new(folder.join(own), Member::new(own, own), start);
        Node::open(config, listener, Store::default(), ())
    });
    let nodes = try_join_all(starting).await?;
    Ok(nodes.into_iter().map(Arc::new).collect())
}

/// Returns the writes per second, and the median and the 99th percentile of their latency in milliseconds.
async fn run_round(
    nodes: &[Arc<Node<Store>>],
    proposers: usize,
    time: Duration,
) -> Result<[f64; 3]> {
    let leader = wait_for("a leader", || nodes.iter().find(|node| node.is_leader())).await?;
    leader.read_barrier(Instant::now() + PATIENCE).await?;
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for key in 0..proposers {
        tasks.spawn(write_until(leader.clone(), key, began + time));
    }
    let mut latencies = Vec::new();
    for of_proposer in tasks.join_all().await {
        latencies.extend(of_proposer?);
    }
    Ok([
        latencies.len() as f64 / began.elapsed().as_secs_f64(),
        quantile(latencies.clone(), 0.5),
        quantile(latencies, 0.99),
    ])
}

/// Makes one write after the other, at least one. Returns their latencies in milliseconds.
async fn write_until(node: Arc<Node<Store>>, key: usize, end: Instant) -> Result<Vec<f64>> {
    let mut latencies = Vec::new();
    while latencies.is_empty() || Instant::now() < end {
        let began = Instant::now();
        put(&node, key, "x".repeat(SMALL_VALUE_BYTES)).await?;
        latencies.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(latencies)
}

fn quantile(mut values: Vec<f64>, share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() as f64 * share) as usize]
}

fn print_row(round: &str, proposers: usize, [rate, p50, p99]: [f64; 3]) {
    println!("{round:<7} {proposers:>9} {rate:>9.0} {p50:>7.2} {p99:>7.2}");
}

async fn measure_state(folder: &Path, megabytes: usize) -> Result<()> {
    let keys = megabytes * 1_000_000 / LARGE_VALUE_BYTES;
    println!("1 node, {keys} keys with values of {LARGE_VALUE_BYTES} bytes");
    let node = start_alone(folder).await?;
    println!("memory when empty: {} MB", memory_mb("VmRSS:")?);
    let began = Instant::now();
    try_join_all((0..64).map(|first| fill(&node, (first..keys).step_by(64)))).await?;
    println!("writing the state: {:.2?}", began.elapsed());

    // The first snapshot may have to wait for one that the node has begun by itself.
    take_snapshot(&node).await?;
    println!("a snapshot: {:.2?}", take_snapshot(&node).await?);
    println!("memory: {} MB", memory_mb("VmRSS:")?);
    println!("memory at most: {} MB", memory_mb("VmHWM:")?);
    node.stop().await?;
    drop(node);
    println!("disk space: {} MB", disk_bytes(folder)? / 1_000_000);

    let began = Instant::now();
    let node = start_alone(folder).await?;
    node.read_barrier(began + PATIENCE).await?;
    println!("a restart, with cached files: {:.2?}", began.elapsed());
    let is_complete =
        node.read(|store| (0..keys).all(|key| store.item(&key.to_string()).is_some()));
    ensure!(is_complete, "keys are missing after the restart");
    Ok(node.stop().await?)
}

async fn start_alone(folder: &Path) -> Result<Node<Store>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let member = Member::new("alone", listener.local_addr()?.to_string());
    let config = Config::new(folder.join("alone"), member, Start::Alone);
    Ok(Node::open(config, listener, Store::default(), ()).await?)
}

/// The values are random, so that the log cannot compress them away.
async fn fill(node: &Node<Store>, keys: impl Iterator<Item = usize>) -> Result<()> {
    for key in keys {
        let value = Alphanumeric.sample_string(&mut rand::rng(), LARGE_VALUE_BYTES);
        put(node, key, value).await?;
    }
    Ok(())
}

/// Returns how long it took until a snapshot covered a new write.
async fn take_snapshot(node: &Node<Store>) -> Result<Duration> {
    let index = put(node, 0, String::new()).await?;
    let began = Instant::now();
    while node.status().progress.snapshot_index < Some(index) {
        ensure!(
            began.elapsed() < PATIENCE,
            "no snapshot within {PATIENCE:?}"
        );
        // The node ignores this while it takes a snapshot.
        node.trigger_snapshot().await.map_err(anyhow::Error::msg)?;
        sleep(POLL_INTERVAL).await;
    }
    Ok(began.elapsed())
}

/// Returns the log index of the write.
async fn put(node: &Node<Store>, key: usize, value: String) -> Result<u64> {
    let item = Item {
        value,
        expires_unix_ms: None,
    };
    let key = key.to_string();
    let command = Command::Put { key, item };
    let applied = node.propose(&command, Instant::now() + PATIENCE).await?;
    Ok(applied.index)
}

async fn wait_for<T>(what: &str, probe: impl Fn() -> Option<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        if let Some(found) = probe() {
            return Ok(found);
        }
        ensure!(began.elapsed() < PATIENCE, "waited too long for {what}");
        sleep(POLL_INTERVAL).await;
    }
}

fn memory_mb(field: &str) -> Result<u64> {
    let kibibytes: u64 = fs::read_to_string("/proc/self/status")?
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().next())
        .with_context(|| format!("/proc/self/status has no {field}"))?
        .parse()?;
    Ok(kibibytes * 1024 / 1_000_000)
}

fn disk_bytes(path: &Path) -> Result<u64> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        fs::read_dir(path)?
            .map(|entry| disk_bytes(&entry?.path()))
            .sum()
    } else {
        Ok(metadata.blocks() * 512)
    }
}
