//! Tests that depend on the real clock.

use std::time::Duration;

use super::replication::Slowness;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "real time: `make campaigns` runs it"]
async fn slow_command_causes_no_election_and_no_unhealthy_node() {
    let switches = Arc::default();
    let (_places, nodes) = start_three(&switches).await;
    add(&nodes[0], "a").await;
    let term = nodes[0].status().progress.term;
    let slow = Slowness::of_command(&nodes[0], &switches).await;
    // Twice as long as a stall with these election timeouts.
    tokio::time::sleep(Duration::from_secs(8)).await;
    for node in &nodes {
        assert!(node.has_leader());
        assert_eq!(node.status().progress.health.sickness(), None);
    }
    drop(slow);
    add(&nodes[1], "b").await;
    assert_eq!(nodes[1].status().progress.term, term);
}
