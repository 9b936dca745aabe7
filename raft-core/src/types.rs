//! Types that the whole crate shares: ids, members, proposals, and the type configuration of openraft.
//!
//! Proposals carry commands as bytes, so that the log, the network and openraft are not generic
//! over the state machine.

pub(crate) mod encoding_errors;
pub(crate) mod format;
mod serialization;

use std::fmt;
use std::io;
use std::str::FromStr;

use bytes::{Buf, BufMut, Bytes};
use derive_more::{Display, From};
use rand::RngExt;
use serde::{Deserialize, Serialize};

use crate::runtime::Runtime;
use crate::simulated_host::random;
use crate::trace::LeaderStep;

/// Lets `Debug` print what `Display` prints, so that a search for an id finds all its lines in a log.
macro_rules! debug_as_display {
    ($($id:ty),*) => {$(
        impl std::fmt::Debug for $id {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    )*};
}
pub(crate) use debug_as_display;

debug_as_display!(NodeId, ClusterId, StateHash);

/// Identifies one node for the life of its data directory: 48 random bits.
///
/// An erased directory gets a new id, so a node that has lost its vote and log cannot vote under its old id. People see
/// the member's `name` instead of the id.
///
/// In JSON and other formats for people, an id is the hexadecimal text that it prints. Decimal numbers are read too,
/// also as strings. So text without a letter begins with a zero, which is added if the id prints without one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display, From)]
#[display("{_0:012x}")]
pub struct NodeId(pub u64);

/// Identifies one cluster: 128 random bits, agreed when it is bootstrapped. It is serialized like a [`NodeId`].
#[derive(Clone, Copy, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[display("{_0:032x}")]
pub struct ClusterId(pub u128);

impl NodeId {
    /// A new id, which is serialized exactly as it prints.
    pub(crate) fn random() -> Self {
        loop {
            let id = Self(random(|source| source.random_range(1..1 << 48)));
            if !serialization::is_decimal(&id.to_string()) {
                return id;
            }
        }
    }
}

/// The text is not an id in hexadecimal form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an id: expected hexadecimal digits")]
pub struct ParseIdError(pub(crate) String);

impl FromStr for ClusterId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16)
            .map(Self)
            .map_err(|_| ParseIdError(text.to_owned()))
    }
}

impl FromStr for NodeId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16)
            .map(Self)
            .map_err(|_| ParseIdError(text.to_owned()))
    }
}

/// Name and addresses of one node in the membership.
#[derive(Clone, Debug, Default, Display, PartialEq, Eq, Serialize, Deserialize)]
#[display("{name}@{peer_address}")]
pub struct Member {
    /// The name that people see, chosen by the operator.
    pub name: String,
    /// The `host:port` at which peers reach this node. The name is resolved for every connection.
    pub peer_address: String,
    /// The address for clients of the service. `raft-core` does not interpret it.
    pub service_address: String,
}

impl Member {
    /// A member without an address for clients.
    pub fn new(name: impl Into<String>, peer_address: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            peer_address: peer_address.into(),
            service_address: String::new(),
        }
    }
}

/// A hash of a member's state: the first half of its SHA-256. In JSON, it is the hexadecimal text that it prints.
#[derive(Clone, Copy, PartialEq, Eq, Display)]
#[display("{:032x}", u128::from_be_bytes(*_0))]
pub struct StateHash(pub [u8; 16]);

/// Which node this is, and of which cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeIdentity {
    pub node: NodeId,
    pub cluster: ClusterId,
}

/// The id of the Raft group, of which there is only one. Log keys and frames include the id, so that several groups can
/// later share a log and a connection.
pub(crate) const GROUP: u32 = 0;

/// Identifies a proposal: the node that received it, and a number unique within that process.
///
/// When the node applies an entry, it recognises its own proposals by this id. So the node learns their outcome even if
/// the leader has died.
#[derive(Clone, Copy, Debug, Default, Display, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[display("{node}/{sequence}")]
pub(crate) struct ProposalId {
    pub node: NodeId,
    pub sequence: u64,
}

