//! Files with secrets, which only their owner can read.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use crate::exit::say;

/// Only the owner can read and write.
pub(crate) const MODE: u32 = 0o600;

/// A file that is younger than this counts as just created by the shell, for `> FILE`.
const JUST_CREATED: Duration = Duration::from_secs(5);

/// Protects a secret that will be written to standard output. If standard output is a file that the shell has just
/// created, makes the file private. An older file may be meant for other users, so this function only warns if
/// everybody can read it. Call this function before anything slow, because it depends on the age of the file.
pub(crate) fn protect_stdout() {
    let Ok(output) = io::stdout().as_fd().try_clone_to_owned() else {
        return;
    };
    let output = File::from(output);
    let Ok(metadata) = output.metadata() else {
        return;
    };
    let mode = metadata.permissions().mode();
    if !metadata.is_file() || mode & 0o077 == 0 {
        return;
    }
    let age = metadata.created().ok().and_then(|at| at.elapsed().ok());
    let is_new = age.is_some_and(|age| age < JUST_CREATED);
    let is_private = is_new && output.set_permissions(Permissions::from_mode(MODE)).is_ok();
    if !is_private {
        warn_if_public(mode);
    }
}

/// Prepares `new` to replace the file at `path`, as [`user_input::copy_owner_and_mode`] does, and warns if everybody
/// can then read it.
pub(crate) fn copy_owner_and_mode(path: &Path, new: &File) -> io::Result<bool> {
    let is_copied = user_input::copy_owner_and_mode(path, new)?;
    warn_if_public(new.metadata()?.permissions().mode());
    Ok(is_copied)
}

fn warn_if_public(mode: u32) {
    if mode & 0o004 != 0 {
        say(
            "everybody on this machine can read the file that gets this secret; run `chmod 600` on it",
        );
    }
}
