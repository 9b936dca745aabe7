//! Locks a directory against other processes. A node takes the exclusive lock, and tools that only read share it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;

use crate::failure::StartError;
use crate::storage::{durable_fs, in_directory};

pub(super) const LOCK: &str = "lock";

/// Creates the directory `path` if necessary, and locks it until the file is dropped. Blocking.
pub(crate) fn open_locked(path: &Path) -> Result<File, StartError> {
    durable_fs::create_private(path, durable_fs::OWNER_ONLY).map_err(in_directory(path))?;
    let mut builder = OpenOptions::new();
    let options = builder.create(true).truncate(false).write(true);
    let file = options.open(path.join(LOCK)).map_err(in_directory(path))?;
    lock(file, File::try_lock, path)
}

/// Locks a data directory with `try_lock`, until the file is dropped.
fn lock(
    file: File,
    try_lock: fn(&File) -> Result<(), TryLockError>,
    directory: &Path,
) -> Result<File, StartError> {
    match try_lock(&file) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse(directory.display().to_string())),
        Err(TryLockError::Error(error)) => Err(in_directory(directory)(error)),
    }
}

/// Keeps nodes from locking a directory, without changing it. Blocking.
pub(crate) fn lock_shared(directory: &Path) -> Result<Option<File>, StartError> {
    match File::open(directory.join(LOCK)) {
        // NFS gives an exclusive lock only on a file that is open for writing.
        Ok(file) => lock(file, File::try_lock_shared, directory).map(Some),
        // A copied directory may have no lock file. Then no process is using the directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(in_directory(directory)(error)),
    }
}
