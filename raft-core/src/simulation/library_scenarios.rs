//! Scenarios that test the library itself. They say nothing about a state machine.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, PROPOSE_LIMIT};
use crate::consensus::reads::read_index;
use crate::testbed::clock::note;
use crate::testbed::faults::{both_ways, links_to_peers, reversed};
use crate::testbed::hosts::{Disk, NODES};
use crate::testbed::network::Disturbance;

/// A leader stops before it has applied its first entry, while a proposal waits for it.
pub(super) async fn stop_a_leader_that_has_applied_nothing(cluster: &Cluster) {
    cluster.kill(cluster.leader().await).await;
    let next = cluster.leader().await;
    for node in NODES {
        cluster.testbed.host(node).disk = Disk::Hangs;
    }
    // Only openraft stops. A task that then never waits would keep the time from passing.
    cluster.world.state().may_fail = true;
    let leader = cluster.process(next).await;
    let stop = leader.run(async |node| {
        sleep(PROPOSE_LIMIT / 10).await;
        node.raft.shutdown().await.unwrap();
    });
    let (result, _) = tokio::join!(cluster.propose(next, PROPOSE_LIMIT), stop);
    note(format_args!("answered {result:?}"));
    sleep(PROPOSE_LIMIT).await;
}

/// Makes a proposal on a leader that has long been partitioned from the other nodes.
pub(super) async fn propose_to_a_leader_that_is_cut_off(cluster: &Cluster) {
    let leader = cluster.leader().await;
    let links = both_ways(links_to_peers(leader));
    let _cut = cluster.testbed.hold_back(&links);
    sleep(PROPOSE_LIMIT).await;
    note("here it comes");
    let result = cluster.propose(leader, PROPOSE_LIMIT).await;
    note(format_args!("answered {result:?}"));
}

/// Cuts a leader off while acknowledgements are on their way to it. They arrive after the next leader has committed a
/// command, and while a read waits at the old leader. The read must not miss that command.
pub(super) async fn read_at_a_replaced_leader(cluster: &Cluster) {
    let (testbed, step) = (&cluster.testbed, Duration::from_millis(20));
    for _ in 0..5 {
        for node in NODES {
            cluster.commit_at(node).await;
        }
        let leader = cluster.leader().await;
        let outwards = links_to_peers(leader);
        let inwards = reversed(&outwards);
        let replies = testbed.hold_back(&inwards);
        let network = &testbed.network;
        let _requests = network.disturb_all(&inwards, Disturbance::HoldsBackRequests);
        // The followers store this command. Its late commit makes the old leader send appends without entries.
        let _unknown = cluster.propose(leader, step).await;
        let _outwards = testbed.hold_back(&outwards);
        let committed = cluster.commit_at((leader + 1) % NODES.len()).await;
        let old = cluster.process(leader).await;
        let read = old.run(async |node| timeout(PROPOSE_LIMIT, read_index(&node.raft)).await);
        let deliver = async {
            for link in replies {
                sleep(step).await;
                drop(link);
            }
        };
        if let (Some(Ok(Ok(index))), ()) = tokio::join!(read, deliver)
            && index < committed
        {
            let stale = format!("a read at {index} misses the command at {committed}");
            cluster.world.violation(stale);
        }
    }
    cluster.check().await;
}
