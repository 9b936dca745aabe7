//! Clusters in which some nodes are near each other, and others are far away.

use lock_api::path;
use raft_core::testbed::random;

use crate::scripted::*;

const FAR: Slow = Slow::RoundTrips(140);
/// Nodes have measured their round trips after this time.
const SETTLE_MS: u64 = 5_000;

async fn transfer_to(cluster: &Cluster, node: usize) {
    let transfer = json!({"to_node_id": cluster.node_id(node).await});
    cluster
        .at(node)
        .post(path::TRANSFER, &transfer)
        .await
        .expect(200);
}

async fn settle() {
    sleep(millis(SETTLE_MS) + random::millis(0..1_000)).await;
}

async fn findings(cluster: &Cluster) -> Value {
    cluster.at(0).view().await["verdict"]["findings"].take()
}

/// Fails the leader `rounds` times, by a crash or a hang, and returns how often one of the nodes `far` has won.
async fn count_distant_winners(
    cluster: &Cluster,
    far: &[usize],
    rounds: usize,
    hangs: bool,
) -> usize {
    let (all, mut count) = (cluster.running(), 0);
    let near = *all.iter().find(|node| !far.contains(node)).unwrap();
    let _far = cluster.slow_down(far, FAR);
    for _ in 0..rounds {
        settle().await;
        if far.contains(&cluster.leader().await) {
            transfer_to(cluster, near).await;
            settle().await;
        }
        let old = cluster.leader().await;
        if hangs {
            cluster.pause([old]).await;
        } else {
            cluster.kill([old]).await;
        }
        let new = within(seconds(3), "the election", cluster.leader_after(old)).await;
        count += usize::from(far.contains(&new));
        cluster.restart([old]).await;
    }
    count
}

#[test]
fn near_node_wins_19_of_20_elections_after_a_crash() {
    script(3, async |cluster| {
        let far = random::one_of(&NODES);
        assert!(count_distant_winners(cluster, &[far], 20, false).await <= 1);
    });
}

#[test]
fn near_node_wins_in_a_cluster_that_has_just_started() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [one, other] = others(leader);
        // The follower with the lower id has the first turn, unless it is known to be distant.
        let is_first = cluster.node_id(one).await.as_str() < cluster.node_id(other).await.as_str();
        let (far, near) = if is_first { (one, other) } else { (other, one) };
        let _far = cluster.slow_down(&[far], FAR);
        sleep(millis(2_500)).await;
        cluster.kill([leader]).await;
        let new = within(seconds(3), "the election", cluster.leader_after(leader)).await;
        assert_eq!(new, near);
    });
}

#[test]
fn near_node_takes_over_from_a_leader_that_hangs() {
    script(3, async |cluster| {
        // Voters take turns in the order of their ids, so each node is the distant one once.
        for far in NODES {
            assert_eq!(count_distant_winners(cluster, &[far], 2, true).await, 0);
        }
    });
}

#[test]
fn near_node_of_five_wins_after_a_crash() {
    script(3, async |cluster| {
        cluster.add_voter(0).await;
        cluster.add_voter(0).await;
        assert_eq!(count_distant_winners(cluster, &[0, 3], 6, false).await, 0);
    });
}

#[test]
fn near_majority_does_not_wait_for_distant_voters() {
    script(3, async |cluster| {
        cluster.add_voter(0).await;
        cluster.add_voter(0).await;
        let _far = cluster.slow_down(&[3, 4], Slow::RoundTrips(300));
        transfer_to(cluster, 3).await;
        sleep(seconds(10)).await;
        cluster.kill([3]).await;
        // It takes one and a half round trips to find out that the leader is gone. Two more would exceed this.
        let new = within(millis(800), "the election", cluster.leader_after(3)).await;
        assert!(NODES.contains(&new));
    });
}

#[test]
fn distant_node_wins_if_only_it_has_the_whole_log() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [near, far] = others(leader);
        let _far = cluster.slow_down(&[far], FAR);
        settle().await;
        let _cut = cluster.disturb_between([leader, near], Disturbance::HoldsBack);
        let held = cluster.at(leader).granted(&Acquire::new("job")).await;
        cluster.kill([leader]).await;
        let new = within(seconds(3), "the election", cluster.leader_after(leader)).await;
        assert_eq!(new, far);
        cluster.at(near).assert_holds(&held).await;
    });
}

#[test]
fn status_names_a_much_nearer_voter_and_the_leader_stays() {
    script(3, async |cluster| {
        let _far = cluster.slow_down(&[2], FAR);
        transfer_to(cluster, 2).await;
        cluster
            .at(0)
            .until_finding("distance", "palisade members transfer n")
            .await;
        sleep(seconds(60)).await;
        assert_eq!(cluster.leader().await, 2);

        // Without its neighbour, the near node would be no faster.
        cluster.kill([1]).await;
        settle().await;
        assert_eq!(findings(cluster).await, json!([]));

        cluster.restart([1]).await;
        transfer_to(cluster, 0).await;
        settle().await;
        assert_eq!(findings(cluster).await, json!([]));
    });
}

#[test]
fn equal_distances_and_a_short_delay_are_not_reported() {
    script(3, async |cluster| {
        let all_far = cluster.slow_down(&NODES, FAR);
        settle().await;
        assert_eq!(findings(cluster).await, json!([]));
        drop(all_far);
        settle().await;
        let _busy = cluster.slow_down(&[cluster.leader().await], FAR);
        sleep(seconds(2)).await;
        assert_eq!(findings(cluster).await, json!([]));
    });
}
