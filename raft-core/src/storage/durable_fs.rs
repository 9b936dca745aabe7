//! Creates directories that survive a power cut, and lists the files in them.
//!
//! A power cut can lose even a synced file, if its directory or a directory above was never synced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Creates the directory `path` and its missing parents, durably. Also syncs if `path` exists already, because an
/// earlier process may have created `path` and been killed before the sync. Blocking.
pub(crate) fn create_durable(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        // The root has no parent that must be synced.
        None => return Ok(()),
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    let is_new = !path.is_dir();
    if is_new {
        if !parent.is_dir() {
            create_durable(parent)?;
        }
        match fs::create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            other => other?,
        }
    }
    match sync(parent) {
        // This process may not read the parent, and did not create `path`. Whoever created `path` must sync it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !is_new => Ok(()),
        other => other,
    }
}

/// Makes the names in a directory durable. Blocking.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns how much an ordinary user can still write to the file system of `path`. Blocking.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Returns the files in `folder` that have this extension, sorted by name. Blocking.
pub(crate) fn files(folder: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let all = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut files = all.collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|found| found == extension));
    files.sort();
    Ok(files)
}
