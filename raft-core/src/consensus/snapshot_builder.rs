//! Makes a state durable, so that the log up to there can be purged. openraft runs this in a task of its own.

use std::io;
use std::sync::{Arc, OnceLock};

use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;

use crate::machine::{MachineFailure, SnapshotWriter};
use crate::runtime::blocking;
use crate::storage::erased_store::ErasedStore;
use crate::storage::log::LogStore;
use crate::storage::position::Position;
use crate::storage::snapshots::{SnapshotData, SnapshotStore};
use crate::types::TypeConfig;

pub(super) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

pub(super) enum Source {
    /// A state in memory is written to a file.
    Frozen(SnapshotWriter),
    /// A machine on disk only syncs its own files.
    OnDisk(Arc<dyn ErasedStore>),
}

pub(crate) struct Builder {
    // In a mutex because openraft requires builders to be `Sync`.
    pub(super) source: Mutex<Option<Source>>,
    pub(super) position: Position,
    pub(super) snapshots: SnapshotStore,
    pub(super) log: LogStore,
    pub(super) failure: Arc<OnceLock<MachineFailure>>,
}

impl Builder {
    async fn write_file(&self, writer: SnapshotWriter) -> io::Result<Snapshot> {
        let (snapshots, position) = (self.snapshots.clone(), self.position.clone());
        let build = move || snapshots.build(&position.meta, position.command_version, writer);
        let partial = match blocking(build).await {
            // An error would stop the node, and again after each restart.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::error!(%error, "no snapshot was taken, so the log is not purged; free space");
                let meta = self.snapshots.current().map(|(meta, _)| meta);
                return Ok(Snapshot {
                    meta: meta.unwrap_or_default(),
                    snapshot: SnapshotData::Absent,
                });
            }
            built => built?,
        };
        self.log.sync().await?;
        let (snapshots, meta) = (self.snapshots.clone(), self.position.meta.clone());
        let file = blocking(move || snapshots.adopt(partial, &meta)).await?;
        tracing::info!(snapshot = %self.position.meta, "snapshot built");
        Ok(Snapshot {
            meta: self.position.meta.clone(),
            snapshot: SnapshotData::Whole(file),
        })
    }

    async fn sync(&self, store: Arc<dyn ErasedStore>) -> io::Result<Snapshot> {
        self.log.sync().await?;
        // The machine may have applied more entries by now, which does no harm.
        blocking(move || store.sync()).await?;
        tracing::info!(snapshot = %self.position.meta, "state machine synced");
        Ok(Snapshot {
            meta: self.position.meta.clone(),
            snapshot: SnapshotData::Absent,
        })
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let built = match self.source.get_mut().take() {
            Some(Source::Frozen(writer)) => self.write_file(writer).await,
            Some(Source::OnDisk(store)) => self.sync(store).await,
            None => Err(io::Error::other("this frozen state was built already")),
        };
        built.inspect_err(|error| MachineFailure::note(&self.failure, error))
    }
}
