//! The leader's task: it removes the keys whose TTL is over.

use std::time::Duration;

use crate::node::KvNode;
use crate::server::{deadline, unix_ms};
use crate::store::Command;

/// Never returns. `while_leader` starts it when this node becomes the leader, and drops it when the leadership ends.
pub async fn remove_expired_keys(node: &KvNode, term: u64) {
    tracing::info!(term, "this node now removes expired keys");
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now_unix_ms = unix_ms();
        if node.read(|store| store.expired_keys(now_unix_ms).next().is_some()) {
            let command = Command::Expire { now_unix_ms };
            if let Err(error) = node.propose_without_session(command, deadline()).await {
                tracing::warn!(%error, "cannot remove expired keys; trying again");
            }
        }
    }
}
