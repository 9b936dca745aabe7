//! Runs `--on-leader` whenever another leader is known, or when nobody leads any more.

use futures::StreamExt;
use lock_client::LockName;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::leader::Status;
use crate::shell_hook::run_hook;

/// Runs the commands one after the other, so that the last one is about the newest leader. A leader that is unknown for a
/// while is no news.
pub(super) async fn run(command: String, election: LockName, published: watch::Receiver<Status>) {
    let mut statuses = WatchStream::new(published);
    let mut told = None;
    while let Some(status) = statuses.next().await {
        let (token, name, value) = match status {
            Status::Leader(leader) => (Some(leader.token), leader.name, leader.value),
            // Before the first leader, it is no news that nobody leads.
            Status::Nobody if told.is_some() => (None, String::new(), None),
            Status::Nobody | Status::SameId | Status::Unknown => continue,
        };
        if told != Some(token) {
            told = Some(token);
            let environment = [
                ("PALISADE_ELECTION", election.to_string()),
                ("PALISADE_LEADER", name),
                ("PALISADE_LEADER_VALUE", text(value)),
                ("PALISADE_FENCING_TOKEN", text(token)),
            ];
            run_hook("--on-leader", &command, &environment).await;
        }
    }
}

fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}
