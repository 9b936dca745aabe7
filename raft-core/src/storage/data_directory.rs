//! Opens, creates and checks the data directory of a node.
//!
//! An open [`DataDirectory`] holds the directory's [lock](super::directory_lock), and is the only writer of its
//! [identity](super::identity).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::error::{DataFault, corrupt_data, with_context};
use crate::failure::{StartError, divergence_message};
use crate::storage::directory_lock::{LOCK, open_locked};
use crate::storage::identity::{Bootstrap, IDENTITY, IDENTITY_PARTIAL, Identity, InitialMember};
use crate::storage::log::with_remedy;
use crate::storage::{durable_fs, in_directory};
use crate::types::{ClusterId, Member, NodeId};

pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// Files that a new data directory may contain. Every file system has `lost+found`.
const ALLOWED_IN_NEW_DIRECTORY: [&str; 4] = [LOCK, IDENTITY_PARTIAL, RESTORE_PARTIAL, "lost+found"];
/// The snapshot that a restore is writing.
const RESTORE_PARTIAL: &str = "restore.partial";
/// The peer addresses of a backup's members, one in each line. The file exists from a restore until the new cluster has
/// its members. It is not part of the identity, because older builds refuse an identity with unknown fields.
const BACKUP_MEMBERS: &str = "members-of-backup";

#[derive(Debug)]
pub(crate) struct DataDirectory {
    path: PathBuf,
    identity: Identity,
    /// The content of [`BACKUP_MEMBERS`] when the directory was opened, if it had this file.
    pub backup_members: Option<Vec<String>>,
    /// Locked until the directory is released.
    lock: Option<File>,
}

/// Fails if a directory without an identity contains files that a new data directory must not have.
fn check_has_no_other_files(path: &Path) -> Result<(), StartError> {
    let names = match fs::read_dir(path) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(in_directory(path)(error)),
    };
    for entry in names {
        let name = entry.map_err(in_directory(path))?.file_name();
        let found = name.display();
        if name == LOG || name == SNAPSHOTS {
            let incomplete = with_remedy(corrupt_data(format!(
                "it contains {found} but no {IDENTITY}: it is corrupt or incomplete. Restore the \
                 whole directory"
            )));
            return Err(in_directory(path)(incomplete));
        }
        if !ALLOWED_IN_NEW_DIRECTORY.iter().any(|it| name == *it) {
            return Err(StartError::Configuration(format!(
                "the directory {} is not empty and not a data directory: it contains \
                 {found} but no {IDENTITY}. Give an empty directory, or the right one",
                path.display()
            )));
        }
    }
    Ok(())
}

fn check_log_exists(path: &Path, identity: &Identity) -> Result<(), StartError> {
    if !identity.log_made || path.join(LOG).exists() {
        return Ok(());
    }
    let missing = with_remedy(corrupt_data(format!(
        "its log is missing: there was a directory {LOG}/. Restore the whole directory"
    )));
    Err(in_directory(path)(missing))
}

fn check_has_not_diverged(path: &Path, identity: &Identity) -> Result<(), StartError> {
    match &identity.diverged {
        Some(why) => Err(in_directory(path)(
            DataFault::Diverged(divergence_message(why)).into_error(),
        )),
        None => Ok(()),
    }
}

