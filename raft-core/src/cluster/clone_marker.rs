//! Persists that this node is a clone, so that peers still reject it after a restart in a partition without its original.
//!
//! `network::processes` says what clears the marker. It is a file of its own, because older builds treat an unknown field
//! in the identity as corruption.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::network::{Processes, Rejection};
use crate::runtime::blocking;
use crate::storage::durable_fs;

const FILE: &str = "cloned";

pub(crate) struct CloneMarker {
    pub data_directory: PathBuf,
    pub processes: Arc<Processes>,
}

impl CloneMarker {
    /// Call this before the first handshake.
    pub async fn load(&self) -> io::Result<()> {
        let file = self.data_directory.join(FILE);
        if blocking(move || file.try_exists()).await? {
            self.processes.record_rejection(Rejection::NotAtAddress);
        }
        Ok(())
    }

    /// Keeps the marker up to date for the life of the node.
    pub async fn run(self) {
        let mut rejections = self.processes.own_rejection.subscribe();
        let mut was_rejected = false;
        loop {
            let rejection = *rejections.borrow_and_update();
            self.store(rejection == Some(Rejection::NotAtAddress)).await;
            if let Some(rejection) = rejection {
                tracing::error!(
                    "this node is {rejection}. It cannot vote. Stop one of the two copies. If this one is to remain, delete \
                     the file `{FILE}` from its data directory, if it exists, and restart it"
                );
            } else if was_rejected {
                tracing::info!(
                    "a peer has reached this node at the member's address, so it can vote again"
                );
            }
            was_rejected = rejection.is_some();
            if rejections.changed().await.is_err() {
                return;
            }
        }
    }

    /// A failure is only logged: a running clone stays rejected, and a stopped one would restart without its marker.
    pub async fn store(&self, is_clone: bool) {
        let directory = self.data_directory.clone();
        let stored = blocking(move || {
            let file = directory.join(FILE);
            match (file.try_exists()?, is_clone) {
                (false, true) => File::create(file)?.sync_all()?,
                (true, false) => fs::remove_file(file)?,
                _ => return Ok(()),
            }
            durable_fs::sync(&directory)
        });
        if let Err(error) = stored.await {
            tracing::error!(%error, "cannot update the file `{FILE}` in the data directory");
        }
    }
}
