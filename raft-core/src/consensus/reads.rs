//! Makes reads linearizable on any node, by ReadIndex (Raft dissertation, section 6.4).
//!
//! In a round, one task asks the leader for the read index. Only one round runs at a time, and it answers all reads
//! that were waiting when it began. Leader leases are not used, because they return stale data if a follower restarts
//! during the lease.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::apply::Applier;
use crate::network::{PeerLinks, Reply, Request};
use crate::runtime::Runtime;
use crate::types::TypeConfig;

const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Tells one waiting read up to which index this node must apply the log. `None` means that the round failed.
pub(crate) type Ask = oneshot::Sender<Option<u64>>;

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
        let index = timeout(ROUND_TIMEOUT, ask_leader(&raft, &links))
            .await
            .unwrap_or(None);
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
    let forward = match raft.as_leader() {
        Ok(_) => return read_index(raft).await.ok(),
        Err(forward) => forward,
    };
    let link = links.link_to(forward.leader_id?)?;
    match link.call(&Request::ReadIndex, ROUND_TIMEOUT).await {
        Ok(Reply::ReadIndex(index)) => index,
        _ => None,
    }
}

/// On the leader, confirms with a quorum that this node is still the leader, and returns the read index.
pub(crate) async fn read_index<R: Runtime>(
    raft: &Raft<TypeConfig<R>, Applier<R>>,
) -> Result<u64, RaftError<TypeConfig<R>, LinearizableReadError<TypeConfig<R>>>> {
    raft.get_read_linearizer(ReadPolicy::ReadIndex)
        .await
        .map(|linearizer| linearizer.read_log_id().index())
}
