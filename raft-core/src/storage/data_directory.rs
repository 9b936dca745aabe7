//! Opens the data directory, stores the identity of the node in it, and locks it against a second process.
//!
//! The identity file is replaced atomically and durably. Information is only added to it: first the node id, and later
//! the cluster that the node bootstrapped or joined. A checksum keeps the node from using a wrong id after a flipped
//! bit.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_with::{DisplayFromStr, IfIsHumanReadable, serde_as};

use crate::error::{DataFault, corrupt_data, with_context};
use crate::failure::{StartError, divergence_message};
use crate::membership::MembershipVersion;
use crate::storage::codec::unknown_version;
use crate::storage::durable_fs;
use crate::storage::log::with_remedy;
use crate::types::{ClusterId, Member, NodeId};

pub(super) const IDENTITY: &str = "identity.json";
const LOCK: &str = "lock";
pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "snapshots";
const FORMAT: u64 = 2;
/// Files that a new data directory may contain. Every file system has `lost+found`.
const ALLOWED_IN_NEW_DIRECTORY: [&str; 4] = [LOCK, IDENTITY_PARTIAL, RESTORE_PARTIAL, "lost+found"];
/// The snapshot that a restore is writing.
const RESTORE_PARTIAL: &str = "restore.partial";
const IDENTITY_PARTIAL: &str = "identity.json.partial";
/// The peer addresses of a backup's members, one in each line. The file exists from a restore until the new cluster has
/// its members. It is not part of the identity, because older builds refuse an identity with unknown fields.
const BACKUP_MEMBERS: &str = "members-of-backup";

/// Writes an id as hexadecimal text in files, which people read, and as a number in messages between peers.
type Hexadecimal = IfIsHumanReadable<DisplayFromStr>;

/// One of the members that bootstrap a cluster. Its encodings are a disk format and part of the peer protocol.
#[serde_as]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InitialMember {
    #[serde_as(as = "Hexadecimal")]
    #[serde(rename = "node_id")]
    pub node: NodeId,
    pub name: String,
    pub peer_address: String,
    pub service_address: String,
}

impl InitialMember {
    pub fn new(node: NodeId, member: Member) -> Self {
        Self {
            node,
            name: member.name,
            peer_address: member.peer_address,
            service_address: member.service_address,
        }
    }

    pub fn into_member(self) -> Member {
        Member {
            name: self.name,
            peer_address: self.peer_address,
            service_address: self.service_address,
        }
    }
}

/// The cluster id and the members on which the initial members have agreed. Each member agrees only once. The encodings
/// of this type are a disk format and part of the peer protocol.
#[serde_as]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bootstrap {
    #[serde_as(as = "Hexadecimal")]
    #[serde(rename = "cluster_id")]
    pub cluster: ClusterId,
    /// The members, in the order of `Start::InitialPeers`. The first member initialises the cluster.
    pub members: Vec<InitialMember>,
}

/// How a node joined a running cluster.
#[serde_as]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joined {
    #[serde_as(as = "Hexadecimal")]
    #[serde(rename = "cluster_id")]
    pub cluster: ClusterId,
    /// Peer addresses of members, from the configuration.
    pub via: Vec<String>,
    /// Whether the node stays a learner until an operator promotes it.
    pub learner: bool,
    /// The version of the membership that added the node.
    pub added: Option<MembershipVersion>,
    /// Whether the node has become a voter. After that, the node never again asks to be promoted.
    pub promoted: bool,
}

#[serde_as]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    format: u64,
    #[serde_as(as = "Hexadecimal")]
    #[serde(rename = "node_id")]
    pub node: NodeId,
    #[serde(rename = "founding")]
    pub bootstrap: Option<Bootstrap>,
    /// Whether the log was created. If this is true and the log is missing, data was lost.
    pub log_made: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined: Option<Joined>,
    /// Whether the node was removed from its cluster. A removed node must not return with this identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// How the node's data contradicts the cluster's, if it does. Such a node must not start again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diverged: Option<String>,
}

