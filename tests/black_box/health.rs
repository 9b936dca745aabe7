//! Tests nodes that are alive but useless: disks that hang, links that drop large packets, and slow round trips.
//! `tests/operations/rehearse-sickness` has more such cases, with real packets and alerts.

use std::sync::Arc;
use std::time::Duration;

use faults::Rule;
use lock_api::path;
use parking_lot::Mutex;
use power_cut::{Cut, Fsync};
use serde_json::{Value, json};
use tests::{Acquire, Cluster, ClusterBuilder, Links, Load, eventually, others, until};

/// With the default, a busy machine would change the leader. With this, a stall counts after 4 s.
const STABLE_LEADER: [&str; 2] = ["--election-timeout-ms", "1000"];
const SMALL_ONLY: Rule = Rule::SmallOnly { max_bytes: 1_200 };

async fn start_with_disks() -> (Cluster, Vec<Cut>) {
    let disks = Arc::new(Mutex::new(Vec::new()));
    let of_nodes = disks.clone();
    let mut cluster = Cluster::builder(3)
        .arguments(STABLE_LEADER)
        .customise(move |files, command| {
            let disk = Cut::begin(&files.data, files.data.with_extension("kept")).unwrap();
            disk.env_for(command);
            of_nodes.lock().push(disk);
        })
        .prepare();
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_ready().await;
    let disks = disks.lock().clone();
    (cluster, disks)
}

async fn start_with_links(builder: ClusterBuilder) -> (Cluster, Links) {
    let mut cluster = builder.prepare();
    let links = cluster.link_peers();
    cluster.restart_all_and_wait().await;
    (cluster, links)
}

fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Waits until the node `asked` reports this sickness of the node `sick`, and returns the report.
async fn until_sick(cluster: &Cluster, asked: usize, sick: usize, sickness: &str) -> Value {
    eventually(sickness, async || {
        let health = cluster.http(asked).get(path::HEALTH).await.expect(200);
        let is_sick = health["members"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["name"] == name(sick) && it["sickness"] == sickness);
        (is_sick && health["commits"] == true).then_some(health)
    })
    .await
}

async fn assert_may_not_stop(cluster: &Cluster, node: usize, because_of: usize) {
    let line = format!("members may-stop {}", name(node));
    let (answer, _) = cluster.run_palisade(&line, 75).await;
    let reasons = answer.rsplit("would: ").next().unwrap();
    assert!(reasons.contains(&name(because_of)), "{answer}");
}

#[tokio::test]
async fn leader_whose_disk_hangs_is_replaced_and_named() {
    let (mut cluster, disks) = start_with_disks().await;
    let sick = cluster.leader().await;
    let held = cluster.take(sick, "held", 1).await;
    disks[sick].set_fsync(Fsync::Hang);
    let [first, second] = others(sick);
    let healthy = cluster.clients([first, second]);
    Acquire::new("job").granted_by_any(&healthy).await;
    cluster.leader_among(&[first, second]).await;
    cluster.until_logged(sick, &["the disk hangs"]).await;

    let health = until_sick(&cluster, first, sick, "disk_hangs").await;
    assert_eq!(health["may_fail"].as_u64().unwrap_or(0), 0);
    let unready = cluster.http(sick).get(path::READYZ).await.expect(503);
    assert!(unready["detail"].to_string().contains("disk"), "{unready}");
    let refused = Acquire::new("other").send(&cluster.http(sick)).await;
    assert_eq!(refused.expect(503)["outcome"], "not_applied");
    assert_may_not_stop(&cluster, first, sick).await;

    // The two nodes that are left answer, but commit nothing.
    cluster.kill9(first);
    let (status, _) = cluster.run_palisade("status", 69).await;
    assert!(status.contains("has a disk that hangs"), "{status}");
    disks[sick].set_fsync(Fsync::Honest);
    Acquire::new("again").granted_by_any(&healthy[1..]).await;
    held[0].assert_held(&cluster.http(second)).await;
}

