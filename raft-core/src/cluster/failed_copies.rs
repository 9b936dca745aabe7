//! Handles a machine on disk that cannot copy its state, for example because a block is corrupt.
//!
//! Such a node still serves, but cannot help a follower. So it counts as unhealthy, sends no snapshots, and hands over the
//! leadership. It tests the copy again after growing pauses, since the cause may pass.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::membership_coordinator::MembershipCoordinator;
use crate::runtime::write_until_dropped;
use crate::storage::erased_store::ErasedStore;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const HANDOVER_PAUSE: Duration = Duration::from_secs(1);
/// The shortest and the longest pause before a test, which may read the whole state.
const TEST_PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));

/// Runs for the life of the node.
pub(crate) async fn watch_copies(
    coordinator: Arc<MembershipCoordinator>,
    store: Arc<dyn ErasedStore>,
) {
    tokio::join!(hand_over(&coordinator, &*store), test_again(&store));
}

async fn hand_over(coordinator: &MembershipCoordinator, store: &dyn ErasedStore) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if store.has_failed_to_copy() && coordinator.raft.is_leader() {
            let why = "this node cannot copy its state";
            coordinator.transfer_to_working_voter(why).await;
            sleep(HANDOVER_PAUSE).await;
        }
    }
}

async fn test_again(store: &Arc<dyn ErasedStore>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let mut pause = TEST_PAUSE.0;
        while store.has_failed_to_copy() {
            sleep(pause).await;
            pause = (2 * pause).min(TEST_PAUSE.1);
            let store = store.clone();
            let copied = write_until_dropped(io::sink(), move |out| store.freeze()?.0(out));
            // The store logs a failure.
            if copied.await.is_ok() {
                tracing::info!("this node can copy its state again");
            }
        }
    }
}
