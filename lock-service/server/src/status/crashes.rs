//! Counts this node's crashes. Each start adds its date to a file, and a clean stop deletes that file.
//!
//! The file only serves a warning. So it is not synced, damaged lines are skipped, and no error stops the node.

use std::path::Path;
use std::{fs, io};

use itertools::Itertools;
use raft_core::simulated_host::spawn_blocking;

use crate::cluster_clock::unix_ms;

const STARTS_FILE: &str = "starts";
const MAX_STARTS: usize = 50;

/// Returns the dates at which this node has started after a crash, since its last clean stop.
pub async fn record_start(data_directory: &Path) -> Vec<u64> {
    use_file(data_directory, |file| {
        let bytes = match fs::read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let earlier = text.lines().filter_map(|line| line.parse::<u64>().ok());
        let starts = Vec::from_iter(earlier.chain([unix_ms()]).tail(MAX_STARTS));
        fs::write(file, starts.iter().join("\n"))?;
        Ok(starts.into_iter().skip(1).collect())
    })
    .await
}

pub async fn record_clean_stop(data_directory: &Path) {
    use_file(data_directory, |file| fs::remove_file(file)).await;
}

async fn use_file<T: Default + Send + 'static>(
    data_directory: &Path,
    work: fn(&Path) -> io::Result<T>,
) -> T {
    let file = data_directory.join(STARTS_FILE);
    let done = spawn_blocking(move || work(&file)).await;
    done.map_err(io::Error::other).flatten().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot update the file `{STARTS_FILE}`, so the count of crashes may be wrong");
        T::default()
    })
}
