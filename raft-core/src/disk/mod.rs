//! State machines that keep their state in files of their own, such as a database.
//!
//! Implement [`DiskStateMachine`], and start a [`DiskNode`]. The state can be larger than the memory, a restart does not
//! read it, and a full copy is made only for a follower or a backup. `examples/sqlite` and `examples/rocksdb` are
//! complete programs. With the feature `simulation`, `check_machine` tests a machine.
//!
//! The machine stores a [`Checkpoint`] atomically with each batch of commands. After a crash, the node continues with the
//! first command after the checkpoint that has survived. So each command takes effect exactly once.

mod batch;
#[cfg(feature = "simulation")]
mod check;
mod checkpoint;
mod copy_size;
mod directory;
mod import;
mod node;
mod offline;
mod opened;
mod received;
mod store;

use std::io::Read;
use std::num::NonZeroU32;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::batch::Batch;
#[cfg(feature = "simulation")]
pub use self::check::check_machine;
pub use self::checkpoint::Checkpoint;
pub use self::import::import;
pub use self::node::DiskNode;
pub use self::offline::{back_up_directory, restore, verify, verify_backup};
use crate::machine::{EntryContext, Priority, SnapshotWriter};
use crate::sessions::DEFAULT_LIMIT;
use crate::types::FIRST_COMMAND_VERSION;

/// Any error, so that `?` works in a [`DiskStateMachine`].
pub type DiskError = Box<dyn std::error::Error + Send + Sync>;

/// A replicated state machine whose state is in a directory that the node gives it.
///
/// The methods may block, because they never run on an async worker. The node calls one at a time, but
/// [reads](DiskNode::read), the writers of frozen states and [`restore`](Self::restore) run beside them. An error or a panic
/// stops the node with a [`MachineFailure`](crate::MachineFailure), except in `freeze` and its writer. There it makes the node
/// [unhealthy](crate::Health::snapshot_hangs) until a later copy succeeds.
pub trait DiskStateMachine: Send + Sync + Sized + 'static {
    /// The replicated command. The rules of [`StateMachine::Command`](crate::StateMachine::Command) apply.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The response to a command. Each session keeps its newest in the checkpoint, so its encoding is a disk format too.
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// See [`StateMachine::COMMAND_VERSION`](crate::StateMachine::COMMAND_VERSION).
    const COMMAND_VERSION: u32 = FIRST_COMMAND_VERSION;
    /// See [`StateMachine::BUILDS_AGREE`](crate::StateMachine::BUILDS_AGREE).
    const BUILDS_AGREE: bool = false;
    /// How many sessions the cluster keeps. Beyond this, those that were not used for longest expire. 10,000 by default.
    const SESSION_LIMIT: NonZeroU32 = DEFAULT_LIMIT;

    /// Applies a batch: begin a transaction, call [`Batch::apply_each`], store the checkpoint that it returns, and commit.
    /// A batch may have no commands.
    ///
    /// **The changes and the checkpoint must be atomic**, also in a power cut. They need not be durable: a crash may
    /// lose the newest batches, as long as it loses them whole. Reads must see the changes once this returns.
    ///
    /// Each command must have the same result on every node. It must not depend on a clock, on randomness, or on which
    /// commands share its batch, because batches differ between nodes.
    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError>;

    /// Returns the bytes of all stored parts of the [`Checkpoint`], in any order. A new machine has none.
    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError>;

    /// Makes all applied batches durable. The node then purges them from its log.
    fn sync(&self) -> Result<(), DiskError>;

    /// Captures the current state **with its checkpoint**, for a follower or a backup. No batch is applied meanwhile, so
    /// only open a read transaction or a snapshot here. The returned writer runs later, on another thread, and must not
    /// see later batches.
    fn freeze(&self) -> Result<SnapshotWriter, DiskError>;

    /// Creates the machine's files in the empty `directory`, from what a writer of [`freeze`](Self::freeze) has written.
    /// This need not be atomic or durable: the node syncs the files and opens them, and only then deletes the old ones.
    ///
    /// `snapshot` may still be arriving from the leader. If it is interrupted or corrupt, a read fails before its end, and
    /// the node discards the directory. Any read may be short. Leaving bytes unread counts as a failure.
    ///
    /// It must read the snapshots of all earlier builds that may have written one, or a backup.
    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError>;

    /// Like [`freeze`](Self::freeze), but for
    /// [comparisons between the members](crate::StateMachine::freeze_for_comparison), which read the whole state every
    /// five minutes. Equal states must give equal bytes, so **leave out the checkpoint**, which differs between nodes.
    /// With the default, `None`, nothing is compared.
    fn freeze_for_comparison(&self) -> Result<Option<SnapshotWriter>, DiskError> {
        Ok(None)
    }

    /// See [`StateMachine::version_of`](crate::StateMachine::version_of).
    fn version_of(_command: &Self::Command) -> u32 {
        FIRST_COMMAND_VERSION
    }

    /// See [`StateMachine::is_skipped`](crate::StateMachine::is_skipped).
    fn is_skipped(&self, _entry: EntryContext) -> bool {
        false
    }

    /// See [`StateMachine::ignores_trailing_bytes`](crate::StateMachine::ignores_trailing_bytes).
    fn ignores_trailing_bytes(&self, _entry: EntryContext) -> bool {
        false
    }

    /// See [`StateMachine::priority`](crate::StateMachine::priority).
    fn priority(_command: &Self::Command) -> Priority {
        Priority::Normal
    }
}
