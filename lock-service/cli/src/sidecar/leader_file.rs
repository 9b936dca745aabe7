//! The file in which a sidecar names the leader. The sidecar's watchdog removes the file when the leadership ends.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde::Deserialize;
use user_input::copy_owner_and_mode;

use crate::exit::say;

/// Writes a new file and renames it to `path`, so that nobody reads a partial file. The file need not survive a crash,
/// so it is not synced. After a failure, removes the old file, because it may name the wrong leader. Removing works
/// even on a full disk.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let partial = path.with_added_extension("new");
    let write = || {
        // Follow no link: whoever can write to the directory would become the owner of its target.
        remove_if_exists(&partial)?;
        let mut file = File::create_new(&partial)?;
        copy_owner_and_mode(path, &file)?;
        file.write_all(format!("{text}\n").as_bytes())?;
        fs::rename(&partial, path)
    };
    write().or_else(|error| {
        remove_if_exists(path)?;
        remove_if_exists(&partial)?;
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
        let obstacle = folder.path().join("leader.new");
        fs::create_dir(&obstacle).unwrap();
        assert!(replace(&path, "new").is_err());
        assert!(!path.exists(), "the old leader is still named");
        fs::remove_dir(&obstacle).unwrap();
        replace(&path, "new").unwrap();
    }

    #[test]
    fn replace_follows_no_link() {
        let folder = tempfile::tempdir().unwrap();
        let (path, other) = (folder.path().join("leader"), folder.path().join("other"));
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, folder.path().join("leader.new")).unwrap();
        replace(&path, "new").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new\n");
        assert_eq!(fs::read_to_string(&other).unwrap(), "other");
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
