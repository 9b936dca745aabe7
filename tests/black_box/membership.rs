//! What the programs say about members, and how their processes end. The sequences of changes are in the scripts of the
//! simulation.

use std::time::Duration;

use faults::Rule;
use serde_json::{Value, json};
use tests::{Acquire, Cluster, SendAcquire, run_palisaded, until};

#[tokio::test]
async fn bad_membership_change_names_the_field() {
    let cluster = Cluster::pooled().await;
    let (http, id) = (cluster.http(0), cluster.node_id(0).await);
    let before = http.cluster().await["membership_version"].take();
    let post = async |what: &str, body| http.post(&format!("/v1/cluster/{what}"), &body).await;
    let address = |field: &str, value: &str| json!({"node_id": id, field: value});
    for (what, body, field) in [
        ("promote", json!({}), "node_id"),
        ("remove", json!({"node_id": "a", "now": true}), "now"),
        ("replace", json!({"old_node_id": "a"}), "new_node_id"),
        ("address", address("http_address", "x"), "http_address"),
        ("address", address("peer_address", "x"), "peer_address"),
        ("address", address("name", ""), "name"),
        ("transfer", json!({"to": "a"}), "to"),
        ("finish-change", json!({"force": true}), "force"),
        ("snapshot", json!({"all": true}), "all"),
    ] {
        let problem = post(what, body)
            .await
            .expect_problem(400, "invalid_request");
        assert_eq!(problem["field"], field, "{what}: {problem}");
    }
    let nothing = post("address", json!({"node_id": id})).await;
    nothing.expect_problem(400, "invalid_request");
    assert_eq!(http.cluster().await["membership_version"], before);
}

#[tokio::test]
async fn removed_node_ends_with_advice() {
    let mut cluster = Cluster::builder(1).start().await;
    let learner = cluster.join(&["--learner"]);
    cluster.wait_node_ready(learner).await;
    let body = json!({"node_id": cluster.node_id(learner).await});
    cluster
        .http(0)
        .post(lock_api::path::REMOVE, &body)
        .await
        .expect(200);
    cluster
        .wait_failure(learner, &["it was removed from cluster"])
        .await;
}

#[tokio::test]
async fn init_makes_no_second_cluster_after_the_first_node_has_lost_its_data() {
    let mut cluster = Cluster::builder(1).start().await;
    let second = cluster.join(&[]);
    cluster.wait_node_ready(second).await;
    let data = cluster.files(0).data.clone();
    let record = data.with_extension("cluster").join("members.json");
    until("it has recorded the members", async || record.exists()).await;
    cluster.kill9(0);
    std::fs::remove_dir_all(&data).unwrap();
    let (_, said) = run_palisaded(&format!("init --data-dir {}", data.display()), 2).await;
    let other = cluster.peer_address(second).to_string();
    assert!(said.contains(&other), "{said}");
    assert!(!data.exists());
}

#[tokio::test]
async fn may_stop_refuses_the_only_node_without_waiting() {
    let cluster = Cluster::builder(1).start().await;
    let line = "members may-stop n1 --wait 1h";
    let (answer, _) = cluster.run_palisade(line, 75).await;
    assert!(answer.starts_with("no: n1 is the only voter"), "{answer}");
    cluster.run_palisade("members may-stop n9", 2).await;
    let (status, _) = cluster.run_palisade("status --json", 0).await;
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["commits"], true);
    assert_eq!(status["may_fail"], 0);
}

#[tokio::test]
async fn members_compare_names_a_silent_member() {
    let mut cluster = Cluster::start().await;
    Acquire::new("job").granted(&cluster.http(0)).await;
    let (shown, _) = cluster.run_palisade("members compare", 0).await;
    assert!(shown.contains("lock tables at log index"), "{shown}");
    cluster.terminate(2).await;
    let (_, said) = cluster.run_palisade("members compare", 69).await;
    assert!(said.contains("no hash was received from n3"), "{said}");
}

#[tokio::test]
async fn status_names_the_timeout_for_long_round_trips() {
    let mut cluster = Cluster::builder(3)
        .arguments(["--election-timeout-ms", "1000"])
        .prepare();
    let links = cluster.link_peers();
    cluster.restart_all_and_wait().await;
    let delay = Rule::Delay {
        least: Duration::from_millis(640),
        jitter: Duration::ZERO,
    };
    links.set(0..3, delay);
    until("status names the setting", async || {
        let status = cluster.palisade("status").output().await.unwrap();
        String::from_utf8_lossy(&status.stdout).contains("increase election_timeout_ms")
    })
    .await;
}
