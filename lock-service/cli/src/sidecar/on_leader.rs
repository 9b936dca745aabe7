//! Runs `--on-leader` whenever the leader changes, or when nobody leads any more.

use futures::StreamExt;
use lock_client::{LockName, Owner};
use tokio::process::Command;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::leader::Status;
use super::metrics::{self, Hook};
use crate::exit::say;
use crate::process::shell_hook::shell;

/// Runs the command for one change at a time, so that its last run is about the newest leader. It does not count as a
/// change if the leader is unknown for a while.
pub(super) async fn run(
    command: String,
    election: LockName,
    id: Owner,
    published: watch::Receiver<Status>,
) {
    let mut statuses = WatchStream::new(published);
    let mut reported = None;
    while let Some(status) = statuses.next().await {
        let (token, name, value) = match status {
            Status::Leader(leader) => (Some(leader.token), leader.name, leader.value),
            // Report that nobody leads only after a leader has been reported.
            Status::Nobody if reported.is_some() => (None, String::new(), None),
            Status::Nobody | Status::SameId | Status::Unknown => continue,
        };
        if reported != Some(token) {
            reported = Some(token);
            let environment = [
                ("PALISADE_ELECTION", election.to_string()),
                ("PALISADE_ID", id.to_string()),
                ("PALISADE_LEADER", name),
                // No variable can contain NUL. A longer replacement could make the value too large for a variable.
                ("PALISADE_LEADER_VALUE", text(value).replace('\0', " ")),
                ("PALISADE_FENCING_TOKEN", text(token)),
            ];
            let mut hook = Command::from(shell(&command));
            match hook.envs(environment).process_group(0).status().await {
                Ok(status) if status.success() => continue,
                Ok(status) => say(format_args!("--on-leader failed ({status})")),
                Err(error) => say(format_args!("cannot run --on-leader: {error}")),
            }
            metrics::count_hook_failure(Hook::Leader);
        }
    }
}

fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}
