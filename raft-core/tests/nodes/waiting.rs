//! Waits for a change of the state.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raft_core::{Start, WaitError};

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_state_sees_a_command_of_another_node() {
    let places = Place::three();
    let nodes = start_all::<List<Plain>>(&places).await;
    let second =
        |node: usize| nodes[node].wait_for_state(deadline(), |list| list.0.get(1).copied());
    let (one, other, ()) = tokio::join!(second(1), second(2), async {
        for number in [7, 8] {
            nodes[0].propose(&number, deadline()).await.unwrap();
        }
    });
    assert_eq!((one, other), (Ok(8), Ok(8)));
    let known = nodes[0].wait_for_state(Instant::now(), |list| list.0.first().copied());
    assert_eq!(known.await, Ok(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_state_sleeps_until_the_deadline_or_the_stop() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<List<Plain>>().await;
    node.propose(&1, deadline()).await.unwrap();
    let looks = AtomicUsize::new(0);
    let never = |_: &List<Plain>| {
        looks.fetch_add(1, Ordering::Relaxed);
        None::<()>
    };
    let soon = Instant::now() + Duration::from_millis(200);
    assert_eq!(
        node.wait_for_state(soon, never).await,
        Err(WaitError::TimedOut)
    );
    // A proposal is answered just before its entry counts as applied.
    assert!(looks.load(Ordering::Relaxed) <= 2, "{looks:?}");

    let (waited, stopped) = tokio::join!(node.wait_for_state(deadline(), never), node.stop());
    stopped.unwrap();
    assert_eq!(waited, Err(WaitError::Stopped));
}
