//! Measures how a new member joins three nodes with a large state on disk, while clients write.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Result, anyhow, ensure};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use raft_core::disk::{DiskError, DiskNode, DiskStateMachine};
use raft_core::{Config, MembershipChange, MembershipError, NodeId, RaftNode, Start};
use rand::distr::{Alphanumeric, SampleString};
use tokio::task::{JoinSet, block_in_place, spawn_blocking};
use tokio::time::sleep;

use crate::commands::Command;
use crate::nodes::{configure_one, deadline, start_three};
use crate::state::{disk_bytes, peak_megabytes};

const LARGE_VALUE_BYTES: usize = 10_000;
const SMALL_VALUE_BYTES: usize = 100;
const KEYS_PER_WRITER: u64 = 100;
const WRITERS: [usize; 2] = [1, 64];

type Open<M> = fn(&Path) -> Result<M, DiskError>;

/// The clients write for `time` before the member joins.
pub async fn measure<M>(
    folder: &Path,
    megabytes: usize,
    time: Duration,
    open: Open<M>,
) -> Result<()>
where
    M: DiskStateMachine<Command = Command>,
{
    let start = async |config, listener| {
        // Otherwise a small state would be sent as log entries.
        let config = Config {
            keep_entries: 0,
            ..config
        };
        Ok(DiskNode::open(config, listener, open, ()).await?)
    };
    let mut followers = start_three(folder, start).await?;
    let leader = Arc::new(followers.remove(0));
    fill(&leader, megabytes).await?;
    while leader.status().progress.purged_index.is_none() {
        leader
            .trigger_snapshot()
            .await
            .map_err(|why| anyhow!(why))?;
        sleep(Duration::from_secs(1)).await;
    }
    let alone = copy_without_raft(&leader, folder).await?;
    println!("freeze and restore alone: {:.1} s", alone.as_secs_f64());

    for writers in WRITERS {
        let (writes, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
        for writer in 0..writers {
            tasks.spawn(write_forever(leader.clone(), writer, writes.clone()));
        }
        sleep(time).await;
        let rate_before = writes.swap(0, Ordering::Relaxed) as f64 / time.as_secs_f64();
        // This resets the peak of the memory.
        fs::write("/proc/self/clear_refs", "5")?;
        println!("{writers} writing, memory before: {} MB", peak_megabytes()?);

        let (began, home) = (Instant::now(), tempfile::tempdir_in(folder)?);
        let address = leader.membership().members[&leader.id()]
            .peer_address
            .clone();
        let (config, listener) = configure_one(home.path(), Start::Join(vec![address])).await?;
        let newcomer = start(config, listener).await?;
        newcomer.read_barrier(deadline()).await?;
        let seconds = began.elapsed().as_secs_f64();
        let rate = writes.load(Ordering::Relaxed) as f64 / seconds;
        println!("{writers} writing, time to join: {seconds:.1} s");
        println!("{writers} writing, peak memory: {} MB", peak_megabytes()?);
        println!("{writers} writing, writes per second before: {rate_before:.0}");
        println!("{writers} writing, writes per second meanwhile: {rate:.0}");

        if let Some(failed) = tasks.try_join_next() {
            return failed?;
        }
        tasks.shutdown().await;
        remove_once_promoted(&leader, newcomer.id()).await?;
        newcomer.stop().await?;
        drop(newcomer);
        let joined_bytes = disk_bytes(home.path())?;
        ensure!(
            joined_bytes >= megabytes as u64 * 900_000,
            "the new member has only {joined_bytes} bytes"
        );
    }
    try_join_all(followers.iter().chain([&*leader]).map(|node| node.stop())).await?;
    Ok(())
}

/// A new member becomes a voter by itself, and only one change of the members runs at a time.
async fn remove_once_promoted(leader: &RaftNode, node: NodeId) -> Result<()> {
    loop {
        sleep(Duration::from_millis(100)).await;
        if leader.membership().is_voter(node) {
            let change = MembershipChange::Remove { node };
            match leader.change_membership(change, None, deadline()).await {
                Err(MembershipError::InProgress) => {}
                removed => return Ok(removed.map(drop)?),
            }
        }
    }
}

/// The values are random, so that nothing can compress them away.
async fn fill<M>(leader: &DiskNode<M>, megabytes: usize) -> Result<()>
where
    M: DiskStateMachine<Command = Command>,
{
    let put = async |number: usize| {
        let key = format!("large/{number:09}");
        let value = Alphanumeric.sample_string(&mut rand::rng(), LARGE_VALUE_BYTES);
        leader
            .propose(Command::Put { key, value }, deadline())
            .await
            .map(drop)
    };
    let numbers = stream::iter(0..megabytes * 1_000_000 / LARGE_VALUE_BYTES);
    Ok(numbers.map(Ok).try_for_each_concurrent(64, put).await?)
}

/// Returns how long the machine takes to restore a copy that it writes to a pipe, while nothing else runs.
async fn copy_without_raft<M: DiskStateMachine>(
    node: &DiskNode<M>,
    folder: &Path,
) -> Result<Duration> {
    let (restored, (mut copy, mut pipe)) = (tempfile::tempdir_in(folder)?, io::pipe()?);
    let began = Instant::now();
    let frozen = node
        .read(deadline(), M::freeze)
        .await?
        .map_err(|error| anyhow!(error))?;
    let writer = spawn_blocking(move || frozen(&mut pipe));
    block_in_place(|| M::restore(&mut copy, restored.path())).map_err(|error| anyhow!(error))?;
    writer.await??;
    Ok(began.elapsed())
}

async fn write_forever<M>(
    leader: Arc<DiskNode<M>>,
    writer: usize,
    writes: Arc<AtomicU64>,
) -> Result<()>
where
    M: DiskStateMachine<Command = Command>,
{
    for count in 0.. {
        let key = format!("small/{writer}/{}", count % KEYS_PER_WRITER);
        let value = format!("{count:0SMALL_VALUE_BYTES$}");
        leader
            .propose(Command::Put { key, value }, deadline())
            .await?;
        writes.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
