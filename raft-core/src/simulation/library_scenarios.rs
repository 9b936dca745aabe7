//! Scenarios that test the library itself. They say nothing about a state machine.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::type_config::TypeConfigExt;

use super::clients::PROPOSE_LIMIT;
use super::cluster::Cluster;
use super::virtual_time::C;
use super::world::nodes;
use crate::consensus::reads::read_index;
use crate::types::NodeId;

/// A leader stops before it has applied its first entry, while a proposal waits for it.
pub(super) async fn stop_a_leader_that_has_applied_nothing(cluster: &mut Cluster) {
    let first = cluster.leader().await;
    for node in nodes() {
        let process = cluster.process(node);
        process.disk_hangs.store(true, Ordering::Relaxed);
    }
    cluster.crash(first).await;
    let next = cluster.leader().await;
    let process = cluster.process(next);
    let proposal = C::spawn(async move { process.propose(1, PROPOSE_LIMIT).await });
    C::sleep(PROPOSE_LIMIT / 10).await;
    cluster.crash(next).await;
    let result = proposal.await.unwrap();
    cluster.world.note(format_args!("answered {result:?}"));
    C::sleep(PROPOSE_LIMIT).await;
}

/// Makes a proposal on a leader that has long been partitioned from the other nodes.
pub(super) async fn propose_to_a_leader_that_is_cut_off(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    cluster.world.isolate(leader, &nodes());
    C::sleep(PROPOSE_LIMIT).await;
    cluster.world.note("here it comes");
    let result = cluster.process(leader).propose(1, PROPOSE_LIMIT).await;
    cluster.world.note(format_args!("answered {result:?}"));
}

/// Cuts a leader off while acknowledgements are on their way to it. They arrive after the next leader has committed a
/// command, and while a read waits at the old leader. The read must not miss that command.
pub(super) async fn read_at_a_replaced_leader(cluster: &mut Cluster) {
    let world = cluster.world.clone();
    let step = Duration::from_millis(20);
    for _ in 0..5 {
        cluster.commit_at(NodeId(1)).await;
        let old = cluster.process(cluster.leader().await);
        let leader = old.endpoint.node;
        let followers: Vec<NodeId> = nodes().into_iter().filter(|node| *node != leader).collect();
        let links = followers.iter().map(|follower| (*follower, leader));
        world.state().held_replies.extend(links);
        // The followers store this command. Its late commit makes the old leader send appends without entries.
        let command = cluster.clients.outcomes().next();
        let proposed = old.propose(command, step).await;
        cluster.clients.outcomes().add(command, &proposed);
        world.isolate(leader, &nodes());
        let committed = cluster.commit_at(followers[0]).await;
        let read = C::spawn(async move { read_index(&old.raft).await });
        for follower in followers {
            C::sleep(step).await;
            world.state().held_replies.remove(&(follower, leader));
        }
        if let Ok(index) = read.await.unwrap()
            && index < committed
        {
            world.violation(format!(
                "a read at {index} misses the command at {committed}"
            ));
        }
        cluster.heal().await;
        cluster.settle().await;
    }
    cluster.finish(Vec::new()).await;
}
