//! Writes files and folders atomically: they appear complete, or not at all.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, ensure};
use tempfile::TempDir;
use user_input::{NewMode, Replacement, follow_links};

use crate::files::toml_file;

/// A folder that is being written under a temporary name. If it is dropped before it is finished, it is removed.
pub struct NewFolder(TempDir);

impl NewFolder {
    /// Creates a temporary folder beside `path`. [`NewFolder::finish`] renames it.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        ensure!(
            path.file_name().is_some(),
            "{} is not the name of a new directory",
            path.display()
        );
        tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent(path))
            .map(Self)
            .with_context(|| cannot("create", path))
    }

    /// Like [`NewFolder::create`], but fails if `path` exists.
    pub fn create_new(path: &Path) -> anyhow::Result<Self> {
        ensure!(
            !path.exists(),
            "{} exists already; remove it first",
            path.display()
        );
        Self::create(path)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Renames the folder to `path`. Fails if `path` exists, unless it is an empty folder.
    pub fn finish(self, path: &Path, mode: u32) -> anyhow::Result<()> {
        let finish = || {
            fs::set_permissions(self.path(), Permissions::from_mode(mode))?;
            fs::rename(self.path(), path)?;
            sync_parent(path)
        };
        finish().with_context(|| cannot("write", path))
    }
}

/// Makes a folder with these permissions, whatever the umask is.
pub fn create_folder(path: &Path, mode: u32) -> anyhow::Result<()> {
    DirBuilder::new()
        .mode(mode)
        .create(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .with_context(|| cannot("create", path))
}

/// Writes a new file with these permissions, whatever the umask is.
pub fn write_file(path: &Path, mode: u32, text: &str) -> anyhow::Result<()> {
    write_partial(path, mode, text)
        .and_then(|partial| {
            // Fail if the name is taken. Not every file system has a rename that refuses to replace a file.
            File::create_new(path)?;
            partial.finish()
        })
        .with_context(|| cannot("write", path))
}

/// Replaces a file or the target of a link atomically, and keeps its owner and mode. `mode` is for a file that does not
/// exist yet. If `mode` gives other users no access, they also lose it in an existing file.
pub fn replace_file(path: &Path, mode: u32, text: &str) -> anyhow::Result<()> {
    replace_files([(path, mode, text)])
}

/// Like [`replace_file`] for each file, in order. Replaces none until all the new files are written.
pub fn replace_files<'a>(
    files: impl IntoIterator<Item = (&'a Path, u32, &'a str)>,
) -> anyhow::Result<()> {
    let mut written = Vec::new();
    for (path, mode, text) in files {
        let target = follow_links(path).with_context(|| cannot("write", path))?;
        let partial = write_partial(&target, mode, text);
        written.push((partial.with_context(|| cannot("write", &target))?, target));
    }
    written.into_iter().try_for_each(|(partial, target)| {
        partial
            .finish()
            .and_then(|()| sync_parent(&target))
            .with_context(|| cannot("write", &target))
    })
}

/// Writes a file beside `path`, under a temporary name.
fn write_partial(path: &Path, mode: u32, text: &str) -> io::Result<Replacement> {
    Replacement::write(path, NewMode::Exactly(mode), text)?.synced()
}

pub fn read_file(path: &Path) -> anyhow::Result<String> {
    toml_file::read_text(path).with_context(|| cannot("read", path))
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

fn cannot(what: &str, path: &Path) -> String {
    format!("cannot {what} {}", path.display())
}
