//! Tasks that run only on the leader.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::{NodeId, Start};

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_leadership_sees_all_earlier_commands() {
    let places = Place::three();
    let mut nodes = start_all::<List<Plain>>(&places).await;
    let (number, mut first) = next_leader(&nodes).await;
    nodes[number].propose(&1, deadline()).await.unwrap();
    drop(nodes.remove(number));
    in_time(first.lost()).await;
    in_time(first.lost()).await;
    let (number, second) = next_leader(&nodes).await;
    assert!(second.term() > first.term());
    assert_eq!(nodes[number].read(|list| list.0.clone()), [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_ends_when_the_majority_is_gone() {
    let places = Place::three();
    let mut nodes = start_all::<List<Plain>>(&places).await;
    let (number, mut leadership) = next_leader(&nodes).await;
    let alone = nodes.remove(number);
    drop(nodes);
    in_time(leadership.lost()).await;
    let is_lost = || alone.watch_leadership().borrow().is_none();
    wait_for("the watch shows the loss", is_lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_leadership_ends_with_the_node() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<List<Plain>>().await;
    let term = in_time(node.while_leader(async |term| term)).await;
    let mut changes = node.watch_leadership();
    assert_eq!(*changes.borrow(), Some(term));
    node.stop().await.unwrap();
    assert_eq!(*changes.borrow_and_update(), None);
    assert!(changes.changed().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_leader_moves_the_task_with_the_leadership() {
    /// Is in the list while its task runs.
    struct Running(NodeId, Arc<Mutex<Vec<NodeId>>>);
    impl Drop for Running {
        fn drop(&mut self) {
            self.1.lock().retain(|node| *node != self.0);
        }
    }
    let places = Place::three();
    let nodes: Vec<_> = start_all::<List<Plain>>(&places)
        .await
        .into_iter()
        .map(Arc::new)
        .collect();
    let running = Arc::new(Mutex::new(Vec::new()));
    for node in nodes.clone() {
        let running = running.clone();
        tokio::spawn(async move {
            node.while_leader(|_| async {
                running.lock().push(node.id());
                let _running = Running(node.id(), running.clone());
                pending::<()>().await;
            })
            .await;
        });
    }
    for next in [0, 1, 2, 0].map(|number| nodes[number].id()) {
        in_time(async {
            while *running.lock() != [next] {
                // It may be refused while the successor catches up.
                let _ = nodes[0].transfer_leadership(Some(next), deadline()).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
    }
}

mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn leadership_outlasts_the_pause_between_heartbeats() {
        let mut places = Place::three();
        for place in &mut places {
            place.config.heartbeat_interval = Duration::from_millis(1500);
            place.config.election_timeout = (Duration::from_secs(5), Duration::from_secs(6));
        }
        let nodes = start_all::<List<Plain>>(&places).await;
        let (_, mut leadership) = next_leader(&nodes).await;
        let lost = tokio::time::timeout(Duration::from_secs(4), leadership.lost()).await;
        assert!(lost.is_err());
    }
}
