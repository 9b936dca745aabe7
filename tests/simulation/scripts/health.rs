//! Nodes that are alive but useless: disks that hang, and links that drop large packets.

use std::time::Duration;

use lock_api::path;

use crate::scripted::*;

/// A stall counts after 3 s. Then the followers must notice that the leader is silent, and elect another one.
const TIME_TO_REPLACE: Duration = seconds(6);
const SMALL_MTU: Disturbance = Disturbance::PassesOnly(1_200);

async fn health(client: &Client) -> Value {
    client.get(path::HEALTH).await.expect(200)
}

/// Waits until the client's node reports this sickness, and that no further node may fail.
async fn until_unhealthy(client: &Client, unhealthy: usize, sickness: &str) {
    until(sickness, async || {
        let health = health(client).await;
        let is_it =
            |it: &Value| it["name"] == format!("n{unhealthy}") && it["sickness"] == sickness;
        let is_named = health["members"].as_array().unwrap().iter().any(is_it);
        is_named && health["commits"] == true && health["may_fail"].as_u64().unwrap_or(0) == 0
    })
    .await;
}

async fn until_healthy(client: &Client) {
    until("a node may fail", async || {
        health(client).await["may_fail"] == 1
    })
    .await;
}

/// Asserts that the other nodes soon grant a lock without this leader.
async fn assert_is_replaced(cluster: &Cluster, unhealthy: usize) {
    let client = cluster.among(others(unhealthy)).with_timeout(millis(500));
    let replaced = async { tokio::join!(client.take("job", 1), cluster.leader_after(unhealthy)) };
    within(TIME_TO_REPLACE, "the leader is replaced", replaced).await;
    assert!(cluster.log(unhealthy).contains("steps down as leader"));
}

#[test]
fn leader_whose_disk_hangs_is_replaced_and_named() {
    script(3, async |cluster| {
        let unhealthy = cluster.leader().await;
        let [first, second] = others(unhealthy);
        let held = cluster.at(unhealthy).granted(&Acquire::new("held")).await;
        cluster.set_disk(unhealthy, Disk::Hangs);
        assert_is_replaced(cluster, unhealthy).await;
        assert!(cluster.log(unhealthy).contains("the disk is stalled"));
        until_unhealthy(&cluster.at(first), unhealthy, "disk_hangs").await;
        let unready = cluster.at(unhealthy).get(path::READYZ).await.expect(503);
        assert!(unready["detail"].to_string().contains("disk"), "{unready}");
        let refused = cluster.at(unhealthy).acquire(&Acquire::new("other")).await;
        assert_eq!(refused.expect(503)["outcome"], "not_applied");

        // The two nodes that are left answer, but commit nothing.
        cluster.kill([first]).await;
        let client = cluster.at(second);
        assert_ne!(health(&client).await["commits"], true);
        cluster.set_disk(unhealthy, Disk::Fast);
        within(seconds(10), "a grant", client.take("again", 1)).await;
        client.assert_holds(&held).await;
    });
}

#[test]
fn leader_whose_followers_store_nothing_refuses_and_ends_no_lease() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(leader);
        let request = Acquire::new("held").with("ttl_ms", 5_000);
        let held = client.granted(&request).await;
        let set_disks = |disk| others(leader).map(|node| cluster.set_disk(node, disk));
        // Such followers still answer heartbeats.
        set_disks(Disk::Hangs);
        sleep(seconds(10)).await;
        let refused = client.acquire(&Acquire::new("other")).await;
        assert_eq!(refused.expect(503)["outcome"], "not_applied");
        set_disks(Disk::Fast);
        within(seconds(3), "a grant", client.take("again", 1)).await;
        client.assert_holds(&held).await;
    });
}

/// Asserts that the leader refuses a change that relies on a follower whose disk has just begun to hang.
async fn assert_hanging_disk_prevents(
    cluster: &Cluster,
    unhealthy: usize,
    path: &str,
    body: Value,
    code: &str,
) {
    let client = cluster.at(cluster.leader().await);
    until_healthy(&client).await;
    cluster.set_disk(unhealthy, Disk::Hangs);
    client.post(path, &body).await.expect_problem(409, code);
    until_unhealthy(&client, unhealthy, "disk_hangs").await;
    cluster.set_disk(unhealthy, Disk::Fast);
    until_healthy(&client).await;
}

#[test]
fn idle_follower_whose_disk_hangs_gets_no_leadership() {
    script(3, async |cluster| {
        let [unhealthy, _] = others(cluster.leader().await);
        let body = json!({"to_node_id": cluster.node_id(unhealthy).await});
        assert_hanging_disk_prevents(cluster, unhealthy, path::TRANSFER, body, "member_not_ready")
            .await;
    });
}

#[test]
fn idle_follower_whose_disk_hangs_keeps_the_other_from_leaving() {
    script(3, async |cluster| {
        let [unhealthy, healthy] = others(cluster.leader().await);
        let body = json!({"node_id": cluster.node_id(healthy).await});
        assert_hanging_disk_prevents(cluster, unhealthy, path::REMOVE, body, "change_refused")
            .await;
    });
}

#[test]
fn leader_that_commits_nothing_is_replaced() {
    script(3, async |cluster| {
        let unhealthy = cluster.leader().await;
        let _small = cluster.disturb_from(unhealthy, SMALL_MTU);
        let large = Acquire::new("large").with("value", "x".repeat(1_500));
        let unanswered = cluster
            .at(unhealthy)
            .with_timeout(millis(300))
            .acquire(&large)
            .await;
        assert_eq!(unanswered.text("outcome"), "unknown");
        assert_is_replaced(cluster, unhealthy).await;
        assert!(cluster.log(unhealthy).contains("commits nothing"));
    });
}

#[test]
fn link_that_drops_large_packets_is_found_while_idle() {
    script(3, async |cluster| {
        let [unhealthy, healthy] = others(cluster.leader().await);
        let (small, client) = (
            cluster.disturb_to(unhealthy, SMALL_MTU),
            cluster.at(healthy),
        );
        until_unhealthy(&client, unhealthy, "drops_large_packets").await;
        drop(small);
        until_healthy(&client).await;
    });
}

#[test]
fn all_nodes_give_the_leaders_verdict_if_one_link_is_cut() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [first, second] = others(leader);
        for link in [[first, second], [leader, second]] {
            until_healthy(&cluster.at(leader)).await;
            let _cut = cluster.disturb_between(link, Disturbance::HoldsBack);
            sleep(seconds(15)).await;
            let verdict = cluster
                .at(leader)
                .until_finding("network", "each other")
                .await;
            for client in [leader, first, second].map(|node| cluster.at(node)) {
                assert_eq!(client.view().await["verdict"], verdict);
                assert_eq!(health(&client).await["verdict"], verdict);
                assert_eq!(client.metric("palisade_verdict_may_fail").await, Some(0.0));
            }
            assert_eq!(
                cluster.at(leader).metric("raft_spare_voters").await,
                Some(0.0)
            );
        }
    });
}
