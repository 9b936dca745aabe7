//! Decides whether empty nodes may begin a new cluster.
//!
//! Empty data directories look the same before the first start of a cluster and after the loss of all its disks. In the
//! second case, a new cluster would break what the old one has promised. So the initial peers begin a cluster only
//! if each of them has permission:
//!
//! - If [`Config::bootstrap_until`] is set, a node has permission until that time.
//! - Otherwise a node has permission only if it has never belonged to a cluster. The node records its cluster in a
//!   folder beside its data directory, so that the record remains if the data disk is missing, replaced or erased. It
//!   does so even while `bootstrap_until` is set, because people delete a setting whose date has passed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;

use crate::config::{Config, Start};
use crate::storage::durable_fs;
use crate::types::ClusterId;

/// The folder beside a data directory has the name of that directory, with this suffix.
const SUFFIX: &str = ".cluster";
/// The file in that folder, which contains the cluster id.
const CLUSTER_ID: &str = "cluster_id";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Debug)]
pub(crate) struct BootstrapPermission {
    config: Config,
    /// The cluster to which this node has belonged, according to the file.
    earlier_cluster: Option<String>,
}

impl BootstrapPermission {
    /// Reads the file with the node's earlier cluster. Blocking.
    pub fn read(config: &Config) -> Self {
        let file = note_folder(&config.data_directory).map(|folder| folder.join(CLUSTER_ID));
        // A file that exists but cannot be read also shows that there was a cluster.
        let earlier_cluster = file.and_then(|file| match fs::read_to_string(file) {
            Ok(cluster) => Some(cluster.trim().to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(_) => Some("of an unknown id".to_owned()),
        });
        Self {
            config: config.clone(),
            earlier_cluster,
        }
    }

    /// Says why this node may not begin a cluster, and what to do; `None` if it may.
    pub fn refusal(&self, now: SystemTime) -> Option<String> {
        let reason = match (self.config.bootstrap_until, &self.earlier_cluster) {
            (Some(until), _) if now >= until => format!(
                "`bootstrap_until` allowed one until {}",
                format_rfc3339_seconds(until)
            ),
            (None, Some(cluster)) => format!("it belonged to cluster {cluster}"),
            _ => return None,
        };
        // Use only the date, so that the message stays the same all day.
        let timestamp = format_rfc3339_seconds(now + DAY).to_string();
        let tomorrow = timestamp.split('T').next().unwrap_or_default();
        Some(format!(
            "the data directory {} is empty, and this node begins no new cluster, which would forget all that the \
             old one has promised: {reason}. If its disk is not mounted, mount it and restart the node. If the data \
             of all nodes is lost, restore a backup on one node; the others then join it. Only for a first start, set \
             `bootstrap_until` to {tomorrow} on all nodes",
            self.config.data_directory.display(),
        ))
    }

    /// Records the cluster of this node, if its settings name peers. Blocking.
    pub fn remember(&self, cluster: ClusterId) {
        let cluster = cluster.to_string();
        let names_peers = matches!(self.config.start, Start::InitialPeers(_) | Start::Join(_));
        if !names_peers || self.earlier_cluster.as_ref() == Some(&cluster) {
            return;
        }
        let Some(folder) = note_folder(&self.config.data_directory) else {
            return;
        };
        let Err(error) = write(&folder, &cluster) else {
            return;
        };
        let why = format!(
            "this node cannot write a note into {}: {error}",
            folder.display()
        );
        match (&self.config.start, self.config.bootstrap_until) {
            (Start::InitialPeers(_), None) => tracing::warn!(
                "set `bootstrap_until` to a date that will soon have passed: if the disks of all nodes were \
                 missing, they would begin a new cluster, because {why}"
            ),
            (Start::InitialPeers(_), Some(_)) => tracing::info!(
                "keep the setting `bootstrap_until`: only this setting prevents a new cluster if the disks of all \
                 nodes are missing, because {why}"
            ),
            _ => tracing::debug!("{why}"),
        }
    }
}

fn write(folder: &Path, cluster: &str) -> io::Result<()> {
    durable_fs::create_durable(folder)?;
    let file = folder.join(CLUSTER_ID);
    fs::write(&file, format!("{cluster}\n"))?;
    fs::File::open(&file)?.sync_all()?;
    durable_fs::sync(folder)
}

/// Returns the folder beside a data directory, or `None` if the data directory is `/`.
fn note_folder(data_directory: &Path) -> Option<PathBuf> {
    let absolute = std::path::absolute(data_directory).ok()?;
    let mut name = absolute.file_name()?.to_owned();
    name.push(SUFFIX);
    Some(absolute.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Member;

    #[test]
    fn remember_outlasts_a_change_of_the_settings() {
        let peers = Start::InitialPeers(vec!["a:1".to_owned(), "b:1".to_owned()]);
        for (start, bootstrap_until, is_remembered) in [
            (peers.clone(), Some(SystemTime::UNIX_EPOCH), true),
            (Start::Join(Vec::new()), None, true),
            (peers.clone(), None, true),
            (Start::Alone, None, false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let config =
                |start| Config::new(folder.path().join("data/"), Member::new("a", "a:1"), start);
            let mut first = config(start);
            first.bootstrap_until = bootstrap_until;
            BootstrapPermission::read(&first).remember(ClusterId(7));
            let refusal =
                BootstrapPermission::read(&config(peers.clone())).refusal(SystemTime::UNIX_EPOCH);
            assert_eq!(refusal.is_some(), is_remembered, "{first:?}");
        }
    }
}
