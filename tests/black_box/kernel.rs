//! One test with real processes for each claim about the kernel on which the simulation relies. What nodes do under these
//! faults, and how quickly, is in the scripts of the simulation.

use faults::Rule;
use lock_api::path;
use nix::sys::signal::Signal;
use power_cut::Fsync;
use serde_json::{Value, json};
use tests::raw::{RawConnection, post_json};
use tests::{Acquire, Cluster, Granted, Http, SendAcquire, others, until};
use tokio::task::JoinHandle;

use crate::storage_faults::Shims;

#[tokio::test]
async fn port_of_a_killed_leader_refuses_connections() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    let leader = cluster.leader().await;
    cluster.kill9(leader);
    until("a follower sees that the leader is gone", async || {
        let has_seen = |node| cluster.log(node).contains("process or machine is gone");
        others(leader).into_iter().any(has_seen)
    })
    .await;
    let nodes = cluster.clients(others(leader));
    Acquire::new("next").granted_by_any(&nodes).await;
    held.assert_held(&nodes[0]).await;
}

/// Sends the request to one node after the other, in the background. Returns once `other` shows it in the queue.
async fn queue_up(request: &Acquire, nodes: Vec<Http>, other: &Http) -> JoinHandle<Granted> {
    let asking = request.clone();
    let waiting = tokio::spawn(async move { asking.granted_by_any(&nodes).await });
    request.seen_queued(other).await;
    waiting
}

#[tokio::test]
async fn everything_is_as_it_was_after_kill9_of_all_nodes() {
    let mut cluster = Cluster::start().await;
    let gone = Acquire::new("gone").granted(&cluster.http(0)).await;
    gone.release(&cluster.http(0)).await.expect(200);
    let open = json!({"lease": tests::new_secret(), "ttl_ms": 60_000, "owner": "batch"});
    cluster.http(1).post("/v1/leases", &open).await.expect(200);
    let secret = open["lease"].as_str().unwrap();
    for lock in ["a", "b"] {
        let request = Acquire::new(lock).on_lease(secret);
        request.granted(&cluster.http(1)).await;
    }
    let held = Acquire::new("job")
        .with("value", "10.0.0.1:80")
        .with("owner", "billing")
        .granted(&cluster.http(2))
        .await;
    let mut waiting = Vec::new();
    for waiter in 0..4 {
        let request = Acquire::new("job").wait_ms(120_000);
        let nodes = cluster.clients([waiter % 3, (waiter + 1) % 3, (waiter + 2) % 3]);
        waiting.push(queue_up(&request, nodes, &cluster.http(0)).await);
    }
    let before = cluster.http(0).state().await;

    cluster.kill9_all();
    cluster.restart_all_and_wait().await;
    for node in 0..3 {
        assert_eq!(cluster.http(node).state().await, before, "n{}", node + 1);
    }
    let http = cluster.http(1);
    assert_eq!(gone.release(&http).await.expect(200)["was_held"], false);
    held.renew(&http).await.expect(200);
    assert_eq!(held.release(&http).await.expect(200)["was_held"], true);
    let mut last = held.token;
    for waiter in waiting {
        let granted = waiter.await.unwrap();
        assert!(granted.token > last, "{} after {last}", granted.token);
        last = granted.token;
        assert_eq!(granted.release(&http).await.expect(200)["was_held"], true);
    }
}

#[tokio::test]
async fn paused_node_gets_the_requests_that_came_meanwhile() {
    let mut cluster = Cluster::start().await;
    let paused = cluster.follower().await;
    cluster.stop(paused);
    let request = Acquire::new("job");
    let mut connection = RawConnection::open(cluster.http_address(paused))
        .await
        .unwrap();
    let late = post_json(path::ACQUIRE, request.body.to_string().as_bytes());
    connection.send(&late).await.unwrap();
    let granted = request
        .granted_by_any(&cluster.clients(others(paused)))
        .await;
    cluster.cont(paused);
    // The node may first have to find its leader again.
    let answer: Value = serde_json::from_slice(&connection.receive().await.unwrap().body).unwrap();
    assert!(
        answer["token"] == granted.token || answer["retryable"] == true,
        "{answer}"
    );
    cluster.wait_node_ready(paused).await;
    granted.assert_held(&cluster.http(paused)).await;
}

fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Waits until `palisade` says that `node` may not stop, because of the sickness of another node.
async fn until_may_not_stop(cluster: &Cluster, node: usize, because_of: usize, sickness: &str) {
    until(sickness, async || {
        let line = format!("members may-stop {}", name(node));
        let output = cluster.palisade(&line).output().await.unwrap();
        let answer = String::from_utf8_lossy(&output.stdout);
        let reason = format!("{} {sickness}", name(because_of));
        output.status.code() == Some(75) && answer.contains(&reason)
    })
    .await;
}

#[tokio::test]
async fn node_whose_fsync_hangs_still_answers() {
    let shims = Shims::default();
    let mut cluster = shims.cluster().start().await;
    let unhealthy = cluster.leader().await;
    let [first, second] = others(unhealthy);
    let held = cluster.take(unhealthy, "held", 1).await;
    shims.of(&cluster, unhealthy).set_fsync(Fsync::Hang);
    cluster
        .until_logged(unhealthy, &["the disk is stalled"])
        .await;
    until_may_not_stop(&cluster, first, unhealthy, "has a stalled disk").await;

    // The two nodes that are left answer, but commit nothing.
    cluster.kill9(first);
    until("status names the disk", async || {
        let status = cluster.palisade("status").output().await.unwrap();
        let shown = String::from_utf8_lossy(&status.stdout);
        status.status.code() == Some(69) && shown.contains("has a stalled disk")
    })
    .await;
    shims.of(&cluster, unhealthy).set_fsync(Fsync::Honest);
    let nodes = cluster.clients([second]);
    Acquire::new("again").granted_by_any(&nodes).await;
    held[0].assert_held(&nodes[0]).await;
}

#[tokio::test]
async fn node_whose_fsync_hangs_ends_after_sigterm() {
    let shims = Shims::default();
    let mut cluster = shims.cluster().start().await;
    let leader = cluster.leader().await;
    let [unhealthy, _] = others(leader);
    shims.of(&cluster, unhealthy).set_fsync(Fsync::Hang);
    cluster.take(leader, "job", 1).await;
    cluster
        .until_logged(unhealthy, &["the disk is stalled"])
        .await;
    tests::send_signal(cluster.pid(unhealthy), Signal::SIGTERM);
    cluster
        .wait_failure(unhealthy, &["has not stopped within"])
        .await;
}

/// `tests/campaigns/operations/nights` has this case with real packets, too.
#[tokio::test]
async fn small_mtu_blocks_only_connections_with_large_messages() {
    let mut cluster = Cluster::builder(3).prepare();
    let links = cluster.link_peers();
    cluster.restart_all_and_wait().await;
    let [unhealthy, healthy] = others(cluster.leader().await);
    links.set([unhealthy], Rule::SmallOnly { max_bytes: 1_200 });
    until_may_not_stop(
        &cluster,
        healthy,
        unhealthy,
        "has a network link that drops large packets",
    )
    .await;
    links.mend();
    let line = format!("members may-stop {} --wait 2m", name(healthy));
    cluster.run_palisade(&line, 0).await;
}