/// Returns the CRC-32 of all fields except the checksum, as 8 hexadecimal digits. The fields are parsed first, so white
/// space in the file does not matter.
fn checksum(fields: &serde_json::Value) -> String {
    format!("{:08x}", crc32fast::hash(fields.to_string().as_bytes()))
}

impl Identity {
    fn new() -> Self {
        Self {
            format: FORMAT,
            node: NodeId::random(),
            bootstrap: None,
            log_made: false,
            joined: None,
            removed: false,
            diverged: None,
        }
    }

    /// The cluster that the node bootstrapped or joined.
    pub fn cluster(&self) -> Option<ClusterId> {
        let bootstrapped = self.bootstrap.as_ref().map(|bootstrap| bootstrap.cluster);
        bootstrapped.or(self.joined.as_ref().map(|joined| joined.cluster))
    }

    /// Locks a directory against nodes and reads its identity, without changing anything. Blocking.
    pub fn peek(directory: &Path) -> Result<(Option<File>, Self), StartError> {
        let lock = lock_shared(directory)?;
        let identity = Self::read(directory).map_err(in_directory(directory))?;
        Ok((lock, identity))
    }

    fn read(directory: &Path) -> io::Result<Self> {
        let text = fs::read(directory.join(IDENTITY)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => with_context(
                format!("it has no {IDENTITY}, so it is empty, incomplete or not a node's data directory"),
                error,
            ),
            _ => with_context(format!("its {IDENTITY} cannot be read"), error),
        })?;
        let invalid = |why: &dyn std::fmt::Display| {
            with_remedy(corrupt_data(format!("its {IDENTITY} is corrupt: {why}")))
        };
        let mut value: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| invalid(&error))?;
        match value["format"].as_u64() {
            Some(FORMAT) => {}
            Some(other) => return Err(unknown_version(format!("its {IDENTITY}"), other, FORMAT)),
            None => return Err(invalid(&"it has no format version")),
        }
        let fields = value.as_object_mut();
        let stored = fields.and_then(|fields| fields.remove("checksum"));
        let identity: Self = serde_json::from_value(value).map_err(|error| invalid(&error))?;
        // The checksum is computed from the fields that this build knows. So the check also fails if a newer build has
        // added a field. This is intended, because this build would lose that field.
        if stored != Some(checksum(&serde_json::to_value(&identity)?).into()) {
            return Err(invalid(
                &"its checksum does not match (was it edited by hand?)",
            ));
        }
        Ok(identity)
    }

    /// Replaces the identity file, durably. `confirm` is called just before the rename, and can prevent it.
    fn write(&self, directory: &Path, confirm: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut fields = serde_json::to_value(self)?;
        fields["checksum"] = checksum(&fields).into();
        let partial = directory.join(IDENTITY_PARTIAL);
        let mut file = File::create(&partial)?;
        file.write_all(&serde_json::to_vec_pretty(&fields)?)?;
        file.sync_all()?;
        confirm()?;
        fs::rename(&partial, directory.join(IDENTITY))?;
        durable_fs::sync(directory)
    }
}

#[derive(Debug)]
pub(crate) struct DataDirectory {
    path: PathBuf,
    identity: Identity,
    /// The content of [`BACKUP_MEMBERS`] when the directory was opened, if it had this file.
    pub backup_members: Option<Vec<String>>,
    /// Locked until the directory is released.
    lock: Option<File>,
}

/// Locks a data directory with `try_lock`, until the file is dropped.
fn lock(
    file: File,
    try_lock: fn(&File) -> Result<(), TryLockError>,
    directory: &Path,
) -> Result<File, StartError> {
    match try_lock(&file) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse(directory.display().to_string())),
        Err(TryLockError::Error(error)) => Err(in_directory(directory)(error)),
    }
}

/// Keeps nodes from locking a directory, without changing it. Blocking.
pub(crate) fn lock_shared(directory: &Path) -> Result<Option<File>, StartError> {
    match File::open(directory.join(LOCK)) {
        // NFS gives an exclusive lock only on a file that is open for writing.
        Ok(file) => lock(file, File::try_lock_shared, directory).map(Some),
        // A copied directory may have no lock file. Then no process is using the directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(in_directory(directory)(error)),
    }
}

