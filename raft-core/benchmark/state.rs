//! Measures what a large state costs one node.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use rand::distr::{Alphanumeric, SampleString};

use crate::nodes::{AnyNode, deadline};

const VALUE_BYTES: usize = 1000;
const PROPOSERS: usize = 64;
/// With at least 100 MB, each size gets this many overwrites. So it has the same log, and only the state differs.
const MAX_OVERWRITES: usize = 100_000;

pub async fn measure(folder: &Path, megabytes: usize, is_on_disk: bool) -> Result<()> {
    let keys = megabytes * 1_000_000 / VALUE_BYTES;
    println!("1 node, {keys} keys with values of {VALUE_BYTES} bytes");
    let node = AnyNode::start_alone(folder, is_on_disk).await?;
    let began = Instant::now();
    write(&node, 0..keys).await?;
    println!("writing the state: {:.1} s", began.elapsed().as_secs_f64());
    // This may have to wait for a snapshot that the node has begun by itself.
    node.take_snapshot().await?;

    let (overwrites, before) = (keys.min(MAX_OVERWRITES), own_figure("io", "wchar:")?);
    write(&node, (0..overwrites).map(|_| rand::random_range(0..keys))).await?;
    let snapshot_time = node.take_snapshot().await?;
    let written = own_figure("io", "wchar:")? - before;
    println!("a snapshot: {} ms", snapshot_time.as_millis());
    println!(
        "written for each overwrite: {} bytes",
        written / overwrites as u64
    );
    println!("memory at most: {} MB", peak_megabytes()?);
    // The node purges its log within a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    node.stop().await?;
    drop(node);
    println!("disk space: {} MB", disk_bytes(folder)? / 1_000_000);

    let began = Instant::now();
    let node = AnyNode::start_alone(folder, is_on_disk).await?;
    node.read_barrier(deadline()).await?;
    println!(
        "a restart, with cached files: {} ms",
        began.elapsed().as_millis()
    );
    for key in (0..keys).step_by(97) {
        ensure!(
            node.has(key.to_string()).await?,
            "{key} is missing after the restart"
        );
    }
    Ok(node.stop().await?)
}

/// The values are random, so that nothing can compress them away.
async fn write(node: &AnyNode, keys: impl Iterator<Item = usize>) -> Result<()> {
    let put = async |key: usize| {
        let value = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
        node.put(key.to_string(), value).await.map(drop)
    };
    stream::iter(keys)
        .map(Ok)
        .try_for_each_concurrent(PROPOSERS, put)
        .await
}

pub fn peak_megabytes() -> Result<u64> {
    Ok(own_figure("status", "VmHWM:")? * 1024 / 1_000_000)
}

/// Reads a line of a file in `/proc/self`.
fn own_figure(file: &str, field: &str) -> Result<u64> {
    Ok(fs::read_to_string(format!("/proc/self/{file}"))?
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().next())
        .with_context(|| format!("/proc/self/{file} has no {field}"))?
        .parse()?)
}

pub fn disk_bytes(path: &Path) -> Result<u64> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        fs::read_dir(path)?
            .map(|entry| disk_bytes(&entry?.path()))
            .sum()
    } else {
        Ok(metadata.blocks() * 512)
    }
}
