//! Nodes that are alive but useless: disks that hang, and links that drop large packets.

use std::time::Duration;

use lock_api::path;

use crate::simulation::scripted::*;

/// A stall counts after 3 s. Then the followers must notice that the leader is silent, and elect another one.
const TIME_TO_REPLACE: Duration = seconds(6);
const SMALL_MTU: Disturbance = Disturbance::PassesOnly(1_200);

async fn health(client: &Client) -> Value {
    client.get(path::HEALTH).await.expect(200)
}

/// Waits until the client's node reports this sickness, and that no further node may fail.
async fn until_sick(client: &Client, sick: usize, sickness: &str) {
    until(sickness, async || {
        let health = health(client).await;
        let is_it = |it: &Value| it["name"] == format!("n{sick}") && it["sickness"] == sickness;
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
async fn assert_is_replaced(cluster: &Cluster, sick: usize) {
    let client = cluster.among(others(sick)).with_timeout(millis(500));
    let replaced = async { tokio::join!(client.take("job", 1), cluster.leader_after(sick)) };
    within(TIME_TO_REPLACE, "the leader is replaced", replaced).await;
    assert!(cluster.log(sick).contains("gives up the leadership"));
}

#[test]
fn leader_whose_disk_hangs_is_replaced_and_named() {
    script(3, async |cluster| {
        let sick = cluster.leader().await;
        let [first, second] = others(sick);
        let held = cluster.at(sick).granted(&Acquire::new("held")).await;
        cluster.set_disk(sick, Disk::Hangs);
        assert_is_replaced(cluster, sick).await;
        assert!(cluster.log(sick).contains("the disk hangs"));
        until_sick(&cluster.at(first), sick, "disk_hangs").await;
        let unready = cluster.at(sick).get(path::READYZ).await.expect(503);
        assert!(unready["detail"].to_string().contains("disk"), "{unready}");
        let refused = cluster.at(sick).acquire(&Acquire::new("other")).await;
        assert_eq!(refused.expect(503)["outcome"], "not_applied");

        // The two nodes that are left answer, but commit nothing.
        cluster.kill([first]).await;
        let client = cluster.at(second);
        assert_ne!(health(&client).await["commits"], true);
        cluster.set_disk(sick, Disk::Fast);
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
    sick: usize,
    path: &str,
    body: Value,
    code: &str,
) {
    let client = cluster.at(cluster.leader().await);
    until_healthy(&client).await;
    cluster.set_disk(sick, Disk::Hangs);
    client.post(path, &body).await.expect_problem(409, code);
    until_sick(&client, sick, "disk_hangs").await;
    cluster.set_disk(sick, Disk::Fast);
    until_healthy(&client).await;
}

#[test]
fn idle_follower_whose_disk_hangs_gets_no_leadership() {
    script(3, async |cluster| {
        let [sick, _] = others(cluster.leader().await);
        let body = json!({"to_node_id": cluster.node_id(sick).await});
        assert_hanging_disk_prevents(cluster, sick, path::TRANSFER, body, "member_not_ready").await;
    });
}

#[test]
fn idle_follower_whose_disk_hangs_keeps_the_other_from_leaving() {
    script(3, async |cluster| {
        let [sick, healthy] = others(cluster.leader().await);
        let body = json!({"node_id": cluster.node_id(healthy).await});
        assert_hanging_disk_prevents(cluster, sick, path::REMOVE, body, "change_refused").await;
    });
}

#[test]
fn leader_that_commits_nothing_is_replaced() {
    script(3, async |cluster| {
        let sick = cluster.leader().await;
        let _small = cluster.disturb_from(sick, SMALL_MTU);
        let large = Acquire::new("large").with("value", "x".repeat(1_500));
        let unanswered = cluster
            .at(sick)
            .with_timeout(millis(300))
            .acquire(&large)
            .await;
        assert_eq!(unanswered.text("outcome"), "unknown");
        assert_is_replaced(cluster, sick).await;
        assert!(cluster.log(sick).contains("commits nothing"));
    });
}

#[test]
fn link_that_drops_large_packets_is_found_while_idle() {
    script(3, async |cluster| {
        let [sick, healthy] = others(cluster.leader().await);
        let (small, client) = (cluster.disturb_to(sick, SMALL_MTU), cluster.at(healthy));
        until_sick(&client, sick, "drops_large_packets").await;
        drop(small);
        until_healthy(&client).await;
    });
}
