//! A state machine on disk as the inside of a node sees it. The module `disk` implements it.

use std::io;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::log::LogStore;
use super::partial_directory::PartialDirectory;
use super::position::Position;
use super::snapshots::SnapshotStore;
use super::unfinished_writes::UnfinishedWrite;
use crate::failure::StartError;
use crate::machine::{AnyMachine, ErasedResponse, SnapshotWriter};
use crate::types::{Entry, NodeId, SnapshotMeta};

/// One response for each command. `None` if the machine has skipped the command.
pub(crate) type Responses = Vec<Option<ErasedResponse>>;

/// An intact snapshot from the leader, after the machine's `restore`. Dropping it deletes the files.
pub(crate) struct RestoredCopy {
    pub position: Position,
    /// The synced files, or why there are none. That stops the node if the snapshot is installed.
    pub files: io::Result<PartialDirectory>,
    pub _in_progress: [UnfinishedWrite; 2],
}

/// All functions block, except `synced` and `has_failed_to_copy`.
pub(crate) trait ErasedStore: AnyMachine {
    /// Opens or creates the machine's files, syncs them, and returns their position. Finishes the installation of the
    /// current snapshot, if there is one.
    fn open(
        &self,
        node: NodeId,
        log: &LogStore,
        snapshots: &SnapshotStore,
    ) -> Result<Position, StartError>;
    /// Also returns the frozen state, if the last entry asks for a comparison.
    fn apply(&self, entries: &[Entry]) -> io::Result<(Responses, Option<SnapshotWriter>)>;
    fn sync(&self) -> io::Result<()>;
    /// The position of the last sync.
    fn synced(&self) -> SnapshotMeta;
    fn freeze(&self) -> io::Result<(SnapshotWriter, Position)>;
    /// Whether the machine has failed in the last `freeze` or its writer.
    fn has_failed_to_copy(&self) -> bool;
    /// Lets the machine restore the chunks of a snapshot while they arrive, beside its current files.
    fn restore(&self, chunks: &mut dyn Iterator<Item = Bytes>) -> io::Result<RestoredCopy>;
    /// Replaces the state by `copy`, atomically and durably.
    fn install(&self, copy: RestoredCopy) -> io::Result<()>;
    /// The size of the machine's files.
    fn file_bytes(&self) -> io::Result<u64>;
    /// The space that a restored copy takes: that of the machine's files, unless `measure_copy` has found less.
    fn copy_bytes(&self) -> io::Result<u64>;
    /// Restores a copy beside the machine's files, notes its size, and deletes it. Gives up if less than `floor_bytes` are
    /// free, or if `cancelled` is.
    fn measure_copy(&self, floor_bytes: u64, cancelled: &CancellationToken) -> io::Result<()>;
}
