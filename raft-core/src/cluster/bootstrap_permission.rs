//! Decides whether empty nodes may begin a new cluster.
//!
//! Empty data directories look the same before the first start of a cluster and after the loss of all its disks. In the
//! second case, a new cluster would break what the old one has promised. So the initial peers begin a cluster only
//! if each of them has permission:
//!
//! - A node that has belonged to a cluster has no permission, unless [`Config::bootstrap_until`] was set or changed
//!   since. The node records its cluster and that setting in a folder beside its data directory, so that the record
//!   remains if the data disk is missing, replaced or erased.
//! - No node has permission after `bootstrap_until`. This covers new machines, which have no record.
//!
//! A node that bootstraps alone needs this permission only if it has a record.
//!
//! The folder also has the peer addresses of the other members, because the lists in the settings go stale when members
//! are replaced. A node without data asks these members, too. The addresses count
//! only until somebody changes the peers in the settings, for example to use the machine for another cluster.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Start};
use crate::failure::StartError;
use crate::storage::durable_fs;
use crate::types::ClusterId;

/// The folder beside a data directory has the name of that directory, with this suffix.
const SUFFIX: &str = ".cluster";
/// The file in that folder, which contains the cluster id.
const CLUSTER_ID: &str = "cluster_id";
/// The file in that folder, which contains the [`NotedMembers`].
const MEMBERS: &str = "members.json";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug)]
pub(crate) struct BootstrapPermission {
    config: Config,
    /// The cluster to which this node has belonged, according to the file.
    pub earlier_cluster: Option<String>,
    /// Whether `bootstrap_until` is set, and the record has another value. Records without that value allow nothing.
    is_allowed_anew: bool,
    /// `None` if there is no such file, or if it was written with other peers in the settings.
    members: Mutex<Option<NotedMembers>>,
}

/// The other members, and the settings with which this node has known them. Its encoding is a disk format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NotedMembers {
    peer_addresses: BTreeSet<String>,
    peers_in_settings: Vec<String>,
    bootstrap_until_unix: Option<u64>,
}

impl NotedMembers {
    fn new(config: &Config, peer_addresses: BTreeSet<String>) -> Self {
        Self {
            peer_addresses,
            peers_in_settings: peers_in_settings(config).to_vec(),
            bootstrap_until_unix: bootstrap_until_unix(config),
        }
    }

    /// The addresses are only a help, so a node starts without them if their file is unusable. Blocking.
    fn read(file: &Path) -> Option<Self> {
        match fs::read(file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(noted) => Some(noted),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!("cannot read the members in {}: {error}", file.display());
                None
            }
        }
    }
}

/// The peer addresses in [`Config::start`].
pub(super) fn peers_in_settings(config: &Config) -> &[String] {
    match &config.start {
        Start::InitialPeers(peers) | Start::Join(peers) => peers,
        Start::Existing | Start::Alone => &[],
    }
}

fn bootstrap_until_unix(config: &Config) -> Option<u64> {
    let since_1970 = config
        .bootstrap_until?
        .duration_since(SystemTime::UNIX_EPOCH);
    Some(since_1970.map_or(0, |time| time.as_secs()))
}