#[tokio::test]
async fn idle_follower_whose_disk_hangs_is_not_relied_on() {
    for route in [path::TRANSFER, path::REMOVE] {
        let (cluster, disks) = start_with_disks().await;
        let leader = cluster.leader().await;
        let [sick, healthy] = others(leader);
        let (body, code) = if route == path::TRANSFER {
            let to = cluster.node_id(sick).await;
            (json!({"to_node_id": to}), "member_not_ready")
        } else {
            let node = cluster.node_id(healthy).await;
            (json!({"node_id": node}), "change_refused")
        };
        let line = format!("members may-stop {} --wait 2m", name(healthy));
        cluster.run_palisade(&line, 0).await;
        disks[sick].set_fsync(Fsync::Hang);
        let refused = cluster.http(leader).post(route, &body).await;
        assert_eq!(refused.code(), code, "{}", refused.body);
        assert_may_not_stop(&cluster, healthy, sick).await;
        disks[sick].set_fsync(Fsync::Honest);
        cluster.run_palisade(&line, 0).await;
    }
}

#[tokio::test]
async fn leader_that_commits_nothing_is_replaced() {
    let (cluster, links) = start_with_links(Cluster::builder(3).arguments(STABLE_LEADER)).await;
    let sick = cluster.leader().await;
    // Only the leader sends large messages, and only to these nodes.
    links.set(others(sick), SMALL_ONLY);
    let large = Acquire::new("large").with("value", "x".repeat(1_500));
    let unanswered = large.send(&cluster.http(sick).with_timeout_ms(300)).await;
    assert_ne!(unanswered.status, 200);
    let healthy = cluster.clients(others(sick));
    Acquire::new("job").granted_by_any(&healthy).await;
    let words = ["commits nothing", "gives up the leadership"];
    cluster.until_logged(sick, &words).await;
}

#[tokio::test]
async fn link_that_drops_large_packets_is_found_while_idle() {
    let (cluster, links) = start_with_links(Cluster::builder(3).arguments(STABLE_LEADER)).await;
    let leader = cluster.leader().await;
    let [sick, healthy] = others(leader);
    links.set([sick], SMALL_ONLY);
    until_sick(&cluster, healthy, sick, "drops_large_packets").await;
    assert_may_not_stop(&cluster, healthy, sick).await;
    links.mend();
    let line = format!("members may-stop {} --wait 2m", name(healthy));
    cluster.run_palisade(&line, 0).await;
}

/// Delays each direction by half of the round trip.
fn round_trip(ms: u64) -> Rule {
    Rule::Delay {
        least: Duration::from_millis(ms / 2),
        jitter: Duration::ZERO,
    }
}

#[tokio::test]
async fn round_trips_may_be_longer_than_the_heartbeat_interval() {
    // Heartbeats are sent every 250 ms.
    let (cluster, links) = start_with_links(Cluster::builder(3).arguments(STABLE_LEADER)).await;
    let term = async || cluster.http(0).cluster().await["term"].clone();
    let first_term = term().await;
    links.set(0..3, round_trip(400));
    // Let the leader's last quick confirmation, which lasts for 2 s, run out.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let nodes = cluster.clients(0..3);
    until("an idle node can read", async || {
        nodes[0].get(path::READYZ).await.status == 200
    })
    .await;
    Load::start(8, nodes).until_acknowledged(40).await;
    assert_eq!(term().await, first_term, "the leader has changed");
}

#[tokio::test]
async fn round_trips_beyond_the_election_timeout_name_the_setting() {
    let (cluster, links) = start_with_links(Cluster::builder(3)).await;
    links.set(0..3, round_trip(250));
    let advice = ["Raise election_timeout_ms"];
    cluster.until_logged(0, &advice).await;
    until("status names the setting", async || {
        let status = cluster.palisade("status").output().await.unwrap();
        String::from_utf8_lossy(&status.stdout).contains("raise election_timeout_ms")
    })
    .await;
}

#[tokio::test]
async fn may_stop_refuses_the_only_node_without_waiting() {
    let cluster = Cluster::builder(1).init().await;
    let line = "members may-stop n1 --wait 1h";
    let (answer, _) = cluster.run_palisade(line, 75).await;
    assert!(answer.starts_with("no: n1 is the only voter"), "{answer}");
    cluster.run_palisade("members may-stop n9", 2).await;
    let (status, _) = cluster.run_palisade("status --json", 0).await;
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["commits"], true);
    assert_eq!(status["may_fail"], 0);
}
