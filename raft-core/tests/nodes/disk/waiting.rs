//! Long polls.

use std::time::{Duration, Instant};

use raft_core::WaitError;

use super::copies::Outdated;
use super::*;

fn has_list(expected: &'static str) -> impl FnMut(&Machine) -> Option<()> {
    move |machine| (machine.store.value("list").unwrap()? == expected).then_some(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_state_sees_a_copy_and_a_command() {
    let cluster = Outdated::new().await;
    let (learner, slow) = cluster.start_slow_restore().await;
    let learner = Arc::new(learner);
    let wait = |expected| {
        let learner = learner.clone();
        tokio::spawn(async move { learner.wait_for_state(deadline(), has_list(expected)).await })
    };
    let [copied, appended] = ["ab", "abc"].map(wait);
    let known = learner.wait_for_state(Instant::now(), has_list("a"));
    assert_eq!(known.await, Ok(()));
    std::fs::remove_file(slow).unwrap();
    assert_eq!(copied.await.unwrap(), Ok(()));
    add(&cluster.leader, "c").await;
    assert_eq!(appended.await.unwrap(), Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_state_ends_at_the_deadline_under_load_and_at_the_stop() {
    let place = Place::new("n0", Start::Alone);
    let node = start(&place).await;
    let write = async {
        loop {
            node.propose(put("other", ""), deadline()).await.unwrap();
        }
    };
    let slowly = |_: &Machine| {
        std::thread::sleep(Duration::from_millis(100));
        None::<()>
    };
    let soon = Instant::now() + Duration::from_millis(300);
    let waited = in_time(node.wait_for_state(soon, slowly));
    let waited = tokio::select! { never = write => never, waited = waited => waited };
    assert_eq!(waited, Err(WaitError::TimedOut));

    let never = node.wait_for_state(deadline(), has_list("never"));
    let (waited, stopped) = tokio::join!(never, node.stop());
    stopped.unwrap();
    assert_eq!(waited, Err(WaitError::Stopped));
}
