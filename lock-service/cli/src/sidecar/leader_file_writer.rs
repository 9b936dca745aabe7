//! Writes the leader to a file, for apps that cannot use HTTP.
//!
//! If the sidecar is paused, the file can name another candidate that no longer leads. The watchdog removes a file that
//! names this candidate when the leadership ends. If both processes are killed, the file stays until the next start.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;

use super::http::leader_json;
use super::leader::Status;
use super::leader_file::{remove_if_exists, replace};
use crate::exit::say;

/// How often to try again after a failure, for example until the disk has space.
const RETRY: Duration = Duration::from_secs(1);

/// Writes the file when the leader changes, and removes it while the leader is unknown.
pub(super) async fn keep_current(path: PathBuf, mut published: watch::Receiver<Status>) {
    let mut reported = None;
    loop {
        let status = published.borrow_and_update().clone();
        let done = match &status {
            Status::Leader(leader) => replace(&path, &leader_json(leader).to_string()),
            Status::Nobody | Status::SameId | Status::Unknown => remove_if_exists(&path),
        };
        let failure = done.err().map(|error| error.to_string());
        if failure.is_some() && failure != reported {
            let why = failure.as_deref().unwrap_or_default();
            say(format_args!("cannot write {}: {why}", path.display()));
        }
        reported = failure;
        let changed = published.changed();
        let ended = match reported {
            None => changed.await.is_err(),
            // After a failure, try again soon, even if the leader does not change.
            Some(_) => tokio::time::timeout(RETRY, changed)
                .await
                .is_ok_and(|changed| changed.is_err()),
        };
        if ended {
            return;
        }
    }
}
