//! The messages between peers. They are encoded with postcard, so add new variants only at the end of an enum.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::machine::{Build, Priority};
use crate::membership::{ForwardedRequest, MembershipReply};
use crate::status::NodeProgress;
use crate::storage::identity::{Bootstrap, InitialMember};
use crate::types::format::default_if_absent;
use crate::types::{ClusterId, LogId, NodeId, ProposalId, StateHash, TypeConfig, Vote, format};

/// The first frame from the caller. Add new fields only at the end. `version` defines the format of all later frames.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub magic: [u8; 8],
    pub version: u16,
    /// `None` if the caller belongs to no cluster. It may then only ask bootstrap questions.
    pub cluster: Option<ClusterId>,
    pub from: NodeId,
    /// The node whose address the caller has dialled. `None` during the bootstrap and on a detour, so that the called
    /// process does not conclude that it has the member's address.
    pub to: Option<NodeId>,
    /// Whether this is a spare connection: the caller sends no requests, and answers the requests of the called node.
    pub is_spare: bool,
    pub process: Process,
    /// Whether the caller is still starting. It only reads the membership, so even a clone is accepted.
    pub is_starting: bool,
    /// Whether the caller leads a quorum without the called member, and has dialled its address.
    pub may_readmit: bool,
    /// Whether the caller wants a [`Reply::Receipt`] for what it sends.
    #[serde(deserialize_with = "default_if_absent")]
    pub wants_receipts: bool,
}

/// A random number that a node chooses at each start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessId(pub u64);

/// The sender of a handshake message.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Process {
    pub id: ProcessId,
    /// Whether a peer has rejected it as a clone.
    pub is_clone: bool,
}

/// Why a node does not use a process of another member, from the weakest evidence to the strongest.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
pub(crate) enum Rejection {
    #[error(
        "an earlier process with this node id may still be running; the connection will be retried"
    )]
    Undecided,
    #[error(
        "rejected as a clone: it has run concurrently with another process that has this node id"
    )]
    SecondProcess,
    #[error(
        "rejected as a clone: another process with this node id is running at the member's address"
    )]
    NotAtAddress,
}

pub(super) const MAGIC: [u8; 8] = *b"PALIPEER";
pub(super) const VERSION: u16 = 1;
/// Why a handshake ends before its last field.
pub(super) const TOO_OLD: &str = "version 0.6.0 and older cannot be in a cluster with this version. Upgrade all nodes to 0.8.0 \
    first, or stop them all and start this version on their data";

/// The reply to [`Hello`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Welcome {
    Accepted {
        node: NodeId,
        process: Process,
        #[serde(deserialize_with = "default_if_absent")]
        sends_receipts: bool,
    },
    Refused {
        why: String,
        /// Set if only the caller's process is rejected. It has the responder's process, so that two members that reject
        /// each other still learn who is at the other's address.
        rejection: Option<(Rejection, Process)>,
    },
}

/// A proposal for the leader of `term`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedProposal {
    pub term: u64,
    pub id: ProposalId,
    pub priority: Priority,
    pub command: Bytes,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    #[serde(with = "format")]
    pub vote: Vote,
    #[serde(with = "format")]
    pub last_log_id: Option<LogId>,
    /// Whether the leader has asked the candidate to take over.
    pub is_transfer: bool,
}

