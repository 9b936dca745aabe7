//! Reads and writes the files of operators: settings, keys, access tokens and data directories.

pub mod file_owner;
pub mod new_files;
pub mod toml_file;
pub mod trusted_authorities;

use std::path::Path;

/// Why a running node reads a file again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// The periodic check. Nobody has confirmed the file, so the node does not use it if it looks like a mistake.
    Poll,
    /// SIGHUP. The node loads the file even if it is unchanged, and logs the result.
    Hangup,
}

/// Quotes a path for a command that people paste into a shell. No program takes the result for an option, and `scp`
/// does not take it for a host.
pub fn shell_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref().to_string_lossy();
    let is_ambiguous = !path.starts_with('/') && (path.starts_with('-') || path.contains(':'));
    let start = if is_ambiguous { "./" } else { "" };
    user_input::shell_word(&format!("{start}{path}"))
}

/// Whether this is a pipe or a device, which cannot be read a second time.
pub fn is_stream(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|it| !it.is_file() && !it.is_dir())
}
