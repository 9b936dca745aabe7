//! Raises the model version of a cluster whose data is from an old release, because older rules have faults that give a
//! lock two holders. A node serves no client until it has applied the raise: see `Service::check_open`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_model::{Command, ModelVersion, Operation, Response};
use raft_core::Node;

use crate::replica::machine::LockMachine;

/// The lowest model version with which a node serves. Every member applies the raise, so this must not be newer than
/// what the last release knows.
pub const LOWEST_SERVED: ModelVersion = ModelVersion::V12;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);

/// Returns when this node's lock table has [`LOWEST_SERVED`]. A follower proposes the raise too, because a leader of 0.8.0
/// never does.
pub async fn raise_old_model(node: Arc<Node<LockMachine>>) {
    let version = || node.read(|machine| machine.table.model_version());
    let old_version = || version().filter(|version| *version < LOWEST_SERVED);
    let model_version = LOWEST_SERVED;
    let raise = Command::from(Operation::RaiseModelVersion { model_version });
    while version() < Some(LOWEST_SERVED) {
        let deadline = Instant::now() + node.time_limit(PROPOSE_TIMEOUT);
        // A node that still replays its log may not have reached an earlier raise.
        if old_version().is_some()
            && node.read_barrier(deadline).await.is_ok()
            && let Some(old) = old_version()
        {
            match node
                .propose(&raise, deadline)
                .await
                .map(|it| it.response.response)
            {
                Ok(Response::ModelVersionRaised {
                    repeated: false, ..
                }) => tracing::warn!(
                    target: "audit",
                    from = u32::from(old),
                    to = u32::from(LOWEST_SERVED),
                    "increased the model version, because this release does not serve with older rules"
                ),
                // Another node was first, or the next round retries.
                outcome => tracing::debug!(?outcome, "did not increase the model version"),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
