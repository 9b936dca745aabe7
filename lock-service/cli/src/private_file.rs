//! Files with secrets. A new one is only for its owner. An existing one is also for its group, but never for everybody.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use user_input::{NewMode, Replacement, close_to_others};

use crate::exit::say;

/// Only the owner can read and write.
pub(crate) const MODE: u32 = 0o600;

/// A file that is younger than this counts as just created by the shell, for `> FILE`.
const JUST_CREATED: Duration = Duration::from_secs(5);

const NO_LONGER_PUBLIC: &str = "the file for this secret is no longer readable by everybody. If another user needs it, \
    give that user access with `chown` or `chgrp`";

/// Protects a secret that will be written to standard output, if that is a file. A file that the shell has just created
/// becomes private, and an older one keeps its group's access. Fails if everybody could still read the secret. Call this
/// function before anything slow, because it depends on the age of the file.
pub(crate) fn protect_stdout() -> io::Result<()> {
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = output.metadata()?;
    if !metadata.is_file() || metadata.permissions().mode() & 0o077 == 0 {
        return Ok(());
    }
    let age = metadata.created().ok().and_then(|at| at.elapsed().ok());
    let is_new = age.is_some_and(|age| age < JUST_CREATED);
    let is_private = is_new && output.set_permissions(Permissions::from_mode(MODE)).is_ok();
    if !is_private && close_to_others(&output)? {
        say(NO_LONGER_PUBLIC);
    }
    Ok(())
}

/// Writes the file with a secret that will replace the one at `path`. Says so if other users lose their access.
pub(crate) fn replacement(path: &Path, secret: &str) -> io::Result<Replacement> {
    let new = Replacement::write(path, NewMode::Exactly(MODE), &format!("{secret}\n"))?;
    let is_public = |old: fs::Metadata| old.is_file() && old.permissions().mode() & 0o004 != 0;
    if new.keeps_owner() && fs::metadata(path).is_ok_and(is_public) {
        say(NO_LONGER_PUBLIC);
    }
    Ok(new)
}
