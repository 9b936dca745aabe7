//! Creates directories that survive a power cut, and lists the files in them.
//!
//! A power cut can lose even a synced file, if its directory or a directory above was never synced.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The mode of a new data directory.
pub(crate) const OWNER_ONLY: u32 = 0o700;
/// The mode of a new directory within a data directory, which decides whether the group has access.
pub(crate) const OWNER_AND_GROUP: u32 = 0o770;
const OTHERS: u32 = 0o007;

/// Creates the directory `path` and its missing parents, durably. Also syncs if `path` exists already, because an
/// earlier process may have created `path` and been killed before the sync. Blocking.
pub(crate) fn create_durable(path: &Path) -> io::Result<()> {
    create_with_mode(path, 0o777)
}

/// Like [`create_durable`], for a directory with users' data. A new directory gets `mode`, less the umask. An existing
/// one keeps the access of its owner and its group only. Blocking.
pub(crate) fn create_private(path: &Path, mode: u32) -> io::Result<()> {
    create_with_mode(path, mode)?;
    let found = fs::metadata(path)?.permissions().mode();
    if found & OTHERS != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(found & !OTHERS))
    {
        // The root of a volume often belongs to another user. The directories in it are private by themselves.
        tracing::info!(%error, "cannot take other users' access to {} away", path.display());
    }
    Ok(())
}

fn create_with_mode(path: &Path, mode: u32) -> io::Result<()> {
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
        match DirBuilder::new().mode(mode).create(path) {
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
