//! The errors of a cut. The program under test never sees them: the disk gives up, and `apply` returns the error.

use std::io;
use std::path::{Path, PathBuf};

pub type Result<T> = std::result::Result<T, Error>;

/// Why a cut could not be prepared or applied. The directory is unchanged, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed. If this happened in `Cut::apply`, the directory may be partly restored: throw it away.
    #[error("{doing} {}: {cause}", path.display())]
    Io {
        doing: &'static str,
        path: PathBuf,
        cause: io::Error,
    },
    /// The folder `kept` is inside the watched directory, or on another file system.
    #[error("the folder {} must lie outside of the directory {} and on the same file system",
        kept.display(), directory.display())]
    Misplaced { kept: PathBuf, directory: PathBuf },
    #[error("no process was started with the directory {}: was its command prepared with `Cut::env_for`?",
        .0.display())]
    NeverLoaded(PathBuf),
    #[error("a process with the directory {} still runs: kill it, and its children, before the cut", .0.display())]
    StillRunning(PathBuf),
    /// The disk met something that it cannot model, so nobody knows what is durable.
    #[error("the cut would prove nothing: {0}")]
    GaveUp(String),
}

impl Error {
    /// Returns a function for `map_err` that adds the operation and the path to an IO error.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |cause| Error::Io {
            doing,
            path: path.to_owned(),
            cause,
        }
    }
}
