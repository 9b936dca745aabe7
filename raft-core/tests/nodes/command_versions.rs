//! Upgrades to a build with a new command.

use futures::future::join_all;
use raft_core::{
    MachineError, MembershipChange, MembershipError, Node, ProposeError, Start, verify,
};
use serde::{Deserialize, Serialize};

use crate::support::*;

#[derive(Serialize, Deserialize)]
enum Old {
    Push(u64),
}

impl Build for Old {
    type Command = Self;

    fn number(Self::Push(number): Self) -> Result<u64, MachineError> {
        Ok(number)
    }
}

#[derive(Serialize, Deserialize)]
enum New {
    Push(u64),
    PushTwice(u64),
}

impl Build for New {
    type Command = Self;
    const COMMAND_VERSION: u32 = 2;

    fn version_of(command: &Self::Command) -> u32 {
        match command {
            New::Push(_) => 1,
            New::PushTwice(_) => 2,
        }
    }

    fn number(command: Self) -> Result<u64, MachineError> {
        Ok(match command {
            Self::Push(number) => number,
            Self::PushTwice(number) => 2 * number,
        })
    }
}

const TOO_OLD: &str = "uses commands of version 2, and this build supports only version 1";

/// Proposes a new command. Repeats it while a member answers too slowly, as it may on a busy machine.
async fn propose_new(node: &Node<List<New>>, number: u64) -> Result<usize, ProposeError> {
    in_time(async {
        loop {
            match node.propose(&New::PushTwice(number), deadline()).await {
                Err(ProposeError::NotUnderstood {
                    understood: None, ..
                }) => {}
                result => return result.map(|applied| applied.response),
            }
        }
    })
    .await
}

/// Starts three nodes of the old build, and then of the new build.
async fn upgraded(places: &[Place]) -> Vec<Node<List<New>>> {
    let old = start_all::<List<Old>>(places).await;
    old[0].propose(&Old::Push(1), deadline()).await.unwrap();
    for node in &old {
        assert_eq!(numbers(node).await, [1]);
    }
    stop_all(old).await;
    start_all(places).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propose_refuses_a_new_command_until_all_are_upgraded() {
    let places = Place::three();
    let mut old = start_all::<List<Old>>(&places).await;
    old[0].propose(&Old::Push(1), deadline()).await.unwrap();
    let mut new = Vec::new();
    for place in &places {
        if let Some(node) = new.first() {
            let refused = propose_new(node, 5).await.unwrap_err();
            assert!(refused.to_string().contains("supports only version 1"));
            node.propose(&New::Push(2), deadline()).await.unwrap();
        }
        numbers(&old[0]).await;
        stop(old.remove(0)).await;
        new.push(place.start::<List<New>>().await);
    }
    for proposed in join_all((0..20).map(|_| propose_new(&new[2], 5))).await {
        proposed.unwrap();
    }
    for node in &new {
        assert_eq!(numbers(node).await, [&[1, 2, 2][..], &[10; 20]].concat());
        assert_eq!(node.command_version(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propose_waits_for_a_silent_member_to_be_removed() {
    let places = Place::three();
    let mut nodes = upgraded(&places).await;
    let gone = nodes[2].id();
    stop(nodes.remove(2)).await;
    numbers(&nodes[0]).await;
    let refused = nodes[0].propose(&New::PushTwice(5), deadline()).await;
    assert!(
        matches!(
            refused,
            Err(ProposeError::NotUnderstood {
                version: 2,
                understood: None,
                ..
            })
        ),
        "{refused:?}"
    );
    in_time(async {
        let remove = || MembershipChange::Remove { node: gone };
        while nodes[0]
            .change_membership(remove(), None, deadline())
            .await
            .is_err()
        {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    })
    .await;
    assert_eq!(propose_new(&nodes[0], 5).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_build_returns_until_a_new_command_is_used() {
    let places = Place::three();
    let new = upgraded(&places).await;
    new[0].propose(&New::Push(2), deadline()).await.unwrap();
    take_snapshot(&new[0]).await;
    stop_all(new).await;
    for node in &start_all::<List<Old>>(&places).await {
        assert_eq!(numbers(node).await, [1, 2]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finish_upgrade_lasts_in_log_and_snapshot() {
    let places = Place::three();
    let nodes = upgraded(&places).await;
    in_time(async {
        while let Err(error) = nodes[0].finish_upgrade(deadline()).await {
            let is_old = matches!(
                error,
                MembershipError::OldBuild {
                    understood: Some(_),
                    ..
                }
            );
            assert!(!is_old, "{error}");
        }
    })
    .await;
    take_snapshot(&nodes[0]).await;
    take_snapshot(&nodes[1]).await;
    numbers(&nodes[2]).await;
    stop_all(nodes).await;

    // The first node has the version in its snapshot, and the last node in its log.
    for place in [&places[0], &places[2]] {
        let verified = verify(&place.config.data_directory, &List::<Old>::default());
        let problems = verified.unwrap().problems.join("; ");
        assert!(problems.contains(TOO_OLD), "{problems}");
    }
    let reason = places[0].failure::<List<Old>>().await;
    assert!(reason.ends_with("run a newer build"), "{reason}");

    let two = start_all::<List<New>>(&places[..2]).await;
    two[0]
        .propose(&New::PushTwice(5), deadline())
        .await
        .unwrap();
    let reason = places[2].failure::<List<Old>>().await;
    assert!(reason.contains(TOO_OLD), "{reason}");
    assert_eq!(numbers(&two[1]).await, [1, 10]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_begins_with_the_version_of_its_build() {
    let places = Place::three();
    let nodes = start_all::<List<New>>(&places).await;
    let is_raised = || nodes.iter().all(|node| node.command_version() == 2);
    wait_for("all nodes have the version", is_raised).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_refuses_an_old_build_and_hands_on_the_version() {
    let first = Place::new("n0", Start::Alone);
    let node = first.start::<List<New>>().await;
    propose_new(&node, 5).await.unwrap();
    // The log is purged only in large batches.
    for _ in 0..1024 {
        node.propose(&New::Push(1), deadline()).await.unwrap();
    }
    take_snapshot(&node).await;
    let is_purged = || node.status().progress.purged_index.is_some();
    wait_for("the log is purged", is_purged).await;

    let place = Place::new("n1", Start::Join(vec![first.address()]));
    let reason = place.failure::<List<Old>>().await;
    assert!(reason.contains("supports only version 1"), "{reason}");
    assert_eq!(node.membership().members.len(), 1);

    let joined = place.start::<List<New>>().await;
    assert_eq!(numbers(&joined).await, numbers(&node).await);
    assert_eq!(joined.command_version(), 2);
}