impl From<openraft::raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: openraft::raft::VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// An append in a pipeline. A new `session` discards the remaining appends of the previous session.
    Append {
        session: u64,
        #[serde(with = "format")]
        request: AppendEntriesRequest<TypeConfig>,
    },
    Vote(VoteRequest),
    PreVote(VoteRequest),
    TransferLeader(#[serde(with = "format")] TransferLeaderRequest<TypeConfig>),
    SnapshotBegin {
        bytes: u64,
    },
    SnapshotChunk {
        bytes: Bytes,
    },
    SnapshotEnd {
        #[serde(with = "format")]
        vote: Vote,
    },
    /// Asks the receiver to propose a command, if the receiver leads in the proposal's term. The receiver answers only
    /// to reject the proposal. Otherwise the caller learns the outcome when it applies the entry. A
    /// [`Trailer`](super::Trailer) follows in the same frame.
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
    /// No longer sent. It keeps the numbers of the variants after it, as does [`Reply::HasSpace`].
    HasSpace,
    /// Asks the leader with `vote` for its entry at `index`.
    Entry {
        #[serde(with = "format")]
        vote: Vote,
        index: u64,
    },
    /// Asks the leader to commit a comparison entry, at which all members hash their states.
    ComparisonEntry,
    /// Asks for the hash of the state at the comparison entry `index`.
    StateHash {
        index: u64,
        /// The caller's.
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
    /// A question of the program that uses this crate, to the same program on another member.
    Question(Bytes),
}

/// The answer to [`Request::Entry`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeadersEntry {
    /// The entry's id, and the SHA-256 of the encoded entry.
    Found(#[serde(with = "format")] LogId, [u8; 32]),
    /// The leader's log ends before the index.
    Missing,
    /// The entry was purged, or the node no longer leads.
    Unknown,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Append(#[serde(with = "format")] AppendResult<TypeConfig>),
    Vote(#[serde(with = "format")] VoteResponse<TypeConfig>),
    TransferLeader(#[serde(with = "format")] TransferLeaderResponse<TypeConfig>),
    SnapshotContinue,
    SnapshotInstalled {
        #[serde(with = "format")]
        vote: Vote,
    },
    /// The proposal is in no log and never will be.
    NotProposed,
    /// A read is linearizable once this index is applied.
    ReadIndex(Option<u64>),
    Status {
        progress: NodeProgress,
        /// See [`Report::distance`](crate::Report::distance). Builds before 0.8.0 neither send nor read it.
        #[serde(deserialize_with = "default_if_absent")]
        distance: Option<Duration>,
    },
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
    ComparisonEntry {
        index: u64,
    },
    StateHash {
        hash: Option<StateHash>,
        /// The build that has computed the hash.
        build: Option<Build>,
    },
    Noted,
    CommandVersion(u32),
    Answer(Bytes),
    /// Belongs to no request. The sender has read this many further bytes of the connection.
    Receipt {
        bytes: u64,
    },
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::raft::{AppendError, ConflictHint, TransferLeaderError};
    use openraft::{EntryPayload, Membership};
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::types::{Entry, Member, Proposal};

    const VOTE: &[u8] = &[2, 1, 5, 1];
    const LOG_ID: &[u8] = &[2, 7];

    fn vote() -> Vote {
        Vote::new_committed(2, NodeId(5))
    }

    fn log_id() -> LogId {
        LogId::new(2.into(), 7)
    }

    #[track_caller]
    fn assert_bytes<T: Serialize + DeserializeOwned + std::fmt::Debug>(
        message: T,
        parts: &[&[u8]],
    ) {
        let bytes = parts.concat();
        assert_eq!(postcard::to_vec(&message).unwrap(), bytes);
        let read: T = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(format!("{read:?}"), format!("{message:?}"));
    }

    /// The log stores votes, log ids and entries with the same bytes.
    #[test]
    fn requests_have_the_bytes_of_released_builds() {
        let id = ProposalId {
            node: NodeId(5),
            sequence: 3,
        };
        let members = BTreeMap::from([(NodeId(5), Member::new("n", "a"))]);
        let membership = Membership::new(vec![BTreeSet::from([NodeId(5)])], members).unwrap();
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal::new(9, vec![(id, Bytes::from("c"))])),
            EntryPayload::Membership(membership),
        ];
        let log_id = log_id();
        let request = AppendEntriesRequest {
            vote: vote(),
            prev_log_id: Some(log_id),
            entries: payloads.map(|payload| Entry { log_id, payload }).into(),
            leader_commit: None,
        };
        let (blank, normal) = ([2, 7, 0], [2, 7, 1, 5, 3, 9, 1, b'c']);
        let members = [2, 7, 2, 1, 1, 5, 1, 5, 1, b'n', 1, b'a', 0];
        assert_bytes(
            Request::Append {
                session: 4,
                request,
            },
            &[
                &[0, 4],
                VOTE,
                &[1],
                LOG_ID,
                &[3],
                &blank,
                &normal,
                &members,
                &[0],
            ],
        );
        let request = VoteRequest {
            vote: Vote::new(2, NodeId(5)),
            last_log_id: Some(log_id),
            is_transfer: true,
        };
        assert_bytes(Request::Vote(request), &[&[1, 2, 1, 5, 0, 1], LOG_ID, &[1]]);
        assert_bytes(
            Request::PreVote(request),
            &[&[2, 2, 1, 5, 0, 1], LOG_ID, &[1]],
        );
        let request = TransferLeaderRequest::new(vote(), NodeId(6), Some(log_id));
        assert_bytes(
            Request::TransferLeader(request),
            &[&[3], VOTE, &[6, 1], LOG_ID],
        );
        assert_bytes(Request::SnapshotEnd { vote: vote() }, &[&[6], VOTE]);
        assert_bytes(
            Request::Entry {
                vote: vote(),
                index: 7,
            },
            &[&[14], VOTE, &[7]],
        );
    }

    #[test]
    fn replies_have_the_bytes_of_released_builds() {
        let (vote, log_id) = (vote(), log_id());
        assert_bytes(Reply::Append(Ok(Some(log_id))), &[&[0, 0, 1], LOG_ID]);
        let conflict = |hint| Reply::Append(Err(AppendError::Conflict { log_id, hint }));
        let hint = Some(ConflictHint::new(vec![log_id]));
        assert_bytes(conflict(hint), &[&[0, 1, 0], LOG_ID, &[1, 1], LOG_ID]);
        assert_bytes(conflict(None), &[&[0, 1, 0], LOG_ID, &[0]]);
        let higher = AppendError::HigherVote(vote);
        assert_bytes(Reply::Append(Err(higher)), &[&[0, 1, 1], VOTE]);
        let granted = VoteResponse::new(vote, None, true);
        assert_bytes(Reply::Vote(granted), &[&[1], VOTE, &[1, 0]]);
        assert_bytes(Reply::TransferLeader(Ok(())), &[&[2, 0]]);
        let (expected, actual) = (vote, Vote::new(3, NodeId(6)));
        let changed = TransferLeaderError::VoteChanged { expected, actual };
        assert_bytes(
            Reply::TransferLeader(Err(changed)),
            &[&[2, 1, 0], VOTE, &[3, 1, 6, 0]],
        );
        let (expected, actual) = (Some(log_id), None);
        let behind = TransferLeaderError::LogNotFlushed { expected, actual };
        assert_bytes(
            Reply::TransferLeader(Err(behind)),
            &[&[2, 1, 1, 1], LOG_ID, &[0]],
        );
        assert_bytes(Reply::SnapshotInstalled { vote }, &[&[4], VOTE]);
        let found = LeadersEntry::Found(log_id, [8; 32]);
        assert_bytes(Reply::Entry(found), &[&[15, 0], LOG_ID, &[8; 32]]);
    }

    #[test]
    fn status_only_appends_the_distance() {
        let progress = crate::status::view::tests::progress();
        let old = [vec![7], postcard::to_vec(&progress).unwrap()].concat();
        assert!(matches!(
            postcard::from_bytes(&old),
            Ok(Reply::Status { progress: read, distance: None }) if read == progress
        ));
        let distance = Some(Duration::from_millis(140));
        let new = postcard::to_vec(&Reply::Status { progress, distance });
        assert!(new.unwrap().starts_with(&old));
    }

    #[test]
    fn messages_about_hashes_have_the_bytes_of_released_builds() {
        let hash = Some(StateHash([7; 16]));
        let build = Some(Build {
            version: 1,
            code: None,
        });
        assert_bytes(
            Request::StateHash { index: 9, build },
            &[&[16, 9], &[1, 1, 0]],
        );
        assert_bytes(
            Reply::StateHash { hash, build },
            &[&[17, 1], &[7; 16], &[1, 1, 0]],
        );
    }
}
