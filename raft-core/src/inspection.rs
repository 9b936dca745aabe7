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
use crate::storage::data_directory::{Identity, LOG, SNAPSHOTS};
use crate::storage::diverged_builds;
use crate::storage::log::{Examined, check_snapshot, examine};
use crate::storage::snapshots::{SnapshotFile, SnapshotStore};
use crate::types::{ClusterId, Entry, LogId, NodeId, StoredMembership};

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
    let mut seen = verify_with(directory, &mut state, &mut command)?;
    if let Some(snapshot) = &seen.snapshot {
        let version = SnapshotFile::open(&snapshot.path)?.command_version()?;
        let too_old = MachineFailure::check_version(version, M::COMMAND_VERSION).err();
        seen.problems.extend(too_old.map(|it| it.to_string()));
    }
    let diverged = diverged_builds::reason(directory, Build::of::<M>().code)?;
    seen.problems
        .extend(diverged.as_deref().map(divergence_message));
    Ok(seen)
}

/// Like [`verify`], with the callbacks of [`inspect`] in place of a machine.
pub(crate) fn verify_with(
    directory: &Path,
    state: &mut ReadState<'_>,
    each: &mut dyn FnMut(&Entry) -> io::Result<()>,
) -> Result<Inspection, StartError> {
    let mut seen = inspect(directory, state, each)?;
    // `inspect` does not list this, because a backup can still be made from such a directory.
    let (_, identity) = Identity::peek(directory)?;
    let diverged = identity.diverged.as_deref().map(divergence_message);
    seen.problems.extend(diverged);
    Ok(seen)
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
    let (_lock, identity) = Identity::peek(directory)?;
    let found = newest_snapshot(directory, state);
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
    let found = found.unwrap_or_else(|error| {
        problems.push(error.to_string());
        None
    });
    let (snapshot, in_snapshot) = found.unzip();
    let contents = examined.contents.unwrap_or_default();
    let covered = snapshot.as_ref().and_then(|snapshot| snapshot.last);
    // A snapshot that cannot be read is not missing.
    if is_readable
        && let Err(missing) = check_snapshot(contents.purged, covered.map(|last| last.index))
    {
        problems.push(missing.to_string());
    }
    let index = |log_id: LogId| log_id.index;
    let membership = contents.membership.or(in_snapshot);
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

fn newest_snapshot(
    directory: &Path,
    state: &mut ReadState<'_>,
) -> io::Result<Option<(SnapshotRecord, StoredMembership)>> {
    let folder = directory.join(SNAPSHOTS);
    if !folder.exists() {
        return Ok(None);
    }
    let Some((meta, file)) = SnapshotStore::existing(&folder).newest()? else {
        return Ok(None);
    };
    let record = SnapshotRecord {
        path: file.path.clone(),
        last: meta.last_log_id.map(LogPosition::of),
        bytes: file.bytes()?,
    };
    let what = format!("snapshot {}", record.path.display());
    state(record.last, &mut file.body()?).map_err(|error| with_context(what, error))?;
    Ok(Some((record, meta.last_membership)))
}

#[cfg(test)]
mod tests;
