//! The traits that a user of this crate implements: the replicated state machine, and optionally a clock for it.
//!
//! Nothing here touches a log, a file or a socket.

mod build;
mod encoding;
mod erased;
mod failure;
mod skipped_fields;
mod snapshot_errors;
mod unread_bytes;

use std::error::Error;
use std::fmt::Display;
use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use self::build::Build;
pub(crate) use self::encoding::encode_readable;
pub(crate) use self::erased::{
    AnyMachine, ErasedMachine, ErasedResponse, decode_command, decode_unless_skipped,
    for_each_command,
};
pub use self::failure::MachineFailure;
pub(crate) use self::failure::catch_panic;
pub(crate) use self::snapshot_errors::{freeze_machine, guard_writer, restore_machine};
pub(crate) use self::unread_bytes::read_completely;
use crate::types::FIRST_COMMAND_VERSION;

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
    /// What the leader's [`Stamper`] returned for this entry; 0 without a stamper. With a wall clock, it can be
    /// lower than the stamp before, so keep the highest stamp in your state.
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

impl MachineError {
    /// Converts any error: `.map_err(MachineError::new)?`. `?` alone converts errors of IO and JSON, and boxed errors.
    pub fn new(error: impl Display) -> Self {
        Self(error.to_string())
    }
}

// A conversion from all errors would conflict with the one from `MachineError` itself.
macro_rules! convert_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for MachineError {
            fn from(error: $error) -> Self {
                Self::new(error)
            }
        }
    )*};
}
convert_errors!(
    io::Error,
    serde_json::Error,
    Box<dyn Error>,
    Box<dyn Error + Send + Sync>
);

