//! The file in which a sidecar names the leader. The sidecar's watchdog removes the file when the leadership ends.

use std::path::Path;
use std::{fs, io};

use serde::Deserialize;

use crate::exit::say;

/// Writes a new file and renames it to `path`, so that nobody reads a partial file. The file need not survive a crash,
/// so it is not synced. After a failure, removes the old file, because it may name the wrong leader. Removing works
/// even on a full disk.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let partial = path.with_added_extension("new");
    let written =
        fs::write(&partial, format!("{text}\n")).and_then(|()| fs::rename(&partial, path));
    written.or_else(|error| {
        remove_if_exists(&partial)?;
        remove_if_exists(path)?;
        Err(error)
    })
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[derive(Deserialize)]
struct Content {
    is_self: bool,
}

/// Removes the file if it says that this candidate leads. The watchdog calls this when the leadership ends.
pub(crate) fn end_leadership(path: &Path) {
    let content = user_input::read_file(path).unwrap_or_default();
    let content = serde_json::from_slice::<Content>(&content);
    if content.is_ok_and(|content| content.is_self)
        && let Err(error) = remove_if_exists(path)
    {
        say(format_args!("cannot remove {}: {error}", path.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_removes_a_file_that_it_cannot_replace() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("leader");
        replace(&path, "old").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old\n");
        // Every write to /dev/full fails, as on a full disk.
        std::os::unix::fs::symlink("/dev/full", folder.path().join("leader.new")).unwrap();
        assert!(replace(&path, "new").is_err());
        assert!(!path.exists(), "the old leader is still named");
        replace(&path, "new").unwrap();
    }

    #[test]
    fn end_leadership_keeps_the_file_of_another_candidate() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("leader");
        for (text, stays) in [
            (r#"{"is_self":true}"#, false),
            (r#"{"is_self":false}"#, true),
        ] {
            replace(&path, text).unwrap();
            end_leadership(&path);
            assert_eq!(path.exists(), stays, "{text}");
        }
    }
}
