//! Tests the bootstrap of a cluster, and the checks that prevent a second cluster from replacing the first.

use serde_json::Value;
use tests::{Acquire, Cluster, SendAcquire, run_palisaded, run_to_end, until};

use crate::backup::{back_up, restore};

const UNTIL: &str = "PALISADE_BOOTSTRAP_UNTIL";

async fn cluster_id(cluster: &Cluster, node: usize) -> Value {
    cluster.http(node).cluster().await["cluster_id"].clone()
}

#[tokio::test]
async fn wiped_node_joins_as_a_new_member() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    let founded = cluster_id(&cluster, 1).await;
    // The first node led the bootstrap.
    cluster.kill9(0);
    cluster.wipe(0);
    let founded = founded.as_str().unwrap();
    let advice = "remove that member first";
    cluster.restart(0);
    cluster
        .wait_failure(0, &[founded, "was erased", advice])
        .await;
    // Try several times, because a process can abort if it ends while it closes its database.
    for _ in 0..10 {
        cluster.restart(0);
        cluster.wait_failure(0, &[advice]).await;
    }
    cluster.run_palisade("members remove n1", 0).await;
    cluster.restart(0);
    for node in [0, 1, 2] {
        cluster.wait_node_ready(node).await;
        assert_eq!(cluster_id(&cluster, node).await, founded);
        held.assert_held(&cluster.http(node)).await;
    }
}

#[tokio::test]
async fn erased_node_gives_no_vote_for_its_old_member() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(2)).await;
    cluster.kill9_all();
    cluster.wipe(0);
    cluster.restart(0);
    // The node waits, names the missing peers, and serves no requests.
    let [second, third] = [1, 2].map(|node| cluster.peer_address(node).to_string());
    cluster
        .until_logged(0, &["waiting for", &second, &third])
        .await;
    let reply = Acquire::new("job").send(&cluster.http(0)).await;
    reply.expect_problem(503, "no_leader");

    cluster.restart(1);
    cluster.until_logged(0, &["waiting to be added"]).await;
    for node in [0, 1] {
        let http = cluster.http(node);
        let reply = http.with_timeout_ms(1_500).get("/readyz").await;
        reply.expect_problem(503, "no_leader");
    }

    cluster.restart(2);
    // The cluster still has a member with the node's name.
    assert_eq!(cluster.wait_end(0).await.code(), Some(1));
    cluster.wait_ready().await;
    held.assert_held(&cluster.http(1)).await;
}

#[tokio::test]
async fn bootstrap_names_the_peers_that_it_waits_for() {
    let mut cluster = Cluster::builder(3).prepare();
    cluster.restart(0);
    cluster.restart(1);
    let missing = cluster.peer_address(2).to_string();
    for node in [0, 1] {
        cluster.until_logged(node, &["waiting for", &missing]).await;
        let http = cluster.http(node);
        assert_eq!(http.get("/healthz").await.status, 200);
        for path in ["/readyz", "/v1/cluster", "/v1/locks?name=a"] {
            let problem = http.get(path).await.expect_problem(503, "no_leader");
            let detail = problem["detail"].as_str().unwrap();
            assert!(detail.contains("waiting for other nodes"), "{problem}");
        }
        let reply = Acquire::new("a").send(&http).await;
        reply.expect_problem(503, "no_leader");
    }
    cluster.restart(2);
    cluster.wait_ready().await;
    let ids = [0, 1, 2].map(|node| cluster_id(&cluster, node));
    let [first, second, third] = ids;
    let first = first.await;
    assert_eq!((second.await, third.await), (first.clone(), first));
}

