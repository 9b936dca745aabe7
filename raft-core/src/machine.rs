//! The traits that a user of this crate implements: the replicated state machine, and optionally a clock for it.
//!
//! Nothing here touches a log, a file or a socket.

use std::any::Any;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::error::corrupt_data;
use crate::types::{LogId, Proposal, ProposalId};

/// A command's position in the log, and the stamp that the leader gave to its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct EntryContext {
    /// The entry's log index, which all commands of the entry share. The state machine sees gaps between indexes,
    /// because membership changes and a new leader's first entry also use indexes.
    pub index: u64,
    /// The command's number in its entry, from 0.
    pub ordinal: u32,
    /// The term of the leader that made the entry.
    pub term: u64,
    /// What the leader's [`Stamper`] returned for this entry; 0 without a stamper.
    pub stamp: u64,
}

/// Decides which proposals a node rejects when too many are in flight. It never changes the order of proposals.
///
/// `Normal` can use three quarters of the node's capacity, `High` seven eighths, and `Critical` the whole capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Priority {
    /// Ordinary work. Rejected first.
    #[default]
    Normal,
    /// Work that reduces the load, such as a release.
    High,
    /// Work that keeps existing clients alive, such as a renewal. Keep it rare and small.
    Critical,
}

/// A deterministic failure of [`StateMachine::apply`]. It stops this node before replicas diverge.
///
/// To refuse a command in a way that a client should see, return a `Response` instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the state machine failed: {0}")]
pub struct MachineError(pub String);

/// Writes one frozen state to a snapshot file. Runs on a blocking thread.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A replicated state machine.
///
/// `apply` gets the same commands in the same order on every node and must have the same result
/// everywhere. It must not depend on a clock, randomness, the environment, or the iteration order
/// of a hash map.
pub trait StateMachine: Send + Sync + Sized + 'static {
    /// The replicated command. Its encoding ([postcard](https://docs.rs/postcard)) is a disk
    /// format: append variants, never reorder or change them.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// What `apply` returns. Each node computes it for itself; it is never encoded.
    type Response: Send + 'static;

    /// Applies one committed command.
    ///
    /// An error stops this node; see [`MachineError`].
    fn apply(
        &mut self,
        entry: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, MachineError>;

    /// Returns the priority of a command. Called on the node that proposes the command. [`Priority::Normal`] by
    /// default.
    fn priority(_command: &Self::Command) -> Priority {
        Priority::Normal
    }

    /// Returns a command that the leader commits before it transfers its leadership. Use it for state that only the
    /// leader advances, such as a clock. `None` by default.
    fn before_handover(&self) -> Option<Self::Command> {
        None
    }

    /// Returns a command that a new leader puts before the first proposal of its term. Only the leader calls this, so
    /// it may read a clock. The command may be applied more than once in a term. `None` by default.
    fn after_election(&self) -> Option<Self::Command> {
        None
    }

    /// Captures the current state, so that the members can compare hashes of it: 10 s after an election or the
    /// return of a member, every five minutes, and in [`compare_states`](crate::RaftNode::compare_states). A node whose
    /// hash differs from a majority's stops for good.
    ///
    /// So equal states must give equal bytes on every node, and in every build that can be a member. If the snapshots
    /// of your machine are like that, return `Some(self.freeze())`. With the default, `None`, nothing is compared.
    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        None
    }

    /// Captures the current state for a snapshot. This must be fast, because no command is applied meanwhile: use
    /// persistent data structures, or keep the state small. The returned writer runs later, on another thread.
    fn freeze(&self) -> SnapshotWriter;

    /// Builds the machine that `snapshot` describes. `self` is the machine that will be replaced: copy from it whatever
    /// is not part of the state, such as channels. Reads of `self` continue until the new machine replaces it. Fails if
    /// the bytes are not a snapshot of this machine. The node then stops and reports the error.
    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self>;
}

