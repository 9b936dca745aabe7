//! How openraft's values are stored and sent.
//!
//! openraft is built without serde, so no upgrade of it can change a format. Each value is converted to a type of this
//! module, and postcard encodes that. Released builds read these bytes: never change a field, or the order of variants.
//!
//! For a field, write `#[serde(with = "format")]`.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, ConflictHint, TransferLeaderError, TransferLeaderRequest,
    VoteResponse,
};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    Entry, LogId, Member, NodeId, Proposal, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};

type Membership = openraft::Membership<NodeId, Member>;

/// Reads a field at the end of a message, which older builds do not send.
pub(crate) fn default_if_absent<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
    input: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(input).unwrap_or_default())
}

pub(crate) trait HasFormat: Sized {
    type Format: Serialize + DeserializeOwned;

    fn to_format(&self) -> Self::Format;

    /// Fails if no build writes such a value.
    fn from_format(format: Self::Format) -> Result<Self, &'static str>;
}

pub(crate) fn serialize<T: HasFormat, S: Serializer>(value: &T, out: S) -> Result<S::Ok, S::Error> {
    value.to_format().serialize(out)
}

pub(crate) fn deserialize<'de, T: HasFormat, D: Deserializer<'de>>(
    input: D,
) -> Result<T, D::Error> {
    T::from_format(T::Format::deserialize(input)?).map_err(D::Error::custom)
}

/// A value that is a record of its own.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record<T: HasFormat>(#[serde(with = "self")] pub T);

impl<T: HasFormat> HasFormat for Option<T> {
    type Format = Option<T::Format>;

    fn to_format(&self) -> Self::Format {
        self.as_ref().map(T::to_format)
    }

    fn from_format(format: Self::Format) -> Result<Self, &'static str> {
        format.map(T::from_format).transpose()
    }
}

impl HasFormat for LogId {
    /// The term and the index.
    type Format = (u64, u64);

    fn to_format(&self) -> Self::Format {
        (self.leader_id.term, self.index)
    }

    fn from_format((term, index): Self::Format) -> Result<Self, &'static str> {
        Ok(Self::new(term.into(), index))
    }
}

impl HasFormat for Vote {
    /// The term, the candidate, and whether a majority has elected it.
    type Format = (u64, Option<NodeId>, bool);

    fn to_format(&self) -> Self::Format {
        (
            self.leader_id.term,
            Some(self.leader_id.voted_for),
            self.committed,
        )
    }

    fn from_format((term, candidate, committed): Self::Format) -> Result<Self, &'static str> {
        let vote = Self::new(term, candidate.ok_or("a vote has no candidate")?);
        Ok(Self { committed, ..vote })
    }
}

impl HasFormat for Membership {
    /// One set of voters, or two during a change, and all members.
    type Format = (Vec<BTreeSet<NodeId>>, BTreeMap<NodeId, Member>);

    fn to_format(&self) -> Self::Format {
        let members = self.nodes().map(|(node, member)| (*node, member.clone()));
        (self.get_joint_config().clone(), members.collect())
    }

    fn from_format((voters, members): Self::Format) -> Result<Self, &'static str> {
        Self::new(voters, members).map_err(|_| "a voter is not a member")
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Payload {
    Blank,
    Normal(Proposal),
    Membership(#[serde(with = "self")] Membership),
}

impl HasFormat for Entry {
    type Format = (Record<LogId>, Payload);

    fn to_format(&self) -> Self::Format {
        let payload = match &self.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(proposal) => Payload::Normal(proposal.clone()),
            EntryPayload::Membership(membership) => Payload::Membership(membership.clone()),
        };
        (Record(self.log_id), payload)
    }

    fn from_format((Record(log_id), payload): Self::Format) -> Result<Self, &'static str> {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(proposal) => EntryPayload::Normal(proposal),
            Payload::Membership(membership) => EntryPayload::Membership(membership),
        };
        Ok(Self { log_id, payload })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Meta {
    last_entry: Record<Option<LogId>>,
    membership_entry: Record<Option<LogId>>,
    membership: Record<Membership>,
    /// Always empty.
    snapshot_id: String,
}

impl HasFormat for SnapshotMeta {
    type Format = Meta;

    fn to_format(&self) -> Meta {
        Meta {
            last_entry: Record(self.last_log_id),
            membership_entry: Record(*self.last_membership.log_id()),
            membership: Record(self.last_membership.membership().clone()),
            snapshot_id: String::new(),
        }
    }

