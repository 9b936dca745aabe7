//! Writes backups of a whole group, and makes new clusters from them.
//!
//! A backup is a checksummed file with a consistent state and its origin. Any node can write one
//! while the group runs ([`Node::backup`](crate::Node::backup)). A restore always creates a **new**
//! cluster: the old one may still be running somewhere, and the backup lacks what it acknowledged
//! later.
//!
//! A restore works offline. It creates an ordinary data directory with the state as a snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use openraft::Membership;
use serde::{Deserialize, Serialize};

use crate::error::{StartError, with_context};
use crate::machine::{EntryContext, SnapshotWriter, StateMachine};
use crate::storage::checksummed_file;
use crate::storage::data_directory::DataDirectory;
use crate::storage::snapshots::SnapshotStore;
use crate::types::{ClusterId, LogId, Member, NodeId, SnapshotMeta, StoredMembership};

const BACKUP: &checksummed_file::Magic = b"PALIBACK";

/// The origin of a backup. Its encoding is a disk format: append-only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node that wrote it.
    pub node: NodeId,
    /// The term of the last entry in its state.
    pub term: u64,
    /// The log index of the last entry in its state. Everything acknowledged before the backup
    /// began is at or below it.
    pub index: u64,
    /// The members at that time, for information. A restored cluster has its own.
    pub members: Vec<(NodeId, Member)>,
    /// When it was written, in milliseconds since 1970, according to the caller.
    pub taken_unix_ms: u64,
}

/// A restored directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster. The node that starts in the directory is its only member.
    pub cluster: ClusterId,
    /// The backup.
    pub backup: BackupInfo,
}

/// Writes a backup. Blocking.
pub(crate) fn write(
    out: impl Write,
    info: &BackupInfo,
    state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(64 << 10, out);
    checksummed_file::write(&mut out, BACKUP, info, state)?;
    out.flush()
}

/// Checks the length and checksum of a backup, and that `machine` can restore its state. Blocking.
pub fn verify_backup<M: StateMachine>(path: &Path, machine: &M) -> Result<BackupInfo, StartError> {
    read_backup(path, machine).map(|(info, _)| info)
}

pub(super) fn read_backup<M: StateMachine>(
    path: &Path,
    machine: &M,
) -> Result<(BackupInfo, M), StartError> {
    let read = || -> io::Result<_> {
        let file = Arc::new(File::open(path)?);
        let info = checksummed_file::verify(&file, BACKUP, "its header")?;
        let state = machine.restore(&mut checksummed_file::body(&file, BACKUP)?)?;
        Ok((info, state))
    };
    let what = format!("backup {}", path.display());
    Ok(read().map_err(|error| with_context(what, error))?)
}

/// Creates a data directory from a backup. The node that starts there is the only member of a
/// **new** cluster, which others can join. Blocking.
///
/// `prepare` changes the state first, like a command in the entry after the backup's last one. Use
/// it to keep promises of the old cluster, or to reject the backup.
///
/// # Errors
/// [`StartError::Storage`] if the backup is damaged. [`StartError::Configuration`] if `prepare`
/// fails or the directory is not empty. Remains of an interrupted restore do not count.
pub fn restore<M: StateMachine>(
    backup: &Path,
    directory: &Path,
    machine: &M,
    prepare: impl FnOnce(&mut M, EntryContext, ClusterId, &BackupInfo) -> Result<(), String>,
) -> Result<Restored, StartError> {
    let (info, mut state) = read_backup(backup, machine)?;
    let cluster = ClusterId(rand::random());
    // The index continues, because clients remember positions of the old cluster. Terms start
    // again, because the new cluster has not voted yet.
    let entry = EntryContext {
        ordinal: 0,
        index: info.index + 1,
        term: 0,
        stamp: 0,
    };
    prepare(&mut state, entry, cluster, &info).map_err(StartError::Configuration)?;
    write_directory(directory, cluster, entry.index, state.freeze())?;
    Ok(Restored {
        cluster,
        backup: info,
    })
}

fn write_directory(
    directory: &Path,
    cluster: ClusterId,
    index: u64,
    state: SnapshotWriter,
) -> Result<(), StartError> {
    DataDirectory::create_restored(directory, cluster, |folder, node| {
        let last = Some(LogId::new(0.into(), index));
        // Name and addresses are unknown until the node starts.
        let members = BTreeMap::from([(node, Member::default())]);
        let membership = Membership::new(vec![[node].into()], members).map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: StoredMembership::new(last, membership),
        };
        let snapshots = SnapshotStore::open(folder)?;
        let partial = snapshots.build(&meta, state)?;
        snapshots.adopt(partial, &meta).map(drop)
    })
}

#[cfg(test)]
mod tests;
