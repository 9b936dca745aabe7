//! Inspects a data directory that no node is using: what it contains, and whether it is intact.
//!
//! Takes the directory's lock and verifies every checksum. Never creates, changes or removes a file.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::error::with_context;
use crate::failure::{StartError, divergence_message};
use crate::machine::{
    Build, MachineFailure, StateMachine, decode_command, for_each_command, restore_machine,
};
use crate::membership::Membership;
use crate::storage::data_directory::{LOG, SNAPSHOTS};
use crate::storage::diverged_builds;
use crate::storage::identity::Identity;
use crate::storage::log::{Examined, check_snapshot, examine};
use crate::storage::snapshots::{SnapshotFile, SnapshotStore};
use crate::types::{ClusterId, Entry, LogId, NodeId, SnapshotMeta};

/// Term and index of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// Its log index.
    pub index: u64,
}

impl LogPosition {
    fn of(log_id: LogId) -> Self {
        Self {
            term: log_id.leader_id.term,
            index: log_id.index,
        }
    }
}

/// A node's last vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The node never votes in an earlier term than this.
    pub term: u64,
    /// The candidate.
    pub node: NodeId,
}

/// The contents of the synced mark, a file that records how much of the log was synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncedMark {
    /// The term of the newest vote.
    pub vote_term: u64,
    /// Every entry below this index was synced.
    pub synced_below: u64,
    /// Whether one of the mark's two copies is invalid, because a power cut interrupted a write, or because of damage.
    pub one_slot_spoiled: bool,
}

/// The newest snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// Its file.
    pub path: PathBuf,
    /// The last entry that it covers; `None` for an empty state.
    pub last: Option<LogPosition>,
    /// Size of the whole file.
    pub bytes: u64,
}

/// What a data directory holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// The node that the directory belongs to.
    pub node: NodeId,
    /// The node's cluster; `None` before the bootstrap.
    pub cluster: Option<ClusterId>,
    /// The node's vote.
    pub vote: Option<VoteRecord>,
    /// The newest membership in the log or the snapshot, committed or not.
    pub membership: Option<Membership>,
    /// The first entry in the log.
    pub first: Option<LogPosition>,
    /// The last entry in the log, or the last purged one if the log is empty.
    pub last: Option<LogPosition>,
    /// The last purged entry. A snapshot covers it.
    pub purged: Option<LogPosition>,
    /// The last entry that this node knew to be committed. The value may be out of date, because it is written lazily.
    pub committed: Option<LogPosition>,
    /// The synced mark. `None` if there is no log yet, or the mark is damaged.
    pub mark: Option<SyncedMark>,
    /// The newest snapshot. `None` if there is no snapshot, or it is damaged.
    pub snapshot: Option<SnapshotRecord>,
    /// Whether the write-ahead log ends in an incomplete record, after all synced data. This is normal after a crash.
    pub torn_tail: bool,
    /// Why a node would refuse to start with this directory, one sentence for each problem. Empty if none was found.
    pub problems: Vec<String>,
}

/// Reads everything in `directory`, decodes every command, and restores the snapshot with `machine.restore`. If the
/// result lists no problem, this build can start with the directory. Blocking.
///
/// # Errors
/// [`StartError::InUse`] if a node is using the directory. [`StartError::Storage`] if the directory is not a data
/// directory, cannot be read, or has a damaged identity.
pub fn verify<M: StateMachine>(directory: &Path, machine: &M) -> Result<Inspection, StartError> {
    let mut command = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(proposal) => {
            if let Some(version) = proposal.raised_version() {
                MachineFailure::check_version(version, M::COMMAND_VERSION)?;
            }
            for_each_command(entry.log_id, proposal, |entry, _, command| {
                Ok(decode_command(machine, entry, command).map(drop)?)
            })
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(()),
    };
    let mut state = |_, body: &mut dyn Read| restore_machine(machine, body).map(drop);
    let mut seen = inspect(directory, &mut state, &mut command)?;
    if let Some(snapshot) = &seen.snapshot {
        let version = SnapshotFile::open(&snapshot.path)?
            .position()?
            .command_version;
        let too_old = MachineFailure::check_version(version, M::COMMAND_VERSION).err();
        seen.problems.extend(too_old.map(|it| it.to_string()));
    }
    list_divergence(directory, Build::of::<M>(), &mut seen)?;
    Ok(seen)
}

