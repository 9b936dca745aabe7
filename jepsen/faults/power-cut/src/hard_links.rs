//! A folder with a hard link to every file that may have to be restored.
//!
//! The link keeps files that are unlinked or replaced by a rename, so that the cut can restore
//! them. It also keeps their inode numbers from being reused.

use crate::durable::{DirectoryId, Entry, EntryKind, Inode};
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// How often to try again if a name refers to another file by the time it is linked.
const ATTEMPTS: u32 = 100;

#[derive(Debug, Default)]
pub(crate) struct HardLinks {
    pub(crate) folder: PathBuf,
}

impl HardLinks {
    pub(crate) fn path(&self, file: Inode) -> PathBuf {
        self.folder.join(file.0.to_string())
    }

    /// Creates the hard link to an open file, given by its path in `/proc`. Returns false if it has no name any more.
    pub(crate) fn pin_open(&self, descriptor: &Path, file: Inode) -> io::Result<bool> {
        self.pin(file, |kept| {
            let follow = AtFlags::SYMLINK_FOLLOW;
            Ok(linkat(CWD, descriptor, CWD, kept, follow)?)
        })
    }

    /// Calls `link` to create the hard link to `file`. Returns false if `link` found no file, or a different file.
    fn pin(&self, file: Inode, link: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<bool> {
        let kept = self.path(file);
        match link(&kept) {
            Ok(()) => {}
            // An existing link with this number can only belong to this file.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        }
        if fs::symlink_metadata(&kept)?.ino() == file.0 {
            return Ok(true);
        }
        fs::remove_file(&kept)?;
        Ok(false)
    }

    /// Whether the file has another name than its hard link here.
    pub(crate) fn has_other_names(&self, file: Inode) -> io::Result<bool> {
        Ok(fs::symlink_metadata(self.path(file))?.nlink() > 1)
    }

    pub(crate) fn remove(&self, file: Inode) -> io::Result<()> {
        fs::remove_file(self.path(file))
    }

    /// Lists a directory, and creates a hard link to each of its files. Leaves out entries that disappear meanwhile.
    pub(crate) fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name();
            if let Some(kind) = self.entry(&directory.join(&name))? {
                entries.push(Entry { name, kind });
            }
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// Returns the kind of entry at a path, or `None` if there is none. If the entry is a file, creates its hard link.
    pub(crate) fn entry(&self, path: &Path) -> io::Result<Option<EntryKind>> {
        for _ in 0..ATTEMPTS {
            let metadata = match fs::symlink_metadata(path) {
                Ok(metadata) => metadata,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error),
            };
            let kind = metadata.file_type();
            if kind.is_dir() {
                let mode = metadata.permissions().mode();
                return Ok(Some(EntryKind::Directory {
                    id: directory_id(&metadata),
                    mode,
                }));
            } else if kind.is_symlink() {
                match fs::read_link(path) {
                    Ok(target) => return Ok(Some(EntryKind::Symlink { target })),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                    Err(error) => return Err(error),
                }
            } else if !kind.is_file() {
                return Ok(None);
            }
            let file = Inode(metadata.ino());
            if self.pin(file, |kept| fs::hard_link(path, kept))? {
                return Ok(Some(EntryKind::File(file)));
            }
        }
        let why = format!("{} changed all the time", path.display());
        Err(io::Error::other(why))
    }
}

pub(crate) fn directory_id(metadata: &Metadata) -> DirectoryId {
    let born = metadata.created().ok();
    let since = born.and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    DirectoryId {
        inode: metadata.ino(),
        born_ns: since.map_or(0, |since| since.as_nanos() as u64),
    }
}
