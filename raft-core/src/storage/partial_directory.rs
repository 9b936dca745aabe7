//! A directory that counts only once it is complete, without a rename: its owner may have stored its path.
//!
//! Until then, the file `NAME.partial` is beside the directory `NAME`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::durable_fs;
use crate::error::with_context;

const MARKER: &str = "partial";

/// Dropping it before [`complete`](Self::complete) deletes the directory. All functions block.
pub(crate) struct PartialDirectory {
    path: PathBuf,
    is_complete: bool,
}

impl PartialDirectory {
    /// Fails if the directory is partial already. It must not be complete.
    pub fn create(path: PathBuf) -> io::Result<Self> {
        let marker = path.with_extension(MARKER);
        File::create_new(&marker).map_err(|error| with_context(marker.display(), error))?;
        let partial = Self {
            path,
            is_complete: false,
        };
        sync_parent(&partial.path)?;
        durable_fs::create_durable(&partial.path)?;
        Ok(partial)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory's contents must be durable.
    pub fn complete(mut self) -> io::Result<()> {
        self.is_complete = true;
        fs::remove_file(self.path.with_extension(MARKER))?;
        sync_parent(&self.path)
    }
}

impl Drop for PartialDirectory {
    fn drop(&mut self) {
        if !self.is_complete
            && let Err(error) = remove(&self.path)
        {
            let path = self.path.display();
            tracing::error!(%error, %path, "cannot delete this incomplete directory before the next start");
        }
    }
}

pub(crate) fn is_partial(path: &Path) -> io::Result<bool> {
    path.with_extension(MARKER).try_exists()
}

/// Deletes the partial directories that a crash has left in `parent`.
pub(crate) fn remove_all(parent: &Path) -> io::Result<()> {
    let mut markers = durable_fs::files(parent, MARKER)?.into_iter();
    markers.try_for_each(|marker| remove(&marker.with_extension("")))
}

fn remove(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        fs::remove_dir_all(path)?;
    }
    // Otherwise a power cut could bring back the directory without its marker.
    sync_parent(path)?;
    fs::remove_file(path.with_extension(MARKER))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), durable_fs::sync)
}
