//! Full copies, slow commands and comparisons in running clusters.

use std::fs;
use std::time::Duration;

use raft_core::{NodeFailure, ProposeError};
use tokio::task::JoinSet;

use super::machine::{COMPARED, SLOW};
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_copied_only_when_a_follower_is_back() {
    let (place, switches) = (Place::new("n0", Start::Alone), Arc::default());
    let leader = try_start(&place, &switches).await.unwrap();
    let of_learner = learner_of(&place);
    let learner = start(&of_learner).await;
    add(&leader, "a").await;
    assert_eq!(list(&learner).await, "a");
    stop(learner).await;
    // Several chunks.
    for key in ["x", "y", "z"] {
        leader
            .propose(put(key, &key.repeat(1 << 20)), deadline())
            .await
            .unwrap();
    }
    purge(&leader).await;
    // The copy is newer than the leader's last sync.
    let retry = add(&leader, "b").await;
    assert_eq!(switches.copies.load(Ordering::SeqCst), 0);

    let learner = start(&of_learner).await;
    write_once(&learner, retry, || append("again")).await;
    add(&learner, "c").await;
    assert_eq!(list(&learner).await, "abc");
    assert_eq!(switches.copies.load(Ordering::SeqCst), 1);
    stop(learner).await;
    let data = &of_learner.config.data_directory;
    assert_eq!(fs::read_dir(data.join("snapshots")).unwrap().count(), 0);
    assert!(!data.join("state/0").exists());
    assert_eq!(list(&start(&of_learner).await).await, "abc");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_that_is_newer_than_its_position_is_rejected() {
    let place = Place::new("n0", Start::Alone);
    let switches = with_mistake(Mistake::FreezesLate);
    let _slow = Slowness::begin(&switches);
    let leader = try_start::<1>(&place, &switches).await.unwrap();
    purge(&leader).await;
    let write = async {
        loop {
            leader.propose(append("a"), deadline()).await.unwrap();
        }
    };
    let fail = async {
        match try_start::<1>(&learner_of(&place), &Arc::default()).await {
            Ok(learner) => learner.wait_for_failure().await.to_string(),
            Err(error) => error.to_string(),
        }
    };
    let failure: String = in_time(async {
        tokio::select! { never = write => never, failure = fail => failure }
    })
    .await;
    assert!(failure.contains("`freeze` must capture"), "{failure}");
}

/// Ends the machine's waiting when dropped, because the runtime cannot shut down before.
pub struct Slowness(Arc<Switches>);

impl Slowness {
    fn begin(switches: &Arc<Switches>) -> Self {
        switches.is_slow.store(true, Ordering::SeqCst);
        Self(switches.clone())
    }

    pub async fn of_command(node: &TestNode, switches: &Arc<Switches>) -> Self {
        let slow = Self::begin(switches);
        tokio::select! {
            ended = node.propose(put(SLOW, ""), deadline()) => panic!("{ended:?}"),
            () = wait_for("the slow command", || switches.is_waiting.load(Ordering::SeqCst)) => slow,
        }
    }
}

impl Drop for Slowness {
    fn drop(&mut self) {
        self.0.is_slow.store(false, Ordering::SeqCst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn slow_command_blocks_neither_reads_nor_commits() {
    /// More than openraft queues by default.
    const COMMITS: usize = 2_200;
    let (mut place, switches) = (Place::new("n0", Start::Alone), Arc::default());
    place.config.sync = raft_core::SyncPolicy::Never;
    let node = Arc::new(try_start(&place, &switches).await.unwrap());
    add(&node, "a").await;
    let slow = Slowness::of_command(&node, &switches).await;
    let value = node.read(deadline(), |machine| machine.store.value("list"));
    assert_eq!(value.await.unwrap().unwrap().unwrap(), "a");

    let mut proposals = JoinSet::<Result<_, ProposeError>>::new();
    in_time(async {
        for _ in 0..COMMITS {
            let (proposer, before) = (node.clone(), node.status().progress.committed_index);
            proposals.spawn(async move { proposer.propose(append("b"), deadline()).await });
            while node.status().progress.committed_index == before {
                tokio::time::sleep(Duration::from_micros(100)).await;
            }
        }
    })
    .await;
    let batches = switches.batches.load(Ordering::SeqCst);
    drop(slow);
    assert!(proposals.join_all().await.iter().all(Result::is_ok));
    assert_eq!(list(&node).await.len(), 1 + COMMITS);
    assert!(switches.batches.load(Ordering::SeqCst) - batches < COMMITS / 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_leaves_the_backlog_to_the_next_start() {
    let (of_leader, switches) = (Place::new("n0", Start::Alone), Arc::default());
    let (leader, place) = (start(&of_leader).await, learner_of(&of_leader));
    let learner = try_start(&place, &switches).await.unwrap();
    let slow = Slowness::of_command(&learner, &switches).await;
    add(&leader, "a").await;
    let committed = leader.status().progress.committed_index;
    let has_backlog = || learner.status().progress.committed_index >= committed;
    wait_for("the backlog", has_backlog).await;
    stop(learner).await;
    drop(slow);
    assert_eq!(problems(&place).await, "");
    assert_eq!(switches.commands.load(Ordering::SeqCst), 1);
    assert_eq!(list(&start(&place).await).await, "a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_node_with_another_state_stops_at_a_comparison() {
    let (places, mut nodes) = start_three(&Arc::default()).await;
    nodes[0]
        .propose(put(COMPARED, "a"), deadline())
        .await
        .unwrap();
    add(&nodes[1], "a").await;
    let hashes = nodes[0].compare_states(deadline()).await.unwrap().hashes;
    let own = hashes[&nodes[0].id()];
    assert!(
        own.is_some() && hashes.values().all(|hash| *hash == own),
        "{hashes:?}"
    );

    stop(nodes.remove(2)).await;
    let wrong = try_start::<1>(&places[2], &with_mistake(Mistake::HasOwnState))
        .await
        .unwrap();
    // Without this, the leader compares 10 s after the node's return.
    let compared = nodes[0].compare_states(deadline());
    let failure = tokio::select! {
        failure = wrong.wait_for_failure() => failure,
        _ = compared => in_time(wrong.wait_for_failure()).await,
    };
    assert!(matches!(failure, NodeFailure::Diverged(_)), "{failure}");
    assert_eq!(list(&nodes[0]).await, "a");
}