impl BootstrapPermission {
    /// Reads the files with the node's earlier cluster and its members. Blocking.
    pub fn read(config: &Config) -> Self {
        let folder = note_folder(&config.data_directory);
        let file = folder.as_ref().map(|folder| folder.join(CLUSTER_ID));
        // A file that exists but cannot be read also shows that there was a cluster.
        let earlier_cluster = file.and_then(|file| match fs::read_to_string(file) {
            Ok(cluster) => Some(cluster.trim().to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(_) => Some("of an unknown id".to_owned()),
        });
        let noted = folder.and_then(|folder| NotedMembers::read(&folder.join(MEMBERS)));
        let until = bootstrap_until_unix(config);
        let has_changed = |noted: &NotedMembers| noted.bootstrap_until_unix != until;
        let is_allowed_anew = until.is_some() && noted.as_ref().is_some_and(has_changed);
        let members = noted.filter(|noted| noted.peers_in_settings == peers_in_settings(config));
        Self {
            config: config.clone(),
            earlier_cluster,
            is_allowed_anew,
            members: Mutex::new(members),
        }
    }

    /// The peer addresses of the other members that this node has known last. `None` if it has no record of them.
    pub fn members(&self) -> Option<BTreeSet<String>> {
        Some(self.members.lock().as_ref()?.peer_addresses.clone())
    }

    /// The folder with the record, for messages.
    pub fn folder(&self) -> PathBuf {
        note_folder(&self.config.data_directory).unwrap_or_default()
    }

    /// Says why this node may not begin a cluster, and what to do; `None` if it may.
    pub fn refusal(&self, now: SystemTime) -> Option<String> {
        let reason = match (self.config.bootstrap_until, &self.earlier_cluster) {
            (Some(until), _) if now >= until => format!(
                "`bootstrap_until` allowed one until {}",
                format_rfc3339_seconds(until)
            ),
            (_, Some(cluster)) if !self.is_allowed_anew => {
                format!("it belonged to cluster {cluster}")
            }
            _ => return None,
        };
        // Use only the date, so that the message stays the same all day.
        let timestamp = format_rfc3339_seconds(now + DAY).to_string();
        let tomorrow = timestamp.split('T').next().unwrap_or_default();
        Some(format!(
            "the data directory {} is empty, and this node will not bootstrap a new cluster, which would lose \
             everything that the old one committed: {reason}. If its disk is not mounted, mount it and restart the \
             node. If the data of all nodes is lost, restore a backup on one node; the others then join it. Only for \
             a first start, change `bootstrap_until` to a new time such as {tomorrow} on all nodes, or remove that \
             setting and delete the directory in which each node records its cluster, here {}",
            self.config.data_directory.display(),
            self.folder().display(),
        ))
    }

    /// Fails if this node may not begin a cluster alone. Unlike an initial peer, it has nobody to wait for.
    pub fn check_alone(&self, now: SystemTime) -> Result<(), StartError> {
        match &self.earlier_cluster {
            Some(cluster) if self.refusal(now).is_some() => Err(StartError::DataMissing {
                cluster: cluster.clone(),
                record: self.folder(),
            }),
            _ => Ok(()),
        }
    }

    /// Records the cluster of this node and the peer addresses of the other members. Blocking.
    pub fn remember(&self, cluster: ClusterId, others: BTreeSet<String>) {
        let cluster = cluster.to_string();
        let members = NotedMembers::new(&self.config, others);
        let before = self.members.lock().replace(members.clone());
        if before.as_ref() == Some(&members) && self.earlier_cluster.as_ref() == Some(&cluster) {
            return;
        }
        let Some(folder) = note_folder(&self.config.data_directory) else {
            return;
        };
        let Err(error) = write(&folder, &cluster, &members) else {
            return;
        };
        let why = format!(
            "this node cannot record its cluster in {}: {error}",
            folder.display()
        );
        match (&self.config.start, self.config.bootstrap_until) {
            (Start::InitialPeers(_), None) => tracing::warn!(
                "set `bootstrap_until` to a time in the near future: if the disks of all nodes were \
                 missing, they would bootstrap a new cluster, because {why}"
            ),
            (Start::InitialPeers(_), Some(_)) => tracing::info!(
                "keep the setting `bootstrap_until`: only this setting prevents a new cluster if the disks of all \
                 nodes are missing, because {why}"
            ),
            (Start::Existing | Start::Alone, _) => tracing::warn!(
                "if this node's disk were missing, nothing would prevent the bootstrap of a second cluster, because {why}"
            ),
            (Start::Join(_), _) => tracing::debug!("{why}"),
        }
    }
}

fn write(folder: &Path, cluster: &str, members: &NotedMembers) -> io::Result<()> {
    durable_fs::create_durable(folder)?;
    for (name, text) in [
        (MEMBERS, serde_json::to_string_pretty(members)?),
        (CLUSTER_ID, cluster.to_owned()),
    ] {
        let partial = folder.join(format!("{name}.partial"));
        let mut file = fs::File::create(&partial)?;
        writeln!(file, "{text}")?;
        file.sync_all()?;
        fs::rename(partial, folder.join(name))?;
    }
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
        for (start, bootstrap_until) in [
            (peers.clone(), Some(SystemTime::UNIX_EPOCH)),
            (Start::Join(Vec::new()), None),
            (peers.clone(), None),
            (Start::Alone, None),
            (Start::Existing, None),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let config =
                |start| Config::new(folder.path().join("data/"), Member::new("a", "a:1"), start);
            let mut first = config(start);
            first.bootstrap_until = bootstrap_until;
            BootstrapPermission::read(&first).remember(ClusterId(7), BTreeSet::new());
            let refusal =
                BootstrapPermission::read(&config(peers.clone())).refusal(SystemTime::UNIX_EPOCH);
            assert!(refusal.is_some(), "{first:?}");
        }
    }

    #[test]
    fn record_prevents_a_new_cluster_until_bootstrap_until_changes() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (recorded_days, peers, days, is_refused, knows_members) in [
            (Some(1), "a:1 b:1", Some(1), true, true),
            (Some(1), "a:1 b:1", None, true, true),
            (Some(1), "a:1 x:1", Some(1), true, false),
            (Some(1), "a:1 b:1", Some(2), false, true),
            (Some(1), "a:1 x:1", Some(2), false, false),
            (None, "a:1 b:1", Some(1), false, true),
            (Some(1), "a:1 b:1", Some(0), true, true),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let read = |peers, days: Option<u32>| {
                let (member, start) = (Member::new("a", "a:1"), Start::InitialPeers(list(peers)));
                let mut config = Config::new(folder.path().join("data"), member, start);
                config.bootstrap_until = days.map(|days| SystemTime::UNIX_EPOCH + days * DAY);
                BootstrapPermission::read(&config)
            };
            let first = read("a:1 b:1", recorded_days);
            assert_eq!(first.refusal(SystemTime::UNIX_EPOCH), None);
            first.remember(ClusterId(7), list("b:1").into_iter().collect());
            let later = read(peers, days);
            let refusal = later.refusal(SystemTime::UNIX_EPOCH);
            let found = (refusal.is_some(), later.members().is_some());
            let case = format!("{recorded_days:?}, {peers}, {days:?}");
            assert_eq!(found, (is_refused, knows_members), "{case}");
            let alone = later.check_alone(SystemTime::UNIX_EPOCH);
            assert_eq!(alone.is_err(), is_refused, "{case}");

            fs::write(later.folder().join(MEMBERS), "corrupt").unwrap();
            let refusal = read(peers, days).refusal(SystemTime::UNIX_EPOCH);
            assert!(refusal.is_some(), "{case}");
        }
    }
}