    fn from_format(meta: Meta) -> Result<Self, &'static str> {
        Ok(Self {
            last_log_id: meta.last_entry.0,
            last_membership: StoredMembership::new(meta.membership_entry.0, meta.membership.0),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    vote: Record<Vote>,
    previous: Record<Option<LogId>>,
    entries: Vec<Record<Entry>>,
    committed: Record<Option<LogId>>,
}

impl HasFormat for AppendEntriesRequest<TypeConfig> {
    type Format = Append;

    fn to_format(&self) -> Append {
        Append {
            vote: Record(self.vote),
            previous: Record(self.prev_log_id),
            entries: self.entries.iter().cloned().map(Record).collect(),
            committed: Record(self.leader_commit),
        }
    }

    fn from_format(append: Append) -> Result<Self, &'static str> {
        Ok(Self {
            vote: append.vote.0,
            prev_log_id: append.previous.0,
            entries: append.entries.into_iter().map(|entry| entry.0).collect(),
            leader_commit: append.committed.0,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendRefusal {
    /// With openraft's hint.
    Conflict(Record<LogId>, Option<Vec<Record<LogId>>>),
    HigherVote(Record<Vote>),
}

impl HasFormat for Result<Option<LogId>, AppendError<TypeConfig>> {
    type Format = Result<Record<Option<LogId>>, AppendRefusal>;

    fn to_format(&self) -> Self::Format {
        match self {
            Ok(matching) => Ok(Record(*matching)),
            Err(AppendError::Conflict { log_id, hint }) => {
                let hint = hint
                    .as_ref()
                    .map(|it| it.log_ids.iter().copied().map(Record).collect());
                Err(AppendRefusal::Conflict(Record(*log_id), hint))
            }
            Err(AppendError::HigherVote(vote)) => Err(AppendRefusal::HigherVote(Record(*vote))),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, &'static str> {
        Ok(match format {
            Ok(Record(matching)) => Ok(matching),
            Err(AppendRefusal::Conflict(Record(log_id), hint)) => {
                let hint =
                    hint.map(|ids| ConflictHint::new(ids.into_iter().map(|id| id.0).collect()));
                Err(AppendError::Conflict { log_id, hint })
            }
            Err(AppendRefusal::HigherVote(Record(vote))) => Err(AppendError::HigherVote(vote)),
        })
    }
}

impl HasFormat for VoteResponse<TypeConfig> {
    /// The voter's vote, whether it supports the candidate, and its last entry.
    type Format = (Record<Vote>, bool, Record<Option<LogId>>);

    fn to_format(&self) -> Self::Format {
        (
            Record(self.vote),
            self.vote_granted,
            Record(self.last_log_id),
        )
    }

    fn from_format((vote, is_granted, last): Self::Format) -> Result<Self, &'static str> {
        Ok(Self::new(vote.0, last.0, is_granted))
    }
}

impl HasFormat for TransferLeaderRequest<TypeConfig> {
    /// The leader's vote, its successor, and the last entry that the successor must have.
    type Format = (Record<Vote>, NodeId, Record<Option<LogId>>);

    fn to_format(&self) -> Self::Format {
        let last = self.last_log_id().copied();
        (
            Record(*self.from_leader()),
            *self.to_node_id(),
            Record(last),
        )
    }

    fn from_format((vote, successor, last): Self::Format) -> Result<Self, &'static str> {
        Ok(Self::new(vote.0, successor, last.0))
    }
}

/// Each variant has what the leader has expected, and what the receiver has.
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRefusal {
    VoteChanged(Record<Vote>, Record<Vote>),
    LogNotFlushed(Record<Option<LogId>>, Record<Option<LogId>>),
}

impl HasFormat for Result<(), TransferLeaderError<TypeConfig>> {
    type Format = Result<(), TransferRefusal>;

    fn to_format(&self) -> Self::Format {
        self.clone().map_err(|refusal| match refusal {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TransferRefusal::VoteChanged(Record(expected), Record(actual))
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferRefusal::LogNotFlushed(Record(expected), Record(actual))
            }
        })
    }

    fn from_format(format: Self::Format) -> Result<Self, &'static str> {
        Ok(format.map_err(|refusal| match refusal {
            TransferRefusal::VoteChanged(Record(expected), Record(actual)) => {
                TransferLeaderError::VoteChanged { expected, actual }
            }
            TransferRefusal::LogNotFlushed(Record(expected), Record(actual)) => {
                TransferLeaderError::LogNotFlushed { expected, actual }
            }
        }))
    }
}
