//! Makes reads linearizable on any node, by ReadIndex (Raft dissertation, section 6.4).
//!
//! In a round, one task asks the leader for the read index. Only one round runs at a time, and it answers all reads
//! that were waiting when it began. openraft's leases would return stale data, because `liveness` lets
//! followers vote before those end.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::apply::Applier;
use crate::network::{PeerLinks, Reply, Request};
use crate::timing::Timing;
use crate::types::TypeConfig;

const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Tells one waiting read up to which index this node must apply the log. `None` means that the round failed.
pub(crate) type Ask = oneshot::Sender<Option<u64>>;

/// Takes part in rounds until one succeeds, and returns its read index. `None` if this node has stopped. Cancellation
/// safe.
pub(crate) async fn wait_for_read_index(reads: &mpsc::Sender<Ask>) -> Option<u64> {
    loop {
        let (ask, answer) = oneshot::channel();
        reads.send(ask).await.ok()?;
        if let Ok(Some(index)) = answer.await {
            return Some(index);
        }
    }
}

pub(crate) async fn answer_reads(
    raft: Raft<TypeConfig, Applier>,
    links: Arc<PeerLinks>,
    mut queue: mpsc::Receiver<Ask>,
) {
    while let Some(first) = queue.recv().await {
        let mut asking = vec![first];
        while let Ok(next) = queue.try_recv() {
            asking.push(next);
        }
        let index = ask_leader(&raft, &links).await;
        for ask in asking {
            // The caller may have given up.
            let _ = ask.send(index);
        }
        if index.is_none() {
            sleep(RETRY_PAUSE).await;
        }
    }
}

async fn ask_leader(raft: &Raft<TypeConfig, Applier>, links: &PeerLinks) -> Option<u64> {
    let timing = links.timing();
    let forward = match raft.as_leader() {
        Ok(_) => return confirm_read_index(raft, timing).await,
        Err(forward) => forward,
    };
    let link = links.link_to(forward.leader_id?)?;
    match link.call(&Request::ReadIndex, timing.commit_timeout).await {
        Ok(Reply::ReadIndex(index)) => index,
        _ => None,
    }
}

/// Like [`read_index`], but gives up if no quorum answers.
pub(crate) async fn confirm_read_index(
    raft: &Raft<TypeConfig, Applier>,
    timing: Timing,
) -> Option<u64> {
    timeout(timing.lease_on_leader, read_index(raft))
        .await
        .ok()?
        .ok()
}

/// On the leader, confirms with a quorum that this node is still the leader, and returns the read index.
pub(crate) async fn read_index(
    raft: &Raft<TypeConfig, Applier>,
) -> Result<u64, RaftError<TypeConfig, LinearizableReadError<TypeConfig>>> {
    raft.get_read_linearizer(ReadPolicy::ReadIndex)
        .await
        .map(|linearizer| linearizer.read_log_id().index())
}