/// Writes one frozen state to a snapshot file. Runs on a blocking thread.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A replicated state machine.
///
/// `apply` gets the same commands in the same order on every node and must have the same result
/// everywhere. It must not depend on a clock, randomness, the environment, or the iteration order
/// of a hash map.
///
/// **The state lives in memory.** At each start, the node gets an empty machine, restores the newest snapshot, and
/// applies the log after it again. So a machine must not keep its state in files of its own, and `apply` must have no
/// effect outside of the machine. In the example `kv`, a gigabyte costs about as much memory, twice as much disk space,
/// seconds for each snapshot, and half a minute at each start; the example `benchmark` measures it. The state is in
/// memory twice while a node installs the leader's snapshot, or if `freeze` copies it. For a larger state, or slow
/// commands, implement [`DiskStateMachine`](crate::disk::DiskStateMachine) instead.
pub trait StateMachine: Send + Sync + Sized + 'static {
    /// The replicated command. Its encoding ([postcard](https://docs.rs/postcard)) is a disk
    /// format: append variants, and never reorder them or change their fields. Give each new variant a
    /// higher [version](Self::version_of).
    ///
    /// postcard cannot read `serde_json::Value`, nor types with `flatten`, `untagged`, `tag` or `skip_serializing_if`.
    /// [`propose`](crate::Node::propose) refuses such a command.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// What `apply` returns. Each node computes it for itself; only [`Sessions`](crate::Sessions) encodes it.
    type Response: Send + 'static;

    /// The highest [version](Self::version_of) of commands that this build understands. 1 by default.
    ///
    /// Also raise it if the bytes of [`freeze_for_comparison`](Self::freeze_for_comparison) change, because only nodes
    /// of the same version compare their states.
    const COMMAND_VERSION: u32 = FIRST_COMMAND_VERSION;

    /// Promises that all builds with the same [`COMMAND_VERSION`](Self::COMMAND_VERSION) compute the same state, for
    /// example because your tests compare each release with the earlier ones. A node whose state differs from a
    /// majority's then never starts again, not even with another build. `false` by default.
    const BUILDS_AGREE: bool = false;

    /// Applies one committed command.
    ///
    /// An error or a panic stops this node, and so all nodes: see [`MachineFailure`].
    fn apply(
        &mut self,
        entry: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, MachineError>;

    /// Returns the [`COMMAND_VERSION`](Self::COMMAND_VERSION) of the first build that understands this command. 1 by
    /// default.
    ///
    /// The first proposal of a higher version succeeds only if every member confirms that it understands this version.
    /// Otherwise it fails with [`NotUnderstood`](crate::ProposeError::NotUnderstood). After it, older builds can neither
    /// join nor start. Until then, write snapshots that older builds can read.
    ///
    /// `before_handover` and `after_election` do not
    /// raise the version: a command of theirs that is too new is left out.
    fn version_of(_command: &Self::Command) -> u32 {
        FIRST_COMMAND_VERSION
    }

    /// Whether to leave out the command at `entry`, without decoding it. This is the way past a committed command that
    /// stops the nodes: [`MachineFailure`] names its `index` and `ordinal`. `false` by default.
    ///
    /// All nodes must skip the same commands. If any node has applied the command, the nodes diverge. So skip only a
    /// command that fails everywhere. Stop skipping before you restore a backup, because later indexes are used again.
    ///
    /// In a session, each retry of the command gets [`SessionError::Skipped`](crate::SessionError::Skipped).
    fn is_skipped(&self, _entry: EntryContext) -> bool {
        false
    }

    /// Whether to apply the command at `entry` although bytes follow its last field. `false` by default: the node then
    /// stops with [`MachineFailure::TrailingBytes`], because the build that wrote them may reach another state.
    ///
    /// Return `true` only if an earlier build had a last field that `apply` never used, and if possible only for the
    /// indexes at which that build ran.
    fn ignores_trailing_bytes(&self, _entry: EntryContext) -> bool {
        false
    }

    /// Gets the encoding of a command that is skipped, so that [`Sessions`](crate::Sessions) can refuse its retries.
    #[doc(hidden)]
    fn note_skipped(&mut self, _command: &[u8]) {}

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

    /// Returns why this node admits no new member, for example because its peers have no credentials. A node that asks
    /// to join then fails with [`Rejected`](crate::StartError::Rejected) and this text. A node that is its cluster's
    /// only member also rejects the proposals and Raft messages of all peers. The result may depend on the node's
    /// settings. `None` by default.
    fn rejects_new_members(&self) -> Option<String> {
        None
    }

    /// Captures the current state, so that the members can compare hashes of it: 10 s after an election or the
    /// return of a member, every five minutes, and in [`compare_states`](crate::RaftNode::compare_states). Only nodes
    /// with the same [`COMMAND_VERSION`](Self::COMMAND_VERSION) are compared.
    ///
    /// A node whose hash differs from a majority's stops. If it runs another build than they do, the failure is
    /// [`MachineFailure::BuildsDisagree`]. Otherwise it is [`NodeFailure::Diverged`](crate::NodeFailure::Diverged), and
    /// only another build can start with its data.
    ///
    /// So equal states must give equal bytes on every node. If the snapshots of your machine are like that, return
    /// `Some(self.freeze())`. With the default, `None`, nothing is compared.
    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        None
    }

    /// Captures the current state for a snapshot. This must be fast, because no command is applied meanwhile: use
    /// persistent data structures, or keep the state small. The returned writer runs later, on another thread.
    fn freeze(&self) -> SnapshotWriter;

    /// Builds the machine that `snapshot` describes. `self` is the machine that will be replaced: copy from it whatever
    /// is not part of the state, such as channels. Reads of `self` continue until the new machine replaces it. Fails if
    /// the bytes are not a snapshot of this machine. The node then stops with [`MachineFailure::Restore`], as it does if
    /// this leaves bytes unread. Any read may be short.
    ///
    /// It must read the snapshots of all earlier builds that may have written one, or a backup.
    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self>;
}

/// Gives each entry a number, its *stamp*, on the leader and in log order. Use it to put the time into the log.
///
/// Only the leader's proposer task calls the stamper, after it has collected all commands of an entry. If the node
/// loses its leadership after that, the commands get a new stamp or are rejected.
pub trait Stamper: Send + 'static {
    /// Tells the stamper to continue from the applied state, because time has passed that must not count. Called when
    /// this node has become the leader and applied its first entry, and when nothing was committed for a second, or
    /// for longer while syncs or round trips are slow.
    fn rebase(&mut self);

    /// Returns the stamp of the next entry.
    fn stamp(&mut self) -> u64;
}

/// For machines that need no stamps.
impl Stamper for () {
    fn rebase(&mut self) {}

    fn stamp(&mut self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_mark_converts_an_error_with_its_text() {
        let parse = |text| -> Result<u8, MachineError> { Ok(serde_json::from_str(text)?) };
        assert_eq!(parse("7"), Ok(7));
        assert!(parse("x").unwrap_err().0.starts_with("expected value"));
    }
}