#[tokio::test]
async fn bootstrap_waits_until_the_peer_lists_agree() {
    let mut cluster = Cluster::builder(3).prepare();
    let address = |node| cluster.peer_address(node).to_string();
    let list = |nodes: [usize; 3]| nodes.map(address).join(",");
    let (usual, reversed) = (list([0, 1, 2]), list([2, 1, 0]));
    cluster.set_variables(2..3, &[("PALISADE_INITIAL_PEERS", &reversed)]);
    cluster.launch().await;
    for (node, there, here) in [(0, &reversed, &usual), (2, &usual, &reversed)] {
        let said = format!("the initial peers differ: `{there}` there, `{here}` here");
        cluster.until_logged(node, &[&said]).await;
    }
    for node in 0..3 {
        let reply = cluster.http(node).get("/readyz").await;
        reply.expect_problem(503, "no_leader");
    }
    cluster.terminate(2).await;
    cluster.set_variables(2..3, &[]);
    cluster.restart(2);
    cluster.wait_ready().await;
}

#[tokio::test]
async fn restored_backup_makes_no_second_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start().await;
    let backup = back_up(&cluster.http(0), folder.path()).await;
    cluster.kill9_all();
    cluster.wipe(0);
    restore(&backup, &cluster.files(0).data, "--hold-ms 0", 0).await;
    cluster.restart_and_wait(0).await;
    // The operator has forgotten to delete the data of the other two nodes, so they still form the old cluster.
    cluster.restart(1);
    cluster.restart(2);
    for _ in 0..2 {
        cluster.wait_failure(0, &["two clusters"]).await;
        cluster.restart(0);
    }
    cluster.wait_end(0).await;
    cluster.wait_ready().await;

    // Somebody restores the backup on two nodes.
    cluster.kill9_all();
    for node in 0..3 {
        cluster.wipe(node);
    }
    for node in [0, 1] {
        restore(&backup, &cluster.files(node).data, "--hold-ms 0", 0).await;
    }
    cluster.restart_and_wait(0).await;
    cluster.restart(1);
    let advice = ["two clusters", "n1", "move the data of this node aside"];
    cluster.wait_failure(1, &advice).await;
    // Follow the advice in the message.
    cluster.wipe(1);
    cluster.restart_all_and_wait().await;
}

#[tokio::test]
async fn nodes_remember_their_cluster_with_and_without_bootstrap_until() {
    let mut cluster = Cluster::builder(3).prepare();
    cluster.set_variables(0..3, &[(UNTIL, "9999-12-30")]);
    cluster.restart_all_and_wait().await;
    until("all nodes remember their cluster", async || {
        let note = |node| cluster.files(node).data.with_extension("cluster");
        (0..3).all(|node| note(node).join("cluster_id").exists())
    })
    .await;
    for variables in [&[(UNTIL, "9999-12-30")][..], &[]] {
        cluster.kill9_all();
        cluster.set_variables(0..3, variables);
        for node in 0..3 {
            cluster.wipe(node);
            cluster.restart(node);
            let words = ["will not bootstrap a new cluster", "it belonged to cluster"];
            cluster.until_logged(node, &words).await;
        }
    }
}

#[tokio::test]
async fn init_is_rejected_if_the_volume_of_a_single_node_is_missing() {
    let mut cluster = Cluster::builder(1).start().await;
    let held = Acquire::new("job")
        .ttl_ms(600_000)
        .granted(&cluster.http(0))
        .await;
    let founded = cluster_id(&cluster, 0).await;
    let data = cluster.files(0).data.clone();
    let (marker, volume) = (
        data.with_extension("cluster"),
        data.with_extension("volume"),
    );
    let is_marked = async || marker.join("cluster_id").exists();
    until("the node writes its marker", is_marked).await;
    // A node that an earlier release has bootstrapped has none.
    cluster.terminate(0).await;
    std::fs::remove_dir_all(&marker).unwrap();
    cluster.restart_and_wait(0).await;
    until("the node writes its marker again", is_marked).await;
    cluster.terminate(0).await;

    let init = format!("init --data-dir {}", data.display());
    let (_, said) = run_palisaded(&init, 1).await;
    assert!(said.contains("start the node as it is"), "{said}");
    assert!(said.contains(founded.as_str().unwrap()), "{said}");
    std::fs::rename(&data, &volume).unwrap();
    let (_, said) = run_palisaded(&init, 2).await;
    assert!(said.contains("mount it") && !data.exists(), "{said}");
    std::fs::rename(&volume, &data).unwrap();
    cluster.restart_and_wait(0).await;
    assert_eq!(cluster_id(&cluster, 0).await, founded);
    held.assert_held(&cluster.http(0)).await;

    // Follow the advice for a new cluster.
    cluster.terminate(0).await;
    cluster.wipe(0);
    std::fs::remove_dir_all(&marker).unwrap();
    run_palisaded(&init, 0).await;
}

