//! Writes the leader to a file, for apps that cannot use HTTP.
//!
//! If the sidecar is paused, the file can name another candidate that no longer leads. The watchdog removes a file that
//! names this candidate when the leadership ends. If both processes are killed, the file stays until the next start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::http::leader_json;
use super::leader::{LeaderTracker, Status};
use super::leader_file::{REMOVAL_TIMEOUT, remove_if_exists, replace};
use crate::exit::say;
use crate::io_thread::IoThread;

/// How often to check that the file exists, and to retry after a failure, for example until the disk has space.
const RETRY: Duration = Duration::from_secs(1);

/// Changes the file on a thread of its own, because the disk may stall.
#[derive(Clone)]
pub(super) struct LeaderFileWriter {
    path: PathBuf,
    thread: IoThread,
}

impl LeaderFileWriter {
    pub(super) fn start(path: PathBuf) -> io::Result<Self> {
        IoThread::start().map(|thread| Self { path, thread })
    }

    async fn change(
        &self,
        change: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (path, (sender, result)) = (self.path.clone(), oneshot::channel());
        // Sending fails if the sidecar is exiting.
        self.thread.submit(move || _ = sender.send(change(&path)));
        result.await.map_err(io::Error::other)?
    }

    async fn is_missing(&self) -> bool {
        self.change(|path| path.metadata().map(drop)).await.is_err()
    }

    pub(super) async fn remove(self) {
        let removed = timeout(REMOVAL_TIMEOUT, self.change(remove_if_exists)).await;
        if let Err(error) = removed.unwrap_or_else(|late| Err(late.into())) {
            say(format_args!(
                "cannot remove {}: {error}",
                self.path.display()
            ));
        }
    }
}

/// Writes the file when the leader changes, and removes it while the leader is unknown.
pub(super) async fn keep_current(file: LeaderFileWriter, tracker: Arc<LeaderTracker>) {
    let mut published = tracker.published();
    let mut reported = None;
    loop {
        let status = published.borrow_and_update().clone();
        let done = match &status {
            Status::Leader(leader) => {
                let (text, seen) = (leader_json(leader).to_string(), published.clone());
                let (own_token, tracker) =
                    (leader.is_self.then_some(leader.token), Arc::clone(&tracker));
                // After a pause, the deadline may have passed before the change is published.
                let is_outdated =
                    move || seen.has_changed().unwrap_or(true) || tracker.own_token() != own_token;
                file.change(move |path| replace(path, &text, is_outdated))
                    .await
            }
            Status::Nobody | Status::SameId | Status::Unknown => {
                file.change(remove_if_exists).await
            }
        };
        let failure = done.err().map(|error| error.to_string());
        if failure.is_some() && failure != reported {
            let why = failure.as_deref().unwrap_or_default();
            say(format_args!("cannot write {}: {why}", file.path.display()));
        }
        reported = failure;
        loop {
            match timeout(RETRY, published.changed()).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => return,
                Err(_) if reported.is_some() => break,
                // On a stalled disk, the removal by an earlier watchdog can take effect after a newer write.
                Err(_) if matches!(status, Status::Leader(_)) && file.is_missing().await => break,
                Err(_) => {}
            }
        }
    }
}
