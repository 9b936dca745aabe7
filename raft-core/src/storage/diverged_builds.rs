//! Remembers the builds with which this node's state has differed from a majority's. The code may be to blame, so only
//! these builds are refused.
//!
//! Each has a file in the data directory, with the reason as its text. It is no field of the identity, because older
//! builds take an unknown field for damage.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::storage::durable_fs;

const SUFFIX: &str = "diverged";

fn path(directory: &Path, code: u32) -> PathBuf {
    directory.join(format!("build-{code:08x}.{SUFFIX}"))
}

/// Without a code, the file refuses no build, but counts for [`has_any`]. Blocking.
pub(crate) fn add(directory: &Path, code: Option<u32>, why: &str) -> io::Result<()> {
    let of_none = || directory.join(format!("state.{SUFFIX}"));
    let mut file = File::create(code.map_or_else(of_none, |code| path(directory, code)))?;
    file.write_all(why.as_bytes())?;
    file.sync_all()?;
    durable_fs::sync(directory)
}

/// Why the build with this code has diverged, if it has. Blocking.
pub(crate) fn reason(directory: &Path, code: Option<u32>) -> io::Result<Option<String>> {
    match code.map(|code| fs::read(path(directory, code))) {
        Some(Ok(why)) => Ok(Some(String::from_utf8_lossy(&why).into_owned())),
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(None),
    }
}

/// Blocking.
pub(crate) fn has_any(directory: &Path) -> io::Result<bool> {
    Ok(!durable_fs::files(directory, SUFFIX)?.is_empty())
}

/// Blocking.
pub(crate) fn clear(directory: &Path) -> io::Result<()> {
    let files = durable_fs::files(directory, SUFFIX)?;
    files.into_iter().try_for_each(fs::remove_file)
}