fn read_backup_members(path: &Path) -> io::Result<Option<Vec<String>>> {
    match fs::read_to_string(path.join(BACKUP_MEMBERS)) {
        Ok(text) => Ok(Some(text.lines().map(str::to_owned).collect())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(with_context(
            format!("its {BACKUP_MEMBERS} cannot be read"),
            error,
        )),
    }
}

impl DataDirectory {
    /// Opens or creates the directory and locks it. Blocking.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        if !path.join(IDENTITY).exists() {
            return Self::create(path, |_| Ok(()));
        }
        let lock = open_locked(path)?;
        let identity = Identity::read(path).map_err(in_directory(path))?;
        check_log_exists(path, &identity)?;
        check_has_not_diverged(path, &identity)?;
        Ok(Self {
            path: path.to_owned(),
            identity,
            backup_members: read_backup_members(path).map_err(in_directory(path))?,
            lock: Some(lock),
        })
    }

    /// Reads the identity in a directory, if there is one, and checks that a node could use the directory. Changes
    /// nothing. Blocking.
    pub fn check(path: &Path) -> Result<Option<Identity>, StartError> {
        if !path.join(IDENTITY).exists() {
            return check_has_no_other_files(path).map(|()| None);
        }
        let (_lock, identity) = Identity::peek(path)?;
        check_log_exists(path, &identity)?;
        check_has_not_diverged(path, &identity)?;
        Ok(Some(identity))
    }

    /// Creates the directory of a new node. `prepare` may write other files. The identity is written last. So no node
    /// can start from the files of an interrupted call, and the call can be repeated.
    fn create(
        path: &Path,
        prepare: impl FnOnce(&mut Identity) -> io::Result<()>,
    ) -> Result<Self, StartError> {
        check_has_no_other_files(path)?;
        let lock = open_locked(path)?;
        let mut identity = Identity::new();
        prepare(&mut identity)
            .and_then(|()| identity.write(path, || Ok(())))
            .map_err(in_directory(path))?;
        Ok(Self {
            path: path.to_owned(),
            identity,
            backup_members: None,
            lock: Some(lock),
        })
    }

    /// Creates the data directory for the only member of a restored cluster. `write_snapshot` writes the restored state
    /// into the folder that it is given. `backup_members` are the peer addresses of the old cluster. Blocking.
    pub fn create_restored(
        path: &Path,
        cluster: ClusterId,
        backup_members: &[&str],
        write_snapshot: impl FnOnce(&Path, NodeId) -> io::Result<()>,
    ) -> Result<(), StartError> {
        if path.join(IDENTITY).exists() {
            return Err(StartError::Configuration(format!(
                "the directory {} is a node's data directory already: move its contents aside, or restore into an empty one",
                path.display()
            )));
        }
        Self::create(path, |identity| {
            let partial = path.join(RESTORE_PARTIAL);
            if partial.exists() {
                fs::remove_dir_all(&partial)?;
            }
            write_snapshot(&partial, identity.node)?;
            fs::rename(&partial, path.join(SNAPSHOTS))?;
            let mut members = File::create(path.join(BACKUP_MEMBERS))?;
            members.write_all(backup_members.join("\n").as_bytes())?;
            members.sync_all()?;
            durable_fs::sync(path)?;
            identity.bootstrap = Some(Bootstrap {
                cluster,
                members: vec![InitialMember::new(identity.node, Member::default())],
            });
            Ok(())
        })
        .map(drop)
    }

    /// Removes the list of the backup's members. Blocking.
    pub fn forget_backup_members(&mut self) -> io::Result<()> {
        self.backup_members = None;
        let file = self.path.join(BACKUP_MEMBERS);
        fs::remove_file(&file)
            .map_err(|error| with_context(format!("cannot remove {}", file.display()), error))
    }

    /// Fails if the path now leads to another directory, for example because a disk was mounted there. Blocking.
    pub fn check_in_place(&self) -> io::Result<()> {
        match Identity::read(&self.path) {
            Ok(found) if found.node == self.identity.node => Ok(()),
            _ => Err(io::Error::other(format!(
                "the data directory {} was replaced while this node was using it, perhaps by a mounted disk; start \
                 the node again",
                self.path.display()
            ))),
        }
    }

    /// Returns a second handle of the lock. The directory stays locked until both are closed, or one is unlocked.
    pub fn share_lock(&self) -> io::Result<File> {
        let lock = self.lock.as_ref().ok_or(io::ErrorKind::NotFound)?;
        lock.try_clone()
    }

    /// Closes this handle of the lock. Later writes fail.
    pub fn release_lock(&mut self) {
        self.lock = None;
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Changes the identity, durably. Blocking.
    pub fn change(&mut self, change: impl FnOnce(&mut Identity)) -> io::Result<()> {
        if self.lock.is_none() {
            return Err(io::Error::other(
                "this node no longer holds the lock of its data directory",
            ));
        }
        let mut identity = self.identity.clone();
        change(&mut identity);
        if identity != self.identity {
            // If a disk is mounted over the directory at this moment, the identity on that disk must not be
            // overwritten. Either `check_in_place` finds that identity and fails, or the rename fails, because the new
            // file is in the directory that the mount hides.
            identity.write(&self.path, || self.check_in_place())?;
            self.identity = identity;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_does_not_touch_a_directory_that_was_mounted_meanwhile() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mounted) = (folder.path().join("data"), folder.path().join("disk"));
        let other = DataDirectory::open(&mounted).unwrap().identity;
        let mut directory = DataDirectory::open(&path).unwrap();
        directory.check_in_place().unwrap();
        fs::rename(&path, folder.path().join("below")).unwrap();
        fs::rename(&mounted, &path).unwrap();
        let change = directory.change(|identity| identity.removed = true);
        assert!(
            change
                .unwrap_err()
                .to_string()
                .contains("start the node again")
        );
        assert_eq!(Identity::read(&path).unwrap(), other);
    }

    #[test]
    fn peek_keeps_out_a_node_without_an_exclusive_lock() {
        let folder = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(folder.path()).unwrap());
        let _readers = [(); 2].map(|()| Identity::peek(folder.path()).unwrap());
        let node = DataDirectory::open(folder.path());
        assert!(matches!(node, Err(StartError::InUse(_))), "{node:?}");
    }

    #[test]
    fn open_refuses_a_directory_in_use() {
        let folder = tempfile::tempdir().unwrap();
        let _first = DataDirectory::open(folder.path()).unwrap();
        for second in [
            DataDirectory::open(folder.path()).map(drop),
            Identity::peek(folder.path()).map(drop),
        ] {
            assert!(matches!(second, Err(StartError::InUse(_))), "{second:?}");
        }
    }

    #[test]
    fn open_rejects_a_directory_with_other_contents() {
        for (found, expected) in [
            ("log", "but no identity.json"),
            ("passwd", "contains passwd"),
        ] {
            let folder = tempfile::tempdir().unwrap();
            fs::create_dir(folder.path().join(found)).unwrap();
            let error = DataDirectory::open(folder.path()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        }
        let folder = tempfile::tempdir().unwrap();
        // As in the root of a new file system.
        fs::create_dir(folder.path().join("lost+found")).unwrap();
        let mut directory = DataDirectory::open(folder.path()).unwrap();
        directory
            .change(|identity| identity.log_made = true)
            .unwrap();
        drop(directory);
        let error = DataDirectory::open(folder.path()).unwrap_err().to_string();
        assert!(error.contains("its log is missing"), "{error}");
    }
}
