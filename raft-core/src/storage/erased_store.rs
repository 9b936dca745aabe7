//! A state machine on disk as the inside of a node sees it. The module `disk` implements it.

use std::io;

use super::log::LogStore;
use super::position::Position;
use super::snapshots::{SnapshotFile, SnapshotStore};
use crate::failure::StartError;
use crate::machine::{AnyMachine, ErasedResponse, SnapshotWriter};
use crate::types::{Entry, NodeId, SnapshotMeta};

/// One response for each command. `None` if the machine has skipped the command.
pub(crate) type Responses = Vec<Option<ErasedResponse>>;

/// All functions block, except `synced`.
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
    /// Replaces the state by the leader's `snapshot`, which must be durable. Then deletes the snapshot.
    fn install(&self, snapshot: &SnapshotFile) -> io::Result<()>;
    /// The size of the machine's files.
    fn bytes(&self) -> io::Result<u64>;
}
