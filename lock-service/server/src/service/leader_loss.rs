//! Sends waiting clients to another node when this node has lost its leader. If only this node is cut off, the other
//! nodes have a leader, and the clients can continue there at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_api::{ErrorCode, Outcome, Problem};
use tokio::time::sleep;

use super::Service;
use crate::http::problem::Failure;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Clients stay on a node without a leader for this long. Most elections end sooner, and then no client has to move.
const MAX_TIME_WITHOUT_LEADER: Duration = Duration::from_millis(400);

impl Service {
    /// Notices when this node has lost its leader. Never returns.
    pub async fn watch_leader(self: Arc<Self>) {
        let mut missing_since: Option<Instant> = None;
        let mut is_reported = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.node.has_leader() {
                missing_since = None;
                is_reported = false;
                continue;
            }
            let since = *missing_since.get_or_insert_with(Instant::now);
            if !is_reported && since.elapsed() >= MAX_TIME_WITHOUT_LEADER {
                is_reported = true;
                self.leader_losses.send_replace(());
            }
        }
    }

    /// Returns a future that completes when this node loses its leader or stops. Clients must then continue their event
    /// streams on another node.
    pub fn end_of_streams(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut losses, stopping) = (self.leader_losses.subscribe(), self.stopping.clone());
        async move {
            tokio::select! {
                _ = losses.changed() => {}
                () = stopping.cancelled() => {}
            }
        }
    }
}

/// The answer to a request that was waiting in a queue, or was on its way there, when this node lost its leader.
pub(super) fn must_wait_elsewhere() -> Failure {
    let detail = "this node has lost its leader. The request keeps its place in the queue: to continue waiting, repeat \
                  it with this `lease` and `request_id` on another node";
    Problem {
        // Another node may have granted the lock.
        outcome: Outcome::Unknown,
        ..Problem::new(ErrorCode::NoLeader, detail)
    }
    .into()
}
