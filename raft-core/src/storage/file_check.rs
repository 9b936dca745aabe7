//! Notices that the files of a running node were deleted or replaced. The node itself goes on, because it has them
//! open, but it would not find its data after a restart.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::data_directory::{LOG, SNAPSHOTS};
use super::identity::IDENTITY;
use super::log::{DATABASE, MARK};
use crate::runtime::blocking;

const CHECK_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) struct FileCheck {
    directory: PathBuf,
    database_id: (u64, u64),
    is_lost: AtomicBool,
    /// Held during a check, so that a disk that hangs blocks only one thread.
    checking: Arc<Mutex<()>>,
}

impl FileCheck {
    /// The log must be open. Blocking.
    pub fn new(directory: PathBuf) -> io::Result<Self> {
        Ok(Self {
            database_id: read_database_id(&directory)?,
            directory,
            is_lost: AtomicBool::new(false),
            checking: Arc::default(),
        })
    }

    /// If the disk does not tell in time, returns what the last check has found.
    pub async fn is_lost(self: &Arc<Self>) -> bool {
        let checked = async {
            let (turn, files) = (self.checking.clone().lock_owned().await, self.clone());
            blocking(move || {
                let _turn = turn;
                files.check()
            })
            .await
        };
        if let Ok(Err(error)) = timeout(CHECK_TIMEOUT, checked).await {
            tracing::debug!(%error, "cannot check that the data directory is in place");
        }
        self.is_lost.load(Ordering::Relaxed)
    }

    fn check(&self) -> io::Result<()> {
        let is_lost = match self.has_all_parts() {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                true
            }
            found => !found?,
        };
        if !self.is_lost.swap(is_lost, Ordering::Relaxed) && is_lost {
            tracing::error!(
                "the data directory {}, or a part of it, was deleted or replaced. This node's data will be lost \
                 when it stops. Make a backup of the cluster now, and then replace this node",
                self.directory.display()
            );
        }
        Ok(())
    }

    fn has_all_parts(&self) -> io::Result<bool> {
        let log = self.directory.join(LOG);
        // A job that cleans up `*.log` also deletes the write-ahead log.
        let mut has_wal = false;
        for entry in fs::read_dir(log.join(DATABASE))? {
            has_wal |= entry?.path().extension().is_some_and(|it| it == "log");
        }
        Ok(has_wal
            && read_database_id(&self.directory)? == self.database_id
            && fs::exists(log.join(DATABASE).join("CURRENT"))?
            && fs::exists(log.join(MARK))?
            && fs::exists(self.directory.join(IDENTITY))?
            && fs::exists(self.directory.join(SNAPSHOTS))?)
    }
}

/// RocksDB keeps its lock file open, so no copy can get the same device and inode.
fn read_database_id(directory: &Path) -> io::Result<(u64, u64)> {
    let file = fs::metadata(directory.join(LOG).join(DATABASE).join("LOCK"))?;
    Ok((file.dev(), file.ino()))
}
