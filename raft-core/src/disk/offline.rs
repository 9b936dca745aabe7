//! Works with backups and with the data directories of stopped nodes. A machine changes the files that it opens, so it
//! gets a copy in a temporary directory.

use std::cell::RefCell;
use std::io::{self, Write};
use std::path::Path;
use std::slice;

use tempfile::TempDir;

use super::directory::{self, STATE};
use super::opened::{self, Open, Opened, Origin};
use super::store::build_of;
use super::{DiskError, DiskStateMachine};
use crate::cluster::backup::{self, BackupInfo, Restored};
use crate::cluster::survivor::backup_info;
use crate::failure::StartError;
use crate::inspection::{Inspection, inspect_from, list_divergence};
use crate::storage::data_directory::SNAPSHOTS;
use crate::storage::directory_lock::lock_shared;
use crate::storage::snapshots::SnapshotStore;
use crate::types::{ClusterId, Entry, NodeId};

/// Creates a data directory from a backup, like [`crate::restore`]. The node that starts there is the only member of a
/// **new** cluster. Its first start calls [`DiskStateMachine::restore`]. Blocking.
///
/// This also moves a machine from memory to disk, if its `restore` reads the old machine's snapshots.
pub fn restore<M: DiskStateMachine>(
    backup: &Path,
    directory: &Path,
) -> Result<Restored, StartError> {
    let (info, mut state) = backup::open(backup)?;
    let index = backup::next_index(backup, &info)?;
    let copy = |out: &mut dyn Write| io::copy(&mut state, out).map(drop);
    let cluster = ClusterId(rand::random());
    let members = info.members.iter().map(|(_, member)| member);
    backup::write_directory(directory, cluster, members, index, M::COMMAND_VERSION, copy)?;
    Ok(Restored {
        cluster,
        backup: info,
    })
}

/// Checks the length and checksum of a backup, and restores it into a directory in `TMPDIR`. Blocking.
pub fn verify_backup<M: DiskStateMachine>(
    path: &Path,
    open_machine: impl Fn(&Path) -> Result<M, DiskError>,
) -> Result<BackupInfo, StartError> {
    let (info, mut state) = backup::open(path)?;
    let scratch = TempDir::new()?;
    opened::restore_files::<M>(scratch.path(), &mut state)?;
    opened::open_files(&open_machine, scratch.path())?;
    Ok(info)
}

/// Like [`crate::verify`]. Applies the rest of the log to a copy of the machine's files in `TMPDIR`, and reads the whole
/// state with [`freeze`](DiskStateMachine::freeze). Blocking.
pub fn verify<M: DiskStateMachine>(
    directory: &Path,
    open_machine: impl Fn(&Path) -> Result<M, DiskError>,
) -> Result<Inspection, StartError> {
    let scratch = TempDir::new()?;
    let (mut seen, opened) = replay_on_copy(directory, &open_machine, scratch.path())?;
    if let Some(Err(error)) = opened.map(|opened| opened.freeze()?(&mut io::sink())) {
        seen.problems.push(error.to_string());
    }
    list_divergence(directory, build_of::<M>(), &mut seen)?;
    Ok(seen)
}

/// Like [`crate::back_up_directory`], for a cluster that has permanently lost its majority. Works on a copy of the
/// machine's files in `TMPDIR`. Blocking.
pub fn back_up_directory<M: DiskStateMachine>(
    directory: &Path,
    open_machine: impl Fn(&Path) -> Result<M, DiskError>,
    out: impl Write,
    taken_unix_ms: u64,
) -> Result<(BackupInfo, Inspection), StartError> {
    let scratch = TempDir::new()?;
    let (seen, opened) = replay_on_copy(directory, &open_machine, scratch.path())?;
    let mut info = backup_info(directory, &seen, taken_unix_ms)?;
    let opened = opened.ok_or_else(|| directory::missing(&directory.join(STATE)))?;
    // The state can be ahead of the log.
    if let Some(last) = opened.ledger.position.meta.last_log_id {
        (info.term, info.index) = (last.leader_id.term, last.index);
    }
    backup::write(out, &info, opened.freeze()?)?;
    Ok((info, seen))
}

/// Inspects a data directory, and applies its whole log to a copy of its state.
fn replay_on_copy<M: DiskStateMachine>(
    directory: &Path,
    open: Open<'_, M>,
    scratch: &Path,
) -> Result<(Inspection, Option<Opened<M>>), StartError> {
    // The machine of a stopped node stays open until the node is dropped.
    let _lock = lock_shared(&directory.join(STATE))?;
    let copy = RefCell::new(None);
    let find_state = |node, has_started| {
        let opened = open_copy(directory, open, scratch, node, has_started)?;
        let meta = opened.as_ref().map(|it| it.ledger.position.meta.clone());
        copy.replace(opened);
        Ok((None, meta))
    };
    let mut apply = |entry: &Entry| {
        let Some(mut opened) = copy.take() else {
            return Ok(());
        };
        if Some(entry.log_id.index) > opened.ledger.position.index() {
            opened.apply(slice::from_ref(entry))?;
        }
        copy.replace(Some(opened));
        Ok(())
    };
    let seen = inspect_from(directory, find_state, &mut apply)?;
    Ok((seen, copy.take()))
}

fn open_copy<M: DiskStateMachine>(
    directory: &Path,
    open: Open<'_, M>,
    scratch: &Path,
    node: NodeId,
    has_started: bool,
) -> io::Result<Option<Opened<M>>> {
    let (state, snapshots) = (directory.join(STATE), directory.join(SNAPSHOTS));
    if snapshots.exists()
        && let Some((_, snapshot)) = SnapshotStore::existing(&snapshots).newest()?
    {
        let snapshot = (&snapshot, Origin::Backup);
        return Opened::install(open, scratch.to_owned(), node, snapshot).map(Some);
    }
    match (has_started, state.exists()) {
        (false, _) => return Ok(None),
        (true, false) => return Err(directory::missing(&state)),
        (true, true) => {}
    }
    let files = directory::current(&state)?;
    directory::copy(&files, scratch)?;
    Opened::resume(open, scratch.to_owned(), &files, node).map(Some)
}
