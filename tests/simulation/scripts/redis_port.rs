//! A Redis client moves to another node only if its connection closes, and its next one is refused.

use std::time::Duration;

use crate::scripted::*;

/// Asserts that a holder leaves `node` within `limit` after `fault`, and extends its key on another node.
async fn assert_holder_moves<T>(
    cluster: &Cluster,
    node: usize,
    limit: Duration,
    fault: impl FnOnce() -> T,
) {
    let (mut holder, idle) = (cluster.redis(node).await, cluster.redis(node).await);
    let mut elsewhere = cluster.redis(others(node)[0]).await;
    let extend = ["PEXPIRE", "job", "15000"];
    let set = holder.call(&["SET", "job", "mine", "NX", "PX", "15000"]);
    assert_eq!(set.await.unwrap(), "+OK");
    let fault = fault();
    let closed = until("the connections close", async || {
        holder.call(&extend).await.is_err() && !holder.state().is_open() && !idle.state().is_open()
    });
    within(limit, "the connections close", closed).await;
    assert!(!cluster.is_redis_open(node).await);
    assert_eq!(elsewhere.call(&extend).await.unwrap(), ":1");

    drop(fault);
    cluster.set_disk(node, Disk::Fast);
    until("the port opens", async || cluster.is_redis_open(node).await).await;
    let reply = cluster.redis(node).await.call(&extend).await;
    assert_eq!(reply.unwrap(), ":1");
}

#[test]
fn leader_closes_the_port_while_its_disk_hangs() {
    script(3, async |cluster| {
        let node = cluster.leader().await;
        assert_holder_moves(cluster, node, seconds(10), || {
            cluster.set_disk(node, Disk::Hangs)
        })
        .await;
    });
}

#[test]
fn follower_closes_the_port_while_its_disk_hangs() {
    script(3, async |cluster| {
        let [node, leader] = [others(cluster.leader().await)[0], cluster.leader().await];
        let _load = Load::start(cluster.at(leader));
        assert_holder_moves(cluster, node, seconds(10), || {
            cluster.set_disk(node, Disk::Hangs)
        })
        .await;
    });
}

#[test]
fn node_closes_the_port_while_it_is_partitioned() {
    script(3, async |cluster| {
        let partition =
            || [1, 2].map(|peer| cluster.disturb_between([0, peer], Disturbance::HoldsBack));
        assert_holder_moves(cluster, 0, seconds(6), partition).await;
    });
}

async fn assert_elections_close_no_connection(cluster: &Cluster) {
    for is_killed in [true, false] {
        cluster.at(0).take(&format!("before-{is_killed}"), 4).await;
        let leader = cluster.leader().await;
        let [first, second] = others(leader);
        let connections = [cluster.redis(first).await, cluster.redis(second).await];
        if is_killed {
            cluster.kill([leader]).await;
        } else {
            cluster.pause([leader]).await;
        }
        sleep(seconds(30)).await;
        for mut connection in connections {
            assert_eq!(connection.call(&["GET", "job"]).await.unwrap(), "$-1");
        }
        cluster.restart([leader]).await;
    }
}

#[test]
fn elections_close_no_connection() {
    script(3, assert_elections_close_no_connection);
}

#[test]
fn elections_on_slow_disks_close_no_connection() {
    script(3, async |cluster| {
        let _slow = cluster.slow_down(&NODES, Slow::Syncs(1_000));
        assert_elections_close_no_connection(cluster).await;
    });
}

#[test]
fn elections_with_a_long_timeout_close_no_connection() {
    script(3, async |cluster| {
        cluster.set_election_timeout_ms(3_000).await;
        assert_elections_close_no_connection(cluster).await;
    });
}
