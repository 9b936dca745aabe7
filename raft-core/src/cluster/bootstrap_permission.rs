//! Decides whether empty nodes may begin a new cluster.
//!
//! Empty data directories look the same before the first start of a cluster and after the loss of all its disks. In the
//! second case, a new cluster would grant locks that are still held. So the initial peers begin a cluster only if each
//! of them has permission:
//!
//! - If [`Config::bootstrap_until`] is set, a node has permission until that time.
//! - Otherwise a node has permission only if it has never belonged to a cluster. The node records its cluster in a
//!   folder beside its data directory, so that the record remains if the data disk is missing, replaced or erased.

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
        let tomorrow = format_rfc3339_seconds(now + DAY).to_string();
        let tomorrow = tomorrow.split('T').next().unwrap_or_default();
        Some(format!(
            "the data directory {} is empty, and this node begins no new cluster, which would grant locks that are \
             still held: {reason}. If its disk is not mounted, mount it and restart the node. If the data of all nodes \
             is lost, restore a backup on one node; the others then join it. Only for a first start, set \
             `bootstrap_until = \"{tomorrow}\"` on all nodes",
            self.config.data_directory.display(),
        ))
    }

    /// Records the cluster of this node, if its settings would otherwise let it begin a new cluster. Blocking.
    pub fn remember(&self, cluster: ClusterId) {
        let cluster = cluster.to_string();
        let has_initial_peers = matches!(self.config.start, Start::InitialPeers(_));
        let could_begin = has_initial_peers && self.config.bootstrap_until.is_none();
        if !could_begin || self.earlier_cluster.as_ref() == Some(&cluster) {
            return;
        }
        let Some(folder) = note_folder(&self.config.data_directory) else {
            return;
        };
        if let Err(error) = write(&folder, &cluster) {
            tracing::warn!(
                "set `bootstrap_until` to a date that will soon have passed: if the disks of all nodes were \
                 missing, they would begin a new cluster, because this node cannot write a note into {}: {error}",
                folder.display()
            );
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
    fn remember_writes_nothing_that_no_start_needs() {
        let folder = tempfile::tempdir().unwrap();
        let peers = Start::InitialPeers(vec!["a:1".to_owned(), "b:1".to_owned()]);
        for (start, bootstrap_until, expected) in [
            (peers.clone(), Some(SystemTime::UNIX_EPOCH), 0),
            (Start::Join(Vec::new()), None, 0),
            (peers, None, 1),
        ] {
            let data = folder.path().join("data/");
            let mut config = Config::new(data, Member::new("a", "a:1"), start);
            config.bootstrap_until = bootstrap_until;
            BootstrapPermission::read(&config).remember(ClusterId(7));
            let written = fs::read_dir(folder.path()).unwrap().count();
            assert_eq!(written, expected, "{config:?}");
        }
    }
}
