//! The directory `state` in a node's data directory. It has a lock file, and one subdirectory with the machine's files.
//!
//! The subdirectory is named after the index of the snapshot that it was restored from, or 0. So new files never have
//! the paths of old ones, which the writer of a backup may still have open.
//!
//! A snapshot from the leader is restored beside the current files. So there can be further subdirectories, and of those that
//! are not [partial](partial_directory), the one with the highest index counts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::corrupt_data;
use crate::storage::{durable_fs, partial_directory};

pub(super) const STATE: &str = "state";

/// The complete subdirectories, by their index.
fn subdirectories(state: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(state)? {
        let entry = entry?;
        if let Ok(index) = entry.file_name().to_string_lossy().parse()
            && !partial_directory::is_partial(&entry.path())?
        {
            found.insert(index, entry.path());
        }
    }
    Ok(found)
}

/// Returns the directory with the machine's files. Blocking.
pub(super) fn current(state: &Path) -> io::Result<PathBuf> {
    let newest = subdirectories(state)?.into_values().next_back();
    newest.ok_or_else(|| {
        corrupt_data(format!(
            "{} must have one directory with the state machine's files, but has 0",
            state.display()
        ))
    })
}

/// Whether a snapshot was restored here. Blocking.
pub(super) fn is_restored(state: &Path) -> io::Result<bool> {
    Ok(subdirectories(state)?.keys().any(|index| *index > 0))
}

/// Deletes the machine's files, and returns an empty directory for the state at `index`. Blocking.
pub(super) fn renew(state: &Path, index: u64) -> io::Result<PathBuf> {
    let mut old = subdirectories(state)?.into_values();
    old.try_for_each(fs::remove_dir_all)?;
    let path = state.join(index.to_string());
    durable_fs::create_durable(&path)?;
    Ok(path)
}

/// Deletes the files that the current ones have replaced. Blocking.
pub(super) fn remove_replaced(state: &Path) -> io::Result<()> {
    // That the current files are complete must be durable first.
    durable_fs::sync(state)?;
    let mut replaced = subdirectories(state)?.into_values().rev().skip(1);
    replaced.try_for_each(fs::remove_dir_all)
}

/// Calls `visit` for `path` and everything in it, and for each directory before its contents. Leaves out what is deleted
/// meanwhile.
pub(super) fn walk(
    path: &Path,
    visit: &mut dyn FnMut(&Path, &fs::Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let mut walk_all = || {
        let metadata = fs::metadata(path)?;
        visit(path, &metadata)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                walk(&entry?.path(), visit)?;
            }
        }
        io::Result::Ok(())
    };
    match walk_all() {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !path.exists() => Ok(()),
        other => other,
    }
}

/// The size of all files in `path`, without their holes. Blocking.
pub(super) fn bytes(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    walk(path, &mut |_, metadata| {
        bytes += if metadata.is_file() {
            metadata.len().min(512 * metadata.blocks())
        } else {
            0
        };
        Ok(())
    })?;
    Ok(bytes)
}

/// Makes everything in `path` durable. The machine must be closed, because closing a file drops its POSIX locks. Blocking.
pub(super) fn sync_all(path: &Path) -> io::Result<()> {
    walk(path, &mut |path, _| File::open(path)?.sync_all())
}

/// Copies the contents of the directory `from` into the directory `to`. Blocking.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    walk(from, &mut |path, metadata| {
        let copy = to.join(path.strip_prefix(from).map_err(io::Error::other)?);
        if metadata.is_dir() {
            fs::create_dir_all(copy)
        } else {
            fs::copy(path, copy).map(drop)
        }
    })
}

/// The error for a data directory that has a log, but no `state`.
pub(super) fn missing(state: &Path) -> io::Error {
    corrupt_data(format!(
        "{} is missing: it was deleted, or this data directory belongs to a state machine in memory",
        state.display()
    ))
}
