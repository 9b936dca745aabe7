//! Tests the comparison of the members' states.

use itertools::Itertools;

use super::*;
use crate::error::DataFault;

async fn start_with_a_command() -> Group {
    let group = Group::start().await;
    group.node(0).propose(&1, deadline()).await.unwrap();
    for number in 0..3 {
        group.read_commands(number).await;
    }
    group
}

/// Changes a node's state as faulty memory would.
fn corrupt(node: &Node<Register>) {
    node.machine.write().seen[0].2 ^= 4;
}

/// Repeats the comparison if an election comes between.
async fn compare(node: &Node<Register>) -> StateComparison {
    let by = deadline();
    loop {
        match node.compare_states(by).await {
            Ok(comparison) => return comparison,
            Err(error) => assert!(Instant::now() < by, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Does what a service manager does. The node may only have stopped because it differs from the leader.
async fn restart_if_stopped(group: &mut Group, number: usize) {
    match group.nodes[number].as_ref().map(|node| node.failure()) {
        Some(None) => return,
        Some(Some(NodeFailure::DiffersFromLeader(_))) => group.stop(number).await,
        Some(Some(failure)) => panic!("{failure}"),
        None => {}
    }
    match group.places[number].try_start().await {
        Ok(node) => group.nodes[number] = Some(node),
        Err(error) => assert!(error.to_string().contains("No majority"), "{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compare_states_gives_equal_hashes_for_equal_states() {
    let mut group = start_with_a_command().await;
    let follower = (group.leader().await + 1) % 3;
    let hashes = |comparison: StateComparison| {
        comparison
            .hashes
            .into_values()
            .counts_by(|it| it.map(|it| it.0))
    };
    let first = hashes(compare(group.node(follower)).await);
    assert!(first.len() == 1 && !first.contains_key(&None), "{first:?}");

    group.node(0).propose(&2, deadline()).await.unwrap();
    group.stop((follower + 1) % 3).await;
    let second = hashes(compare(group.node(follower)).await);
    assert_eq!((second.len(), second[&None]), (2, 1), "{second:?}");
    assert!(first.keys().all(|hash| !second.contains_key(hash)));
    assert_eq!(group.read_commands(follower).await, [1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_hashes_stops_only_the_node_that_differs() {
    for after_leader in [0, 1] {
        let mut group = start_with_a_command().await;
        let wrong = (group.leader().await + after_leader) % 3;
        let (id, other) = (group.node(wrong).id(), (wrong + 1) % 3);
        corrupt(group.node(wrong));
        // Nobody asks for this comparison.
        let why = in_time(group.node(wrong).wait_for_failure())
            .await
            .to_string();
        assert!(why.contains("its state at log index"), "{why}");
        assert!(matches!(
            group.node(wrong).failure(),
            Some(NodeFailure::Diverged(_))
        ));
        let soon = Instant::now() + Duration::from_millis(200);
        assert!(group.node(wrong).read_barrier(soon).await.is_err());
        assert_eq!(group.node(other).diverged_members(), [id]);

        group.stop(wrong).await;
        let restarted = group.places[wrong].try_start::<Register>().await;
        let error = restarted.err().unwrap();
        assert!(matches!(error.data_fault(), Some(DataFault::Diverged(_))));
        assert!(
            error.to_string().contains("its state at log index"),
            "{error}"
        );
        for number in [other, (other + 1) % 3] {
            assert_eq!(group.read_commands(number).await, [1]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_hashes_marks_no_node_without_a_majority() {
    let mut group = Group::start().await;
    group.node(0).propose(&1, deadline()).await.unwrap();
    let leader = group.leader().await;
    let (healthy, down) = ((leader + 1) % 3, (leader + 2) % 3);
    group.read_commands(leader).await;
    group.stop(down).await;
    corrupt(group.node(leader));
    compare(group.node(leader)).await;
    let why = in_time(group.node(healthy).wait_for_failure())
        .await
        .to_string();
    assert!(why.contains("No majority has confirmed either"), "{why}");
    assert!(matches!(
        group.node(healthy).failure(),
        Some(NodeFailure::DiffersFromLeader(_))
    ));

    group.stop(healthy).await;
    let by = deadline();
    while group.node(leader).failure().is_none() {
        assert!(Instant::now() < by, "the leader was not outvoted");
        // A node that compares before the other one has started finds no majority, and stops again.
        for number in [down, healthy] {
            restart_if_stopped(&mut group, number).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let why = in_time(group.node(leader).wait_for_failure())
        .await
        .to_string();
    assert!(why.contains("that of a majority"), "{why}");
    assert_eq!(group.read_commands(healthy).await, [1]);
}
