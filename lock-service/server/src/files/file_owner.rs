//! Gives files that a command created as root to the owner of the data directory, so that the service can read them.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use raft_core::StartError;
use rustix::fs::OFlags;
use rustix::process::{getegid, geteuid};

use super::shell_path;

/// Remembers the owner of a data directory. When this value is dropped, it gives root's new files to that owner.
pub struct FileOwner {
    /// The data directory. If parents of it do not exist yet, the topmost missing parent.
    top: PathBuf,
    user: u32,
    group: u32,
}

impl FileOwner {
    /// Finds the owner of the directory, or of its nearest existing parent. Returns `None` unless this process runs as
    /// root and the owner is another user.
    pub fn of(directory: &Path) -> Option<Self> {
        let directory = std::path::absolute(directory).ok()?;
        let parent = existing_part(&directory)?;
        let existing = fs::metadata(parent).ok()?;
        let new = directory.strip_prefix(parent).ok()?.components().next();
        let top = new.map_or(directory.clone(), |new| parent.join(new));
        let is_for_somebody_else = geteuid().is_root() && existing.uid() != 0;
        is_for_somebody_else.then(|| Self {
            top,
            user: existing.uid(),
            group: existing.gid(),
        })
    }

    /// Gives the files that belong to root to the owner.
    fn change_owner(&self, path: &Path) -> io::Result<()> {
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata?,
        };
        if !metadata.is_dir() && !metadata.is_file() {
            return Ok(());
        }
        // Follow no links: the owner could replace a file by a link to one of root's files, and so get that file.
        let file = open_unless_link(path)?;
        let opened = file.metadata()?;
        if opened.uid() == 0 && (opened.is_dir() || opened.nlink() == 1) {
            fchown(&file, Some(self.user), Some(self.group))?;
        }
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                self.change_owner(&entry?.path())?;
            }
        }
        Ok(())
    }
}

impl Drop for FileOwner {
    fn drop(&mut self) {
        if let Err(error) = self.change_owner(&self.top) {
            let Self { top, user, group } = self;
            let top = shell_path(top);
            tracing::warn!(
                "some files in {top} belong to root, and its owner may be unable to read them: {error}. To repair \
                 that, run `chown -R {user}:{group} {top}`"
            );
        }
    }
}

/// Opens a file or folder for reading. Follows no symbolic link, and does not wait for the other end of a pipe.
pub fn open_unless_link(path: &Path) -> io::Result<fs::File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// The directory, or its nearest parent that exists.
pub fn existing_part(directory: &Path) -> Option<&Path> {
    directory.ancestors().find(|folder| folder.exists())
}

/// Whether a node cannot start because the user of this process may not use a file in the data directory.
pub fn is_denied(error: &StartError) -> bool {
    matches!(error, StartError::Storage(error) if error.kind() == io::ErrorKind::PermissionDenied)
}

/// Returns advice for the case that the user of this process may not read the files in the data directory.
pub fn advice(directory: &Path) -> String {
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    format!(
        "the user of this process cannot use all files in {directory}. If a command was run there as another user, \
         run `sudo chown -R {user}:{group} {directory}`",
        directory = shell_path(directory)
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn drop_gives_new_files_to_the_owner_of_the_directory() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        if !geteuid().is_root() {
            assert!(FileOwner::of(&data).is_none());
            return;
        }
        assert!(FileOwner::of(&data).is_none(), "all belongs to root");
        chown(folder.path(), Some(65_534), Some(65_533)).unwrap();
        let outside = tempfile::NamedTempFile::new().unwrap();
        let owner = FileOwner::of(&data.join("n1")).unwrap();
        fs::create_dir_all(data.join("n1/log")).unwrap();
        fs::write(data.join("n1/log/1"), "").unwrap();
        symlink(outside.path(), data.join("link")).unwrap();
        fs::hard_link(outside.path(), data.join("second name")).unwrap();
        drop(owner);
        for path in ["", "n1", "n1/log", "n1/log/1"] {
            let metadata = fs::metadata(data.join(path)).unwrap();
            assert_eq!((metadata.uid(), metadata.gid()), (65_534, 65_533), "{path}");
        }
        assert_eq!(outside.as_file().metadata().unwrap().uid(), 0);
    }
}
