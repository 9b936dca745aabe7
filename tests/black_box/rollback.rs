//! Tests disks that go back in time, as when a virtual machine is restored from a snapshot. Acknowledged changes may be
//! lost then. But nodes that differ never keep running side by side, and fencing tokens do not fall.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use lock_api::path;
use serde_json::json;
use tests::{Acquire, Cluster, Granted, Scrape, holder, others, run_palisaded, until};

use crate::storage_faults::files;

const CONTRADICTS: &str = "this node's data contradicts the cluster's";

/// The files of a node at one moment.
struct DiskSnapshot {
    node: usize,
    files: BTreeMap<PathBuf, Vec<u8>>,
}

impl DiskSnapshot {
    fn take(cluster: &mut Cluster, node: usize) -> Self {
        cluster.stop(node);
        let files = files(&cluster.files(node).data);
        cluster.cont(node);
        Self { node, files }
    }

    /// The node must have ended.
    fn restore(&self, cluster: &mut Cluster) {
        cluster.wipe(self.node);
        for (path, bytes) in &self.files {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }
}

async fn take_job(cluster: &Cluster, owner: &str) -> Granted {
    let request = Acquire::new("job").with("owner", owner).ttl_ms(600_000);
    request
        .granted_by_any(&cluster.clients(cluster.running()))
        .await
}

/// Commits more entries. After them, the running nodes have stored that the earlier entries are committed.
async fn take_other_locks(cluster: &Cluster, name: &str, count: usize) {
    let nodes = cluster.clients(cluster.running());
    for number in 0..count {
        let request = Acquire::new(&format!("{name}-{number}"));
        request.granted_by_any(&nodes).await;
    }
    cluster.wait_ready().await;
}

async fn assert_tables_are_equal(cluster: &Cluster) {
    until("all members have the same hash", async || {
        let reply = cluster.http(0).post(path::COMPARE, &json!({})).await;
        let hashes: Vec<_> = reply.body["members"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|it| it["hash"].as_str())
            .collect();
        assert!(hashes.iter().all(|it| *it == hashes[0]), "{hashes:?}");
        hashes.len() == cluster.len()
    })
    .await;
}

/// Starts `node`, which has alice's grant, beside two nodes that have granted the same lock to bob.
async fn assert_stops_for_good(cluster: &mut Cluster, node: usize) {
    cluster.restart(node);
    let advice = [CONTRADICTS, "Disk snapshots"];
    cluster.wait_failure(node, &advice).await;
    for other in others(node) {
        cluster
            .until_logged(other, &["this member has stopped"])
            .await;
        cluster.until_logged(other, &["granted twice"]).await;
        cluster.wait_node_ready(other).await;
        assert_eq!(
            holder(&cluster.http(other).lock("job").await)["owner"],
            "bob"
        );
    }
    cluster.restart(node);
    cluster.wait_failure(node, &advice).await;
    assert!(!cluster.new_log(node).contains("serving"));
    let data = cluster.files(node).data.display().to_string();
    let (_, said) = run_palisaded(&format!("verify --data-dir {data}"), 1).await;
    assert!(advice.iter().all(|words| said.contains(words)), "{said}");
    // The directory has the only copy of alice's grant.
    let backup = cluster.folder().join("lost.backup").display().to_string();
    run_palisaded(&format!("backup --data-dir {data} {backup}"), 0).await;
}

#[tokio::test]
async fn node_stops_if_the_leader_lacks_its_entries() {
    let mut cluster = Cluster::start().await;
    let first = cluster.leader().await;
    let [down, rolled_back] = others(first);
    let snapshot = DiskSnapshot::take(&mut cluster, rolled_back);
    cluster.kill9(down);
    let alice = take_job(&cluster, "alice").await;
    take_other_locks(&cluster, "before", 10).await;
    cluster.kill9_all();
    snapshot.restore(&mut cluster);
    cluster.restart(down);
    cluster.restart(rolled_back);
    cluster.wait_ready().await;
    assert!(take_job(&cluster, "bob").await.token > alice.token);
    assert_stops_for_good(&mut cluster, first).await;
}

/// The rolled-back nodes elect a leader in a term that has had one. So the log ids alone often show nothing.
#[tokio::test]
async fn node_stops_if_a_term_is_used_twice() {
    for later_entries in [0, 30] {
        let mut cluster = Cluster::start().await;
        let kept = cluster.leader().await;
        let snapshots = others(kept).map(|node| DiskSnapshot::take(&mut cluster, node));
        cluster.terminate(kept).await;
        cluster.restart_and_wait(kept).await;
        let alice = take_job(&cluster, "alice").await;
        take_other_locks(&cluster, "before", 10).await;
        cluster.kill9_all();
        for snapshot in &snapshots {
            snapshot.restore(&mut cluster);
            cluster.restart(snapshot.node);
        }
        cluster.wait_ready().await;
        assert!(take_job(&cluster, "bob").await.token > alice.token);
        take_other_locks(&cluster, "after", later_entries).await;
        assert_stops_for_good(&mut cluster, kept).await;
    }
}

#[tokio::test]
async fn rolled_back_follower_catches_up() {
    for other_is_down in [false, true] {
        let mut cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        let [rolled_back, other] = others(leader);
        let snapshot = DiskSnapshot::take(&mut cluster, rolled_back);
        let alice = take_job(&cluster, "alice").await;
        take_other_locks(&cluster, "before", 10).await;
        cluster.kill9(rolled_back);
        snapshot.restore(&mut cluster);
        if other_is_down {
            cluster.kill9(other);
        }
        cluster.restart_and_wait(rolled_back).await;
        alice.assert_held(&cluster.http(rolled_back)).await;
        take_other_locks(&cluster, "after", 1).await;
        cluster.restart_all_and_wait().await;
        assert_tables_are_equal(&cluster).await;
    }
}

#[tokio::test]
async fn leader_reports_a_rolled_back_follower() {
    // With these timeouts, no other election comes between.
    let timeouts = ["--election-timeout-ms", "3000"];
    let mut cluster = Cluster::builder(3).arguments(timeouts).start().await;
    let leader = cluster.leader().await;
    let [rolled_back, _] = others(leader);
    let snapshot = DiskSnapshot::take(&mut cluster, rolled_back);
    take_other_locks(&cluster, "before", 10).await;
    cluster.kill9(rolled_back);
    snapshot.restore(&mut cluster);
    cluster.restart(rolled_back);
    cluster
        .until_logged(leader, &["has lost log entries"])
        .await;
    let scrape = Scrape::of(&cluster.http(leader)).await;
    assert_eq!(
        scrape.get("raft_rolled_back_followers_total", &[]),
        Some(1.0)
    );
}

#[tokio::test]
async fn fencing_tokens_rise_after_all_disks_go_back() {
    let mut cluster = Cluster::start().await;
    let snapshots = [0, 1, 2].map(|node| DiskSnapshot::take(&mut cluster, node));
    take_other_locks(&cluster, "before", 10).await;
    let alice = take_job(&cluster, "alice").await;
    cluster.kill9_all();
    for snapshot in &snapshots {
        snapshot.restore(&mut cluster);
    }
    cluster.restart_all_and_wait().await;
    assert!(take_job(&cluster, "bob").await.token > alice.token);
    assert_tables_are_equal(&cluster).await;
}

#[tokio::test]
async fn members_compare_names_a_silent_member() {
    let mut cluster = Cluster::start().await;
    take_job(&cluster, "alice").await;
    let (shown, _) = cluster.run_palisade("members compare", 0).await;
    assert!(shown.contains("lock tables at log index"), "{shown}");
    cluster.terminate(2).await;
    let (_, said) = cluster.run_palisade("members compare", 69).await;
    assert!(said.contains("no hash has come from n3"), "{said}");
}