/// Gives each entry a number, its *stamp*, on the leader and in log order. Use it to put the time into the log.
///
/// Only the leader's proposer task calls the stamper, after it has collected all commands of an entry. If the node
/// loses its leadership after that, the commands get a new stamp or are rejected.
pub trait Stamper: Send + 'static {
    /// Tells the stamper to continue from the applied state, because time has passed that must not count. Called when
    /// this node has become the leader and applied its first entry, and when nothing was committed for a second.
    fn rebase(&mut self);

    /// Returns the stamp of the next entry.
    fn stamp(&mut self) -> u64;
}

/// After this long without a commit, the [`Stamper`] is rebased, so that time during which nothing
/// could commit does not count.
pub(crate) const REBASE_AFTER: Duration = Duration::from_secs(1);

/// For machines that need no stamps.
impl Stamper for () {
    fn rebase(&mut self) {}

    fn stamp(&mut self) -> u64 {
        0
    }
}

/// Calls `each` for every command of an entry, in order.
pub(crate) fn for_each_command(
    log_id: LogId,
    proposal: &Proposal,
    mut each: impl FnMut(EntryContext, ProposalId, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut context = EntryContext {
        index: log_id.index,
        ordinal: 0,
        term: log_id.leader_id.term,
        stamp: proposal.stamp,
    };
    proposal.for_each_command(|id, command| {
        each(context, id, command)?;
        context.ordinal += 1;
        Ok(())
    })
}

pub(crate) fn decode_command<M: StateMachine>(
    entry: EntryContext,
    command: &[u8],
) -> io::Result<M::Command> {
    postcard::from_bytes(command).map_err(|error| {
        corrupt_data(format!(
            "entry {} of term {} holds a command that this build cannot read ({error}); \
             run the build that wrote it, or a newer one",
            entry.index, entry.term
        ))
    })
}

/// The response of an [`ErasedMachine`]. [`Node::propose`](crate::Node::propose) restores its type.
pub(crate) type ErasedResponse = Box<dyn Any + Send>;

/// Replaces the machine by the restored machine. Returns the old machine, because dropping it may take long.
pub(crate) type Replacement = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// A [`StateMachine`] without its type parameters. All code inside [`Node`](crate::Node) uses this trait, so that
/// openraft is compiled only in this crate, and not again in every crate that has a state machine.
pub(crate) trait ErasedMachine: Send + Sync {
    fn apply(&self, entry: EntryContext, command: &[u8]) -> io::Result<ErasedResponse>;
    fn before_handover(&self) -> postcard::Result<Option<Vec<u8>>>;
    fn after_election(&self) -> postcard::Result<Option<Vec<u8>>>;
    fn freeze(&self) -> SnapshotWriter;
    fn freeze_for_comparison(&self) -> Option<SnapshotWriter>;
    /// Reads a snapshot. Reads of the current machine continue until the replacement is called.
    fn restore(self: Arc<Self>, snapshot: &mut dyn Read) -> io::Result<Replacement>;
}

impl<M: StateMachine> ErasedMachine for RwLock<M> {
    fn apply(&self, entry: EntryContext, command: &[u8]) -> io::Result<ErasedResponse> {
        let command = decode_command::<M>(entry, command)?;
        let response = self.write().apply(entry, command);
        Ok(Box::new(response.map_err(io::Error::other)?))
    }

    fn before_handover(&self) -> postcard::Result<Option<Vec<u8>>> {
        let command = self.read().before_handover();
        command.as_ref().map(postcard::to_allocvec).transpose()
    }

    fn after_election(&self) -> postcard::Result<Option<Vec<u8>>> {
        let command = self.read().after_election();
        command.as_ref().map(postcard::to_allocvec).transpose()
    }

    fn freeze(&self) -> SnapshotWriter {
        self.read().freeze()
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        self.read().freeze_for_comparison()
    }

    fn restore(self: Arc<Self>, snapshot: &mut dyn Read) -> io::Result<Replacement> {
        let restored = self.read().restore(snapshot)?;
        Ok(Box::new(move || {
            Box::new(std::mem::replace(&mut *self.write(), restored))
        }))
    }
}
