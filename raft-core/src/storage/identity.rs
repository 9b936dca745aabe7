//! The identity of a node, which its data directory stores in `identity.json`.
//!
//! The file is replaced atomically and durably. Information is only added to it: first the node id, and later the
//! cluster that the node bootstrapped or joined. A checksum keeps the node from using a wrong id after a flipped bit.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_with::{DisplayFromStr, IfIsHumanReadable, serde_as};

use crate::error::{corrupt_data, with_context};
use crate::failure::StartError;
use crate::membership::MembershipVersion;
use crate::storage::codec::unknown_version;
use crate::storage::directory_lock::lock_shared;
use crate::storage::log::with_remedy;
use crate::storage::{durable_fs, in_directory};
use crate::types::{ClusterId, Member, NodeId};

pub(super) const IDENTITY: &str = "identity.json";
pub(super) const IDENTITY_PARTIAL: &str = "identity.json.partial";
const FORMAT: u64 = 2;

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
    pub(super) fn new() -> Self {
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

    pub(super) fn read(directory: &Path) -> io::Result<Self> {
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
    pub(super) fn write(
        &self,
        directory: &Path,
        confirm: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::data_directory::DataDirectory;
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
        (folder, directory.identity().clone())
    }

    #[test]
    fn bootstrap_has_numeric_ids_between_peers() {
        let (_folder, identity) = create_directory();
        let bootstrap = identity.bootstrap.unwrap();
        let members = [(identity.node, Member::new("a", "host:1"))];
        let plain = postcard::to_vec(&(bootstrap.cluster, members.to_vec())).unwrap();
        assert_eq!(postcard::to_vec(&bootstrap).unwrap(), plain);
        assert_eq!(postcard::from_bytes(&plain), Ok(bootstrap));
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
