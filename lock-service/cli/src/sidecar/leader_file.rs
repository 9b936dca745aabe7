//! The file in which a sidecar names the leader. The sidecar's watchdog removes the file when the leadership ends.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Deserialize;
use user_input::{NewMode, Replacement};

use crate::exit::say;
use crate::io_thread::IoThread;

/// How long a slow disk may delay the exit of a process that removes the file.
pub(super) const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes a new file and renames it to `path`, so that nobody reads a partial file. The file need not survive a crash,
/// so it is not synced. After a failure, removes the old file, because it may name the wrong leader. Removing works
/// even on a full disk. If the text is outdated when a stalled disk has taken it, removes the file instead.
pub(crate) fn replace(path: &Path, text: &str, is_outdated: impl Fn() -> bool) -> io::Result<()> {
    let write = || {
        let new = Replacement::write(path, NewMode::Umask, &format!("{text}\n"))?;
        if is_outdated() {
            return remove_if_exists(path);
        }
        new.finish()
    };
    write().or_else(|error| remove_if_exists(path).and(Err(error)))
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

/// Removes the file if it says that this candidate leads.
fn end_leadership(path: &Path) -> io::Result<()> {
    let content = user_input::read_file(path).unwrap_or_default();
    match serde_json::from_slice(&content) {
        Ok(Content { is_self: true }) => remove_if_exists(path),
        _ => Ok(()),
    }
}

/// How the watchdog removes the file when the leadership ends, without depending on the disk.
pub(super) struct Removal {
    path: PathBuf,
    thread: IoThread,
    is_done: Arc<AtomicBool>,
    is_pending: Arc<AtomicBool>,
}

impl Removal {
    pub(super) fn prepare(path: impl Into<PathBuf>) -> io::Result<Self> {
        Ok(Self {
            path: path.into(),
            thread: IoThread::start()?,
            is_done: Arc::default(),
            is_pending: Arc::default(),
        })
    }

    /// Returns whether the file was removed within this time, or earlier. Otherwise the attempt may go on.
    pub(super) fn attempt(&self, timeout: Duration) -> bool {
        if !self.is_done.load(Ordering::SeqCst) && !self.is_pending.swap(true, Ordering::SeqCst) {
            let path = self.path.clone();
            let [is_done, is_pending] = [&self.is_done, &self.is_pending].map(Arc::clone);
            self.thread.submit(move || {
                match end_leadership(&path) {
                    Ok(()) => is_done.store(true, Ordering::SeqCst),
                    Err(error) => say(format_args!("cannot remove {}: {error}", path.display())),
                }
                is_pending.store(false, Ordering::SeqCst);
            });
            self.thread.wait_for_jobs(timeout);
        }
        self.is_done.load(Ordering::SeqCst)
    }

    /// Lets an attempt that is still going on finish, before the process exits.
    pub(super) fn finish(&self) {
        self.thread.wait_for_jobs(REMOVAL_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_removes_a_file_that_it_cannot_replace() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("leader");
        replace(&path, "old", || false).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old\n");
        let lose_new_file = || {
            let files = fs::read_dir(folder.path()).unwrap();
            let new = files.map(|it| it.unwrap().path()).find(|it| *it != path);
            fs::remove_file(new.unwrap()).is_err()
        };
        assert!(replace(&path, "new", lose_new_file).is_err());
        assert!(!path.exists(), "the old leader is still named");
        replace(&path, "new", || false).unwrap();
    }

    #[test]
    fn replace_publishes_no_outdated_text() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("leader");
        replace(&path, "old", || false).unwrap();
        replace(&path, "new", || true).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn replace_follows_no_link() {
        let folder = tempfile::tempdir().unwrap();
        let (path, other) = (folder.path().join("leader"), folder.path().join("other"));
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, &path).unwrap();
        replace(&path, "new", || false).unwrap();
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
            replace(&path, text, || false).unwrap();
            end_leadership(&path).unwrap();
            assert_eq!(path.exists(), stays, "{text}");
        }
    }
}
