//! The directory `state` in a node's data directory. It has a lock file, and one subdirectory with the machine's files.
//!
//! The subdirectory is named after the index of the snapshot that it was restored from, or 0. So new files never have
//! the paths of old ones, which the writer of a backup may still have open.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::error::corrupt_data;
use crate::storage::durable_fs;

pub(super) const STATE: &str = "state";

fn subdirectories(state: &Path) -> io::Result<Vec<PathBuf>> {
    let all = fs::read_dir(state)?.map(|entry| Ok(entry?.path()));
    let mut paths = all.collect::<io::Result<Vec<_>>>()?;
    let is_index = |name: &str| name.parse::<u64>().is_ok();
    paths.retain(|path| {
        path.file_name()
            .and_then(OsStr::to_str)
            .is_some_and(is_index)
    });
    Ok(paths)
}

/// Returns the directory with the machine's files. Blocking.
pub(super) fn current(state: &Path) -> io::Result<PathBuf> {
    match <[PathBuf; 1]>::try_from(subdirectories(state)?) {
        Ok([path]) => Ok(path),
        Err(found) => Err(corrupt_data(format!(
            "{} must have one directory with the state machine's files, but has {}",
            state.display(),
            found.len()
        ))),
    }
}

/// Whether a snapshot was restored here. Blocking.
pub(super) fn is_restored(state: &Path) -> io::Result<bool> {
    Ok(subdirectories(state)?
        .iter()
        .any(|path| !path.ends_with("0")))
}

/// Deletes the machine's files, and returns an empty directory for the state at `index`. Blocking.
pub(super) fn renew(state: &Path, index: u64) -> io::Result<PathBuf> {
    for path in subdirectories(state)? {
        fs::remove_dir_all(path)?;
    }
    let path = state.join(index.to_string());
    durable_fs::create_durable(&path)?;
    Ok(path)
}

/// Calls `visit` for `path` and everything in it, and for each directory before its contents. Leaves out what is deleted
/// meanwhile.
fn walk(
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

/// The size of all files in `path`. Blocking.
pub(super) fn bytes(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    walk(path, &mut |_, metadata| {
        bytes += if metadata.is_file() {
            metadata.len()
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
