//! Reports what a cut changed, by comparing the files before and after the cut.

use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// What a cut did. Displays as one line per change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The regular files and symbolic links that the cut has removed, brought back, or reset to what was synced.
    /// Relative to the directory.
    pub changes: Vec<PathBuf>,
    /// How many bytes of files had been written and not synced.
    pub unsynced_bytes: u64,
    pub lost_bytes: u64,
    /// The number of processes that were watched since the last cut.
    pub processes: u64,
    /// The number of syncs since the last cut that made something durable.
    pub syncs: u64,
    pub lied_syncs: u64,
    /// The number of syncs that failed, on request or because of a real error.
    pub failed_syncs: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "power cut: {} files changed; {} syncs by {} processes, {} lied, {} failed",
            self.changes.len(),
            self.syncs,
            self.processes,
            self.lied_syncs,
            self.failed_syncs,
        )?;
        self.changes
            .iter()
            .try_for_each(|path| writeln!(f, "  {}", path.display()))
    }
}

/// The sizes and inodes of files, by relative path. The inodes of symbolic links are given as 0, because a cut creates
/// these links again.
pub(crate) type Survey = BTreeMap<PathBuf, (u64, u64)>;

/// Lists everything under a directory except directories.
pub(crate) fn survey(directory: &Path) -> Result<Survey> {
    let mut seen = Survey::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let folder_path = directory.join(&folder);
        for entry in fs::read_dir(&folder_path).map_err(Error::io("listing", &folder_path))? {
            let entry = entry.map_err(Error::io("listing", &folder_path))?;
            let metadata = entry
                .metadata()
                .map_err(Error::io("reading", &entry.path()))?;
            let path = folder.join(entry.file_name());
            if metadata.is_dir() {
                folders.push(path);
            } else {
                let inode = if metadata.is_symlink() {
                    0
                } else {
                    metadata.ino()
                };
                seen.insert(path, (metadata.len(), inode));
            }
        }
    }
    Ok(seen)
}

/// Returns the paths of the files that differ between the two surveys, or whose inodes are in `reverted`.
pub(crate) fn compare(before: &Survey, after: &Survey, reverted: &BTreeSet<u64>) -> Vec<PathBuf> {
    let paths: BTreeSet<&PathBuf> = before.keys().chain(after.keys()).collect();
    let is_changed = |path: &&PathBuf| {
        let (was, now) = (before.get(*path), after.get(*path));
        was != now || now.is_some_and(|(_, inode)| reverted.contains(inode))
    };
    paths.into_iter().filter(is_changed).cloned().collect()
}
