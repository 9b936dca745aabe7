//! Writes backups of a whole group, and makes new clusters from them.
//!
//! A backup is a checksummed file with a consistent state and its origin. Any node can write a backup while the group
//! runs ([`Node::backup`](crate::Node::backup)). A restore always creates a **new** cluster, for two reasons: the old
//! cluster may still be running somewhere, and the backup lacks what the old cluster acknowledged later.
//!
//! A restore works offline. It creates an ordinary data directory with the state as a snapshot.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;
use std::sync::Arc;

use openraft::Membership;
use serde::{Deserialize, Serialize};

use crate::error::{corrupt_data, with_context};
use crate::failure::StartError;
use crate::machine::{EntryContext, StateMachine, freeze_machine, restore_machine};
use crate::storage::checksummed_file;
use crate::storage::data_directory::DataDirectory;
use crate::storage::snapshots::SnapshotStore;
use crate::types::{ClusterId, LogId, Member, NodeId, SnapshotMeta, StoredMembership};

const BACKUP: &checksummed_file::Magic = b"PALIBACK";
/// Files that may contain a backup: the offset of their signature, the signature, and what to tell the user.
#[rustfmt::skip]
const WRAPPERS: [(usize, &[u8], &str); 8] = [
    (257, b"ustar", "it is a tar archive; extract the backup first with `tar -xf`"),
    (0, b"PK\x03\x04", "it is a zip archive; extract the backup first with `unzip`"),
    (0, b"7z\xbc\xaf\x27\x1c", "it is a 7z archive; extract the backup first with `7z x`"),
    (0, b"\x1f\x8b", "it is compressed; decompress it first with `gzip -d`"),
    (0, b"\x28\xb5\x2f\xfd", "it is compressed; decompress it first with `zstd -d`"),
    (0, b"\xfd7zXZ", "it is compressed; decompress it first with `xz -d`"),
    (0, b"BZh", "it is compressed; decompress it first with `bzip2 -d`"),
    (0, b"\x04\x22\x4d\x18", "it is compressed; decompress it first with `lz4 -d`"),
];
/// All signatures of [`WRAPPERS`] are in this first part of a file.
const SIGNATURE_BYTES: u64 = 512;

/// The origin of a backup. Its encoding is a disk format: add fields only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// The cluster from which the backup was taken.
    pub cluster: ClusterId,
    /// The node that wrote the backup.
    pub node: NodeId,
    /// The term of the last entry that the backup includes.
    pub term: u64,
    /// The log index of that entry. The backup includes everything that was acknowledged before it began.
    pub index: u64,
    /// The members at the time of the backup. A restored cluster has new members, and looks for them at these addresses.
    pub members: Vec<(NodeId, Member)>,
    /// When the backup was written, in milliseconds since 1970, according to the caller.
    pub taken_unix_ms: u64,
}

/// The result of [`restore`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The new cluster. The node that starts in the directory is its only member.
    pub cluster: ClusterId,
    /// The origin of the backup that was restored.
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
    let (info, mut body) = open(path)?;
    let state = restore_machine(machine, &mut body).map_err(|error| in_backup(path, error))?;
    Ok((info, state))
}

/// Verifies a backup, and returns a reader for its state. Blocking.
pub(crate) fn open(path: &Path) -> io::Result<(BackupInfo, impl Read + use<>)> {
    let open = || {
        check_is_regular_file(path)?;
        let file = Arc::new(File::open(path)?);
        check_is_not_wrapped(&file)?;
        let info = checksummed_file::verify(&file, BACKUP, "its header")?;
        Ok((info, checksummed_file::body(&file, BACKUP)?))
    };
    open().map_err(|error| in_backup(path, error))
}

fn in_backup(path: &Path, error: io::Error) -> io::Error {
    with_context(format!("backup {}", path.display()), error)
}

/// The log index continues, because clients remember indexes of the old cluster. Terms start again at 0, because the
/// new cluster has had no election yet.
pub(crate) fn next_index(path: &Path, info: &BackupInfo) -> io::Result<u64> {
    let next = info.index.checked_add(1);
    next.ok_or_else(|| in_backup(path, corrupt_data("its log index is too high")))
}