/// Returns a function that adds the path of the data directory to an error.
fn in_directory(path: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| with_context(format!("data directory {}", path.display()), error).into()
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

/// Creates the directory `path` if necessary, and locks it until the file is dropped. Blocking.
pub(crate) fn open_locked(path: &Path) -> Result<File, StartError> {
    durable_fs::create_durable(path).map_err(in_directory(path))?;
    let mut builder = OpenOptions::new();
    let options = builder.create(true).truncate(false).write(true);
    let file = options.open(path.join(LOCK)).map_err(in_directory(path))?;
    lock(file, File::try_lock, path)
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
    use crate::storage::flip_bits;

    /// Creates a directory whose identity has all optional fields.
    fn create_directory() -> (tempfile::TempDir, Identity) {
        let folder = tempfile::tempdir().unwrap();
        let mut directory = DataDirectory::open(folder.path()).unwrap();
        let fill = |identity: &mut Identity| {
            identity.bootstrap = Some(Bootstrap {
                cluster: ClusterId(7),
                members: vec![InitialMember::new(
                    identity.node,
                    Member::new("a", "host:1"),
                )],
            });
            identity.joined = Some(Joined {
                cluster: ClusterId(u128::MAX - 1),
                via: vec!["host:1".to_owned()],
                learner: true,
                added: Some(MembershipVersion { term: 2, index: 9 }),
                promoted: false,
            });
            identity.removed = true;
        };
        directory.change(fill).unwrap();
        (folder, directory.identity)
    }

    #[test]
    fn bootstrap_has_numeric_ids_between_peers() {
        let (_folder, identity) = create_directory();
        let bootstrap = identity.bootstrap.unwrap();
        let members = [(identity.node, Member::new("a", "host:1"))];
        let plain = postcard::to_allocvec(&(bootstrap.cluster, members.to_vec())).unwrap();
        assert_eq!(postcard::to_allocvec(&bootstrap).unwrap(), plain);
        assert_eq!(postcard::from_bytes(&plain), Ok(bootstrap));
    }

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

    #[test]
    fn peek_never_returns_a_damaged_identity() {
        let (folder, identity) = create_directory();
        let file = folder.path().join(IDENTITY);
        for (at, bytes) in flip_bits(&fs::read(&file).unwrap(), 1) {
            fs::write(&file, &bytes).unwrap();
            // White space between the fields may change, but their values must not.
            if let Ok((_, read)) = Identity::peek(folder.path()) {
                assert_eq!(read, identity, "byte {at}");
            }
        }
    }

    /// Earlier builds check the checksum, so not even an id that looks decimal may be written differently.
    #[test]
    fn identity_has_ids_exactly_as_they_print() {
        let (_folder, mut identity) = create_directory();
        let node = NodeId(0x1234_5678_9012);
        let cluster = ClusterId(0x1234_5678_9012_3456_7890_1234_5678_9012);
        identity.node = node;
        identity.bootstrap = Some(Bootstrap {
            cluster,
            members: vec![InitialMember::new(node, Member::default())],
        });
        identity.joined.as_mut().unwrap().cluster = cluster;
        let fields = serde_json::to_value(&identity).unwrap();
        assert_eq!(fields["node_id"], "123456789012");
        assert_eq!(fields["founding"]["members"][0]["node_id"], "123456789012");
        assert_eq!(fields["founding"]["cluster_id"], cluster.to_string());
        assert_eq!(fields["joined"]["cluster_id"], cluster.to_string());
        assert_eq!(serde_json::from_value(fields).ok(), Some(identity));
    }

    #[test]
    fn peek_refuses_fields_of_later_builds() {
        let (folder, identity) = create_directory();
        let mut fields = serde_json::to_value(identity).unwrap();
        fields["later"] = true.into();
        fields["checksum"] = checksum(&fields).into();
        fs::write(folder.path().join(IDENTITY), fields.to_string()).unwrap();
        let error = Identity::peek(folder.path()).unwrap_err().to_string();
        assert!(error.contains("checksum"), "{error}");
    }
}
