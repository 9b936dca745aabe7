//! Writes files and folders atomically: they appear complete, or not at all.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use tempfile::{NamedTempFile, TempDir};

use crate::files::toml_file;

/// A folder that is being written under a temporary name. If it is dropped before it is finished, it is removed.
pub struct NewFolder(TempDir);

impl NewFolder {
    /// Creates a temporary folder beside `path`. [`NewFolder::finish`] renames it.
    pub fn create(path: &Path) -> Result<Self, String> {
        if path.file_name().is_none() {
            let path = path.display();
            return Err(format!("{path} is not the name of a new folder"));
        }
        let mut partial = tempfile::Builder::new();
        let partial = partial.permissions(Permissions::from_mode(0o700));
        let partial = partial.tempdir_in(parent(path)).map(Self);
        partial.map_err(|error| cannot("create", path, &error))
    }

    /// Like [`NewFolder::create`], but fails if `path` exists.
    pub fn create_new(path: &Path) -> Result<Self, String> {
        if path.exists() {
            let path = path.display();
            return Err(format!("{path} exists already; remove it first"));
        }
        Self::create(path)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Renames the folder to `path`. Fails if `path` exists, unless it is an empty folder.
    pub fn finish(self, path: &Path, mode: u32) -> Result<(), String> {
        let finish = || {
            fs::set_permissions(self.path(), Permissions::from_mode(mode))?;
            fs::rename(self.path(), path)?;
            sync_parent(path)
        };
        finish().map_err(|error| cannot("write", path, &error))
    }
}

/// Makes a folder with these permissions, whatever the umask is.
pub fn create_folder(path: &Path, mode: u32) -> Result<(), String> {
    let made = DirBuilder::new().mode(mode).create(path);
    made.and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(|error| cannot("create", path, &error))
}

/// Writes a new file with these permissions, whatever the umask is.
pub fn write_file(path: &Path, mode: u32, text: &str) -> Result<(), String> {
    write_partial(path, mode, text)
        .and_then(|partial| {
            // Fail if the name is taken. Not every file system has a rename that refuses to replace a file.
            File::create_new(path)?;
            Ok(partial.persist(path)?)
        })
        .map(drop)
        .map_err(|error| cannot("write", path, &error))
}

/// Replaces a file atomically.
pub fn replace_file(path: &Path, mode: u32, text: &str) -> Result<(), String> {
    write_partial(path, mode, text)
        .and_then(|partial| Ok(partial.persist(path)?))
        .and_then(|_| sync_parent(path))
        .map_err(|error| cannot("write", path, &error))
}

/// Writes a file beside `path`, under a temporary name.
fn write_partial(path: &Path, mode: u32, text: &str) -> io::Result<NamedTempFile> {
    let mut partial = NamedTempFile::new_in(parent(path))?;
    partial.write_all(text.as_bytes())?;
    let file = partial.as_file();
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    Ok(partial)
}

pub fn read_file(path: &Path) -> Result<String, String> {
    toml_file::read_text(path).map_err(|why| format!("cannot read {}: {why}", path.display()))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

fn cannot(what: &str, path: &Path, error: &io::Error) -> String {
    format!("cannot {what} {}: {error}", path.display())
}