/// A backup is read twice, which a pipe does not allow. Opening one would also wait for its writer.
fn check_is_regular_file(path: &Path) -> io::Result<()> {
    let kind = fs::metadata(path)?.file_type();
    let why = if kind.is_file() {
        return Ok(());
    } else if kind.is_dir() {
        "it is a directory; name the backup file"
    } else {
        "it is a pipe or a device; save the backup in a regular file first"
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}

/// A backup that is compressed or in an archive may be intact, so it must not be reported as corrupt.
fn check_is_not_wrapped(file: &File) -> io::Result<()> {
    let mut start = Vec::new();
    file.take(SIGNATURE_BYTES).read_to_end(&mut start)?;
    // The state in a backup can have any bytes at the offset of tar's signature.
    if start.starts_with(BACKUP) {
        return Ok(());
    }
    for (offset, signature, advice) in WRAPPERS {
        if start.get(offset..offset + signature.len()) == Some(signature) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, advice));
        }
    }
    Ok(())
}

/// Creates a data directory from a backup. The node that starts there is the only member of a **new** cluster, which
/// other nodes can join. Blocking.
///
/// `prepare` can change the state before it is written, as if a command followed the backup's last entry. Use it to
/// keep guarantees that the old cluster has given, or to reject the backup.
///
/// # Errors
/// [`StartError::Storage`] if the backup is damaged, or if the machine's `restore` fails.
/// [`StartError::Configuration`] if `prepare` fails or the directory is not empty.
/// Files that an interrupted restore has left in the directory are no error.
pub fn restore<M: StateMachine>(
    backup: &Path,
    directory: &Path,
    machine: &M,
    prepare: impl FnOnce(&mut M, EntryContext, ClusterId, &BackupInfo) -> Result<(), String>,
) -> Result<Restored, StartError> {
    let (info, mut state) = read_backup(backup, machine)?;
    let cluster = ClusterId(rand::random());
    let entry = EntryContext {
        ordinal: 0,
        index: next_index(backup, &info)?,
        term: 0,
        stamp: 0,
    };
    prepare(&mut state, entry, cluster, &info).map_err(StartError::Configuration)?;
    write_directory(
        directory,
        cluster,
        info.members.iter().map(|(_, member)| member),
        entry.index,
        M::COMMAND_VERSION,
        freeze_machine(&state),
    )?;
    Ok(Restored {
        cluster,
        backup: info,
    })
}

/// Creates a data directory from a state that no cluster has, such as one that your program has loaded from its old storage.
/// The node that starts there is the only member of a **new** cluster, which other nodes can join. Blocking.
///
/// The log continues after `last_index`. If the state or its clients have kept an [`EntryContext::index`], for example as an
/// id, pass at least the highest. Otherwise pass 0.
///
/// # Errors
/// [`StartError::Configuration`] if the directory is not empty.
pub fn import<M: StateMachine>(
    state: &M,
    last_index: u64,
    directory: &Path,
) -> Result<ClusterId, StartError> {
    let (cluster, index) = (ClusterId(rand::random()), imported_index(last_index)?);
    let state = freeze_machine(state);
    write_directory(directory, cluster, [], index, M::COMMAND_VERSION, state)?;
    Ok(cluster)
}

/// Leaves half of all indexes to the new cluster.
pub(crate) fn imported_index(last_index: u64) -> Result<u64, StartError> {
    let why = || StartError::Configuration(format!("the last index {last_index} is too high"));
    (last_index < u64::MAX / 2)
        .then(|| last_index + 1)
        .ok_or_else(why)
}

/// The new node stops if it finds another cluster at an address of `old_members`.
pub(crate) fn write_directory<'a>(
    directory: &Path,
    cluster: ClusterId,
    old_members: impl IntoIterator<Item = &'a Member>,
    index: u64,
    command_version: u32,
    state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), StartError> {
    let addresses = Vec::from_iter(old_members.into_iter().map(|it| it.peer_address.as_str()));
    DataDirectory::create_restored(directory, cluster, &addresses, |folder, node| {
        let last = Some(LogId::new(0.into(), index));
        // Name and addresses are unknown until the node starts.
        let members = BTreeMap::from([(node, Member::default())]);
        let membership = Membership::new(vec![[node].into()], members).map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: StoredMembership::new(last, membership),
        };
        let snapshots = SnapshotStore::open(folder)?;
        let partial = snapshots.build(&meta, command_version, state)?;
        snapshots.adopt(partial, &meta).map(drop)
    })
}

#[cfg(any(all(test, feature = "repository-tests"), fuzzing))]
pub(crate) mod fuzzing;
#[cfg(test)]
mod tests;