/// The application data of one log entry: one command, or several with the same stamp.
///
/// Its encoding is a disk format and part of the peer protocol. If there are several commands, `command` contains all
/// of them, `id.node` is [`SEVERAL`], and `id.sequence` is their number.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub id: ProposalId,
    /// The stamp of the leader's [`Stamper`](crate::Stamper).
    pub stamp: u64,
    pub command: Bytes,
}

/// The version of commands with which a cluster begins, and the only version of a machine that declares none.
pub(crate) const FIRST_COMMAND_VERSION: u32 = 1;

/// Marks an entry with several commands. No node has this id, because node ids have 48 bits.
const SEVERAL: NodeId = NodeId(u64::MAX);

impl Proposal {
    /// An entry with these commands, in this order.
    pub fn new(stamp: u64, mut commands: Vec<(ProposalId, Bytes)>) -> Self {
        if commands.len() == 1
            && let Some((id, command)) = commands.pop()
        {
            return Self { id, stamp, command };
        }
        let bytes = |(_, command): &(ProposalId, Bytes)| 24 + command.len();
        let mut packed = Vec::with_capacity(commands.iter().map(bytes).sum());
        for (id, command) in &commands {
            packed.put_u64_le(id.node.0);
            packed.put_u64_le(id.sequence);
            packed.put_u64_le(command.len() as u64);
            packed.put_slice(command);
        }
        let id = ProposalId {
            node: SEVERAL,
            sequence: commands.len() as u64,
        };
        Self {
            id,
            stamp,
            command: packed.into(),
        }
    }

    /// An entry without commands, at which every node hashes its state. Its stamp is random and means nothing, so that
    /// the comparison entries of two different histories differ.
    pub fn comparison() -> Self {
        Self::new(random(RngExt::random), Vec::new())
    }

    pub fn is_comparison(&self) -> bool {
        self.has_no_commands() && self.command.is_empty()
    }

    /// An entry without commands, which raises the cluster's version of commands.
    pub fn command_version(version: u32) -> Self {
        Self {
            command: Bytes::copy_from_slice(&version.to_le_bytes()),
            ..Self::new(0, Vec::new())
        }
    }

    /// Reverses [`Proposal::command_version`].
    pub fn raised_version(&self) -> Option<u32> {
        let version = self.command[..].try_into().ok()?;
        self.has_no_commands().then(|| u32::from_le_bytes(version))
    }

    fn has_no_commands(&self) -> bool {
        self.id.node == SEVERAL && self.id.sequence == 0
    }

    /// Calls `each` for every command, in order.
    pub fn for_each_command(
        &self,
        mut each: impl FnMut(ProposalId, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.id.node != SEVERAL {
            return each(self.id, &self.command);
        }
        let mut packed = &self.command[..];
        for _ in 0..self.id.sequence {
            let id = ProposalId {
                node: NodeId(packed.try_get_u64_le()?),
                sequence: packed.try_get_u64_le()?,
            };
            let bytes = usize::try_from(packed.try_get_u64_le()?).unwrap_or(usize::MAX);
            let (command, rest) = packed
                .split_at_checked(bytes)
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            each(id, command)?;
            packed = rest;
        }
        Ok(())
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (stamp, bytes) = (self.stamp, self.command.len());
        match self.id.node {
            SEVERAL => write!(f, "{} commands", self.id.sequence)?,
            _ => self.id.fmt(f)?,
        }
        write!(f, " stamp={stamp} {bytes} bytes")
    }
}

/// Calls a closure with the outcome of a write, on a task of openraft.
///
/// If it is dropped without a call, the outcome is unknown.
pub(crate) struct Callback<T> {
    /// The current step of each traced proposal in the entry.
    pub traced: Vec<LeaderStep>,
    pub call: Box<dyn FnOnce(T) + Send>,
}

impl<T: openraft::OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for Callback<T>
{
    fn on_commit(&mut self, log_id: LogId) {
        for step in &mut self.traced {
            step.committed(log_id.index);
        }
    }

    fn on_complete(self, result: T) {
        (self.call)(result);
    }
}

/// Standard Raft: one leader per term, so that a log id is (term, index) as in the paper.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    // openraft carries no responses: `apply` delivers them itself, through `consensus::pending`.
    type R = ();
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, NodeId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<NodeId, Member>;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Member>;
    type Payload = openraft::EntryPayload<Proposal, Self::Membership>;
    type Entry =
        openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Callback<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
