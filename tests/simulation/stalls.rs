//! Checks that nodes which are slow to apply their entries do not keep the others from writing.

use std::sync::Arc;
use std::time::Duration;

use lock_api::path;
use raft_core::testbed::clock::now;
use raft_core::testbed::faults::Fault;
use raft_core::testbed::random;
use test_support::Acquire;
use tokio::time::{sleep, timeout};

use super::faults::Nemesis;
use super::http::{ANSWER_TIMEOUT, HttpClient};
use super::world::{ADMIN_TOKEN, NODES, World};

/// Enough for the end of an earlier fault, an election and a handover.
const LONGEST_STALL: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

/// Writes while a node is slow to apply. Never returns.
pub async fn watch_writes(world: &Arc<World>, nemesis: &Nemesis) {
    let mut client = HttpClient::new(world.clone(), "writer".to_owned(), Some(ADMIN_TOKEN));
    let mut since = now();
    loop {
        sleep(PAUSE).await;
        let current = current_nodes(&nemesis.running.lock());
        if current.is_empty() {
            since = now();
            continue;
        }
        client.node = random::one_of(&current);
        let request = Acquire::new("writer");
        let response = timeout(ANSWER_TIMEOUT, client.send(path::ACQUIRE, &request.body)).await;
        // Both a grant and a conflict have been committed and applied.
        if matches!(response, Ok(Some(response)) if [200, 409].contains(&response.status)) {
            since = now();
        } else if now() - since > LONGEST_STALL {
            world.oracle().fail(format!(
                "writes stall: none for {LONGEST_STALL:?}, although a majority stores entries and {current:?} can apply them"
            ));
        }
    }
}

/// The nodes that must serve although another is slow to apply. None are promised to if a majority may be unable to commit.
fn current_nodes(faults: &[(Fault, usize)]) -> Vec<usize> {
    let count = |kinds: &[Fault]| faults.iter().filter(|(it, _)| kinds.contains(it)).count();
    let (slow, down) = (
        count(&[Fault::SlowApplying]),
        count(&[Fault::Kill, Fault::Stop]),
    );
    let is_promised = slow > 0 && down <= 1 && slow + down == faults.len();
    let is_current = |node: &usize| is_promised && faults.iter().all(|(_, at)| at != node);
    NODES.into_iter().filter(is_current).collect()
}
