//! The disk of a follower goes back in time, so it loses entries that it has acknowledged.

use std::fs;
use std::process::Command;

use futures::FutureExt;
use futures::future::{join_all, select_all};
use raft_core::Node;

use crate::support::*;

async fn stop_and_release(node: Node<List<Plain>>, place: &Place) {
    stop(node).await;
    assert_eq!(place.problems::<List<Plain>>().await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_sends_lost_entries_again() {
    let places = Place::three();
    let mut nodes = start_all::<List<Plain>>(&places).await;
    nodes[0].propose(&1, deadline()).await.unwrap();
    let follower = (next_leader(&nodes).await.0 + 1) % places.len();
    let place = &places[follower];
    let data = &place.config.data_directory;
    let copy = data.with_extension("copy");
    assert_eq!(numbers(&nodes[follower]).await, [1]);
    stop_and_release(nodes.remove(follower), place).await;
    let copied = Command::new("cp").arg("-a").args([data, &copy]).status();
    assert!(copied.unwrap().success());

    let node = place.start::<List<Plain>>().await;
    let index = nodes[0].propose(&2, deadline()).await.unwrap().index;
    let has_heard_it = |leader: &Node<_>| {
        let status = leader.status();
        status.progress.committed_index >= Some(index)
            && status.member(node.id()).unwrap().lag_entries == Some(0)
    };
    wait_for("the follower acknowledges", || {
        nodes.iter().any(has_heard_it)
    })
    .await;
    stop_and_release(node, place).await;
    fs::remove_dir_all(data).unwrap();
    fs::rename(copy, data).unwrap();

    nodes.push(place.start().await);
    let failures = select_all(nodes.iter().map(|node| node.wait_for_failure().boxed()));
    tokio::select! {
        (failure, ..) = failures => panic!("{failure}"),
        all = join_all(nodes.iter().map(numbers)) => assert_eq!(all, [[1, 2]; 3]),
    }
    stop_all(nodes).await;
}
