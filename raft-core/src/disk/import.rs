//! Makes a new cluster from a machine's files, whatever their checkpoint is.

use std::io::{self, Write};
use std::path::Path;

use tempfile::TempDir;

use super::checkpoint::Ledger;
use super::directory::{self, STATE};
use super::opened::{Open, Opened};
use super::{DiskError, DiskStateMachine};
use crate::cluster::backup::{imported_index, write_directory};
use crate::error::with_context;
use crate::failure::StartError;
use crate::storage::directory_lock::lock_shared;
use crate::storage::partial_directory;
use crate::types::{ClusterId, NodeId};

/// Creates a data directory from the directory `files`, like [`crate::import`]. Use it for a database that was never
/// replicated, or whose checkpoint is lost or corrupt. No program may have these files open. They are not changed, because
/// `open_machine` gets a copy in `TMPDIR`. Blocking.
///
/// The log continues after `last_index`, or after the index in the checkpoint if that is higher. Sessions survive only in an
/// intact checkpoint.
///
/// # Errors
/// [`StartError::Configuration`] if the machine finds nothing in `files`, or if `directory` is not empty. Also if `files`
/// has an intact checkpoint and is in a node's data directory, because that node's log may have newer writes.
pub fn import<M: DiskStateMachine>(
    files: &Path,
    open_machine: impl Fn(&Path) -> Result<M, DiskError>,
    last_index: u64,
    directory: &Path,
) -> Result<ClusterId, StartError> {
    let reject = |why: &str| StartError::Configuration(format!("{} {why}", files.display()));
    let in_files = |error| with_context(files.display(), error);
    let real_path = files.canonicalize().map_err(in_files)?;
    if !real_path.is_dir() {
        return Err(reject("is a file; name the directory that contains it"));
    }
    if partial_directory::is_partial(&real_path)? {
        return Err(reject(
            "has only a part of a copy that the node was receiving; import the directory beside it that has a lower index",
        ));
    }
    // `state` itself may be a symbolic link.
    let given_path = std::path::absolute(files)?;
    let mut parents = [&given_path, &real_path]
        .into_iter()
        .filter_map(|it| it.parent());
    let state = parents.find(|parent| parent.ends_with(STATE));
    let lock_of_node = state.map(lock_shared).transpose()?.flatten();

    let scratch = TempDir::new()?;
    directory::copy(&real_path, scratch.path()).map_err(in_files)?;
    let mut opened = Opened::without_checkpoint(&open_machine, scratch.path())?;
    if is_empty(&opened, &open_machine)? {
        return Err(reject(
            "has no data that the state machine finds; name the directory with its files, which is state/INDEX in a \
             data directory",
        ));
    }
    let parts = opened.checkpoint_parts()?;
    opened.ledger = match Ledger::from_parts(&parts) {
        Ok(Some(_)) if lock_of_node.is_some() => {
            return Err(reject(
                "has an intact checkpoint, and its node's log may have newer writes. Use `back_up_directory` and \
                 `restore`. If the log is lost, import a copy of this directory",
            ));
        }
        Ok(Some(intact)) => intact,
        Ok(None) | Err(_) => Ledger::overwriting(NodeId::default(), &parts)?,
    };
    let opened = opened.store_checkpoint()?;

    let old = &opened.ledger.position;
    let index = imported_index(last_index.max(old.index().unwrap_or(0)))?;
    let members = old.meta.last_membership.nodes().map(|(_, member)| member);
    let (cluster, state) = (ClusterId(rand::random()), opened.freeze()?);
    write_directory(
        directory,
        cluster,
        members,
        index,
        M::COMMAND_VERSION,
        state,
    )?;
    Ok(cluster)
}

/// Whether a copy of the state equals that of a new machine. `open` creates one in a directory that is misnamed.
fn is_empty<M: DiskStateMachine>(opened: &Opened<M>, open: Open<'_, M>) -> io::Result<bool> {
    let (scratch, mut of_new) = (TempDir::new()?, Vec::new());
    let new = Opened::without_checkpoint(open, scratch.path())?;
    new.freeze()?(&mut of_new)?;
    // A longer copy fails at the end of this buffer, so a large state is not read twice.
    let mut start = io::Cursor::new(vec![0; of_new.len()].into_boxed_slice());
    let is_whole = opened.freeze()?(&mut start as &mut dyn Write).is_ok();
    Ok(is_whole && **start.get_ref() == *of_new)
}
