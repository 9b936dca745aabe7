//! The messages between peers. They are encoded with postcard, so add new variants only at the end of an enum.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::machine::{Build, Priority};
use crate::membership::{ForwardedRequest, MembershipReply};
use crate::status::{NodeProgress, default_if_absent};
use crate::storage::data_directory::{Bootstrap, InitialMember};
use crate::types::{ClusterId, LogId, NodeId, ProposalId, StateHash, TypeConfig, Vote};

/// The first frame from the caller. Add new fields only at the end. `version` defines the format of all later frames.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub magic: [u8; 8],
    pub version: u16,
    /// `None` if the caller belongs to no cluster. It may then only ask bootstrap questions.
    pub cluster: Option<ClusterId>,
    pub from: NodeId,
    /// The node that the caller wants to reach; `None` during the bootstrap.
    pub to: Option<NodeId>,
    /// Whether this is a spare connection: the caller sends no requests, and answers the requests of the called node.
    // Older builds neither send nor read this field. They leave a spare connection idle.
    #[serde(deserialize_with = "default_if_absent")]
    pub is_spare: bool,
}

pub(super) const MAGIC: [u8; 8] = *b"PALIPEER";
pub(super) const VERSION: u16 = 1;

/// The reply to [`Hello`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Welcome {
    Accepted { node: NodeId },
    Refused { why: String },
}

/// A proposal for the leader of `term`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedProposal {
    pub term: u64,
    pub id: ProposalId,
    pub priority: Priority,
    pub command: Bytes,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// An append in a pipeline. A new `session` discards the remaining appends of the previous session.
    Append {
        session: u64,
        request: AppendEntriesRequest<TypeConfig>,
    },
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    SnapshotBegin {
        bytes: u64,
    },
    SnapshotChunk {
        bytes: Bytes,
    },
    SnapshotEnd {
        vote: Vote,
    },
    /// Asks the receiver to propose a command, if the receiver leads in the proposal's term. The receiver answers only
    /// to reject the proposal. Otherwise the caller learns the outcome when it applies the entry. If the proposal is
    /// traced, its [`TraceContext`](crate::TraceContext) follows in the same frame.
    Propose(ForwardedProposal),
    ReadIndex,
    Status,
    /// Asks for the identity of a node and what it has agreed to, during the bootstrap.
    Identify {
        initial_peers: Vec<String>,
    },
    Agree(Bootstrap),
    /// Reads or changes the membership, or transfers leadership.
    Membership(ForwardedRequest),
    /// Asks whether the node has enough disk space to lead. Only older builds send this. Newer builds use `Status`.
    HasSpace,
    /// Asks the leader with `vote` for its entry at `index`. Older builds close the connection when they get this or
    /// one of the following requests.
    Entry {
        vote: Vote,
        index: u64,
    },
    /// Asks the leader to commit a checkpoint, at which all members hash their states.
    Checkpoint,
    /// Asks for the hash of the state at the checkpoint `index`.
    StateHash {
        index: u64,
        /// The caller's. Older builds neither send nor read it.
        #[serde(deserialize_with = "default_if_absent")]
        build: Option<Build>,
    },
    /// Says that the caller stops, because its data contradicts the cluster's.
    Diverged,
    /// Asks for the highest version of commands that the node understands.
    CommandVersion,
    /// Tells a node without data where it finds a cluster that was restored from a backup.
    Invite {
        cluster: ClusterId,
        peer_address: String,
    },
}

/// The answer to [`Request::Entry`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeadersEntry {
    /// The entry's id, and the SHA-256 of the encoded entry.
    Found(LogId, [u8; 32]),
    /// The leader's log ends before the index.
    Missing,
    /// The entry was purged, or the node no longer leads.
    Unknown,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Append(StreamAppendResult<TypeConfig>),
    Vote(VoteResponse<TypeConfig>),
    TransferLeader(openraft::raft::TransferLeaderResponse<TypeConfig>),
    SnapshotContinue,
    SnapshotInstalled {
        vote: Vote,
    },
    /// The proposal is in no log and never will be.
    NotProposed,
    /// A read is linearizable once this index is applied.
    ReadIndex(Option<u64>),
    Status(NodeProgress),
    Identity {
        member: InitialMember,
        agreed: Option<Bootstrap>,
    },
    Agreed,
    /// The request failed and changed nothing.
    Failed(String),
    /// The proposal was rejected: too many are in flight.
    Overloaded,
    MembershipReply(MembershipReply),
    /// The proposal was rejected: the disk is nearly full.
    DiskFull,
    HasSpace(bool),
    Entry(LeadersEntry),
    Checkpoint {
        index: u64,
    },
    StateHash {
        hash: Option<StateHash>,
        /// The build that has computed the hash. Older builds neither send nor read it.
        #[serde(deserialize_with = "default_if_absent")]
        build: Option<Build>,
    },
    Noted,
    CommandVersion(u32),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_about_hashes_only_append_the_build() {
        let (old_request, old_reply) = ([16, 9], [&[17, 1][..], &[7; 16]].concat());
        let hash = Some(StateHash([7; 16]));
        assert!(matches!(
            postcard::from_bytes(&old_request),
            Ok(Request::StateHash {
                index: 9,
                build: None
            })
        ));
        assert!(matches!(
            postcard::from_bytes(&old_reply),
            Ok(Reply::StateHash { hash: read, build: None }) if read == hash
        ));
        let build = Some(Build {
            version: 1,
            code: None,
        });
        let request = postcard::to_allocvec(&Request::StateHash { index: 9, build });
        let reply = postcard::to_allocvec(&Reply::StateHash { hash, build });
        assert!(request.unwrap().starts_with(&old_request));
        assert!(reply.unwrap().starts_with(&old_reply));
    }
}