/// Adds a problem if the data has diverged, for all builds or for `build`. `inspect` does not list this, because a backup
/// can still be made from such a directory.
pub(crate) fn list_divergence(
    directory: &Path,
    build: Build,
    seen: &mut Inspection,
) -> Result<(), StartError> {
    let (_, identity) = Identity::peek(directory)?;
    let of_build = diverged_builds::reason(directory, build.code)?;
    let reasons = identity.diverged.into_iter().chain(of_build);
    seen.problems
        .extend(reasons.map(|why| divergence_message(&why)));
    Ok(())
}

/// A callback that gets the last entry that the newest snapshot covers, and a reader for the snapshot's state.
type ReadState<'a> = dyn FnMut(Option<LogPosition>, &mut dyn Read) -> io::Result<()> + 'a;

/// Verifies a data directory. First calls `state` with the newest snapshot, if any. Then calls `each` with every entry
/// in the log, including the entries that the snapshot covers.
pub(crate) fn inspect(
    directory: &Path,
    state: &mut ReadState<'_>,
    each: &mut dyn FnMut(&Entry) -> io::Result<()>,
) -> Result<Inspection, StartError> {
    inspect_from(directory, |_, _| newest_snapshot(directory, state), each)
}

/// The newest snapshot file, and the position of the stored state.
type FoundState = (Option<SnapshotRecord>, Option<SnapshotMeta>);

/// Like [`inspect`], with any kind of stored state. `find_state` gets the node's id, and whether the node has started.
pub(crate) fn inspect_from(
    directory: &Path,
    find_state: impl FnOnce(NodeId, bool) -> io::Result<FoundState>,
    each: &mut dyn FnMut(&Entry) -> io::Result<()>,
) -> Result<Inspection, StartError> {
    let (_lock, identity) = Identity::peek(directory)?;
    let found = find_state(identity.node, identity.log_made);
    let log = directory.join(LOG);
    let examined = if log.exists() {
        examine(&log, each)
    } else {
        // Before the bootstrap there is no log.
        Examined::default()
    };
    let mut problems: Vec<String> = examined.problems.iter().map(ToString::to_string).collect();
    if identity.log_made && !log.exists() {
        problems.push("its log is missing".to_owned());
    }
    let is_readable = found.is_ok();
    let (snapshot, meta) = found.unwrap_or_else(|error| {
        problems.push(error.to_string());
        (None, None)
    });
    let contents = examined.contents.unwrap_or_default();
    let covered = meta.as_ref().and_then(|meta| meta.last_log_id);
    // A snapshot that cannot be read is not missing.
    if is_readable
        && let Err(missing) = check_snapshot(contents.purged, covered.map(|last| last.index))
    {
        problems.push(missing.to_string());
    }
    let index = |log_id: LogId| log_id.index;
    let membership = contents
        .membership
        .or(meta.map(|meta| meta.last_membership));
    Ok(Inspection {
        node: identity.node,
        cluster: identity.cluster(),
        vote: contents.vote.map(|vote| VoteRecord {
            term: vote.leader_id().term,
            node: vote.leader_id().voted_for,
        }),
        membership: membership.map(|stored| {
            let committed = stored.log_id().map(index) <= contents.committed.map(index);
            Membership::new(&stored, committed)
        }),
        first: contents.first.map(LogPosition::of),
        last: contents.last.map(LogPosition::of),
        purged: contents.purged.map(LogPosition::of),
        committed: contents.committed.map(LogPosition::of),
        mark: examined.mark.map(|reading| SyncedMark {
            vote_term: reading.value.term,
            synced_below: reading.value.synced_below,
            one_slot_spoiled: reading.one_slot_spoiled,
        }),
        snapshot,
        torn_tail: examined.torn,
        problems,
    })
}

fn newest_snapshot(directory: &Path, state: &mut ReadState<'_>) -> io::Result<FoundState> {
    let folder = directory.join(SNAPSHOTS);
    if !folder.exists() {
        return Ok((None, None));
    }
    let Some((meta, file)) = SnapshotStore::existing(&folder).newest()? else {
        return Ok((None, None));
    };
    let record = SnapshotRecord {
        path: file.path.clone(),
        last: meta.last_log_id.map(LogPosition::of),
        bytes: file.bytes()?,
    };
    let what = format!("snapshot {}", record.path.display());
    state(record.last, &mut file.body()?).map_err(|error| with_context(what, error))?;
    Ok((Some(record), Some(meta)))
}

#[cfg(test)]
mod tests;