#[tokio::test]
async fn data_of_one_member_does_not_start_as_another() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(2)).await;
    cluster.terminate(1).await;
    cluster.terminate(2).await;
    cluster.wipe(1);
    let mut copy = tokio::process::Command::new("cp");
    copy.arg("-a")
        .args([&cluster.files(2).data, &cluster.files(1).data]);
    run_to_end(&mut copy, 0).await;
    // The original is stopped, so the copy cannot find it.
    cluster.restart(1);
    let advice = [
        "data directory of the member `n3`",
        "remove `n2` from the cluster",
    ];
    cluster.wait_failure(1, &advice).await;
    cluster.restart_and_wait(2).await;
    // Follow the advice in the message.
    cluster.wipe(1);
    cluster.run_palisade("members remove n2", 0).await;
    cluster.restart_and_wait(1).await;
    held.assert_held(&cluster.http(1)).await;
}

#[tokio::test]
async fn bootstrap_until_limits_when_a_cluster_begins() {
    let mut cluster = Cluster::builder(3).prepare();
    cluster.set_variables(0..3, &[(UNTIL, "2020-01-01T00:00:00Z")]);
    cluster.launch().await;
    for node in 0..3 {
        cluster
            .until_logged(node, &["allowed one until 2020-01-01"])
            .await;
    }
    for until in ["9999-12-29", "9999-12-30"] {
        cluster.set_variables(0..3, &[(UNTIL, until)]);
        for node in cluster.running() {
            cluster.terminate(node).await;
            cluster.wipe(node);
        }
        cluster.restart_all_and_wait().await;
    }
}

#[tokio::test]
async fn node_that_may_not_bootstrap_says_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let own = "serve --listen-peer 127.0.0.1:0 --advertise-peer 127.0.0.1:1";
    let not_alone = "cluster of this node alone";
    for (options, status, words) in [
        // `init` refuses peers. Otherwise each machine would have its own cluster, and each could grant the same lock.
        ("init --initial-peers 127.0.0.1:1,127.0.0.2:1", 2, not_alone),
        ("init --join 127.0.0.1:1,127.0.0.2:1", 2, not_alone),
        (
            own,
            1,
            "restore a backup. For a new node, give --initial-peers",
        ),
        (
            &format!("{own} --initial-peers 127.0.0.1:2"),
            1,
            "not among the initial peers",
        ),
        (
            &format!("{own} --initial-peers 127.0.0.1:1,127.0.0.1:2,127.0.0.1:2"),
            1,
            "listed twice",
        ),
        (
            &format!("{own} --initial-peers 127.0.0.1:1"),
            1,
            "a cluster of one; use `palisaded init`",
        ),
        (
            &format!("{own} --join 127.0.0.1:1"),
            1,
            "a member to join through",
        ),
        (&format!("{own} --auth-file /nowhere"), 2, "/nowhere"),
        ("serve --no-such-flag", 2, "--no-such-flag"),
        ("serve --listen-peer 0.0.0.0:0", 2, "--insecure"),
    ] {
        let line = format!(
            "{options} --listen-http 127.0.0.1:0 --data-dir {}",
            data.display()
        );
        let (_, said) = run_palisaded(&line, status).await;
        assert!(said.contains(words), "{options}: {said}");
        assert!(words != not_alone || !data.exists(), "{options}");
    }
}
