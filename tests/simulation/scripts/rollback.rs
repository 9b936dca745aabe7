//! Disks go back in time, as when a virtual machine is restored from a snapshot. Acknowledged changes may be lost then.
//! But nodes that differ never keep running side by side, and fencing tokens do not fall.

use lock_api::path;
use lock_service::simulated::Soundness;

use crate::scripted::*;

const ADVICE: [&str; 2] = [
    "this node's data has diverged from the cluster's",
    "Disk snapshots",
];

/// Acquires the lock `job`, and commits more entries. After them, the running nodes have stored that the grant is
/// committed.
async fn take_job(cluster: &Cluster, owner: &str, later_entries: usize) -> Grant {
    let client = cluster.among(cluster.running());
    let grant = client
        .granted(&Acquire::new("job").with("owner", owner))
        .await;
    client.take(owner, later_entries).await;
    cluster.until_ready(cluster.running()).await;
    grant
}

/// Kills all nodes while alice holds a lock that a majority will forget. The oracle then only checks the fencing tokens.
async fn kill_all_after_a_grant(cluster: &Cluster) {
    let alice = take_job(cluster, "alice", 10).await;
    cluster.at(0).give_up(&alice);
    cluster.kill(NODES).await;
}

async fn assert_tables_are_equal(cluster: &Cluster) {
    let compared = cluster
        .at(0)
        .post(path::COMPARE, &json!({}))
        .await
        .expect(200);
    let hashes = NODES.map(|member| &compared["members"][member]["hash"]);
    assert!(
        hashes[0].is_string() && hashes == [hashes[0]; 3],
        "{compared}"
    );
}

/// Starts `node`, which has alice's grant, beside two nodes that have granted the same lock to bob.
async fn assert_stops_for_good(cluster: &Cluster, node: usize) {
    cluster
        .assert_fails(node, &ADVICE, cluster.run([node]))
        .await;
    for other in others(node) {
        cluster.until_logged(other, "this member has stopped").await;
        cluster.until_logged(other, "granted twice").await;
        assert_eq!(holder(&cluster.at(other).lock("job").await)["owner"], "bob");
    }
    cluster
        .assert_fails(node, &ADVICE, cluster.run([node]))
        .await;
    assert!(!cluster.log(node).contains("serving"));
    let (soundness, report) = cluster.verify(node);
    assert_eq!(soundness, Soundness::Damaged);
    assert!(
        ADVICE.iter().all(|words| report.contains(words)),
        "{report}"
    );
    // The directory has the only copy of alice's grant, so it must still give a backup.
    cluster.back_up(node);
}

#[test]
fn node_stops_if_the_leader_lacks_its_entries() {
    script(3, async |cluster| {
        let first = cluster.leader().await;
        let [down, rolled_back] = others(first);
        let snapshot = cluster.snapshot_disk(rolled_back);
        cluster.kill([down]).await;
        kill_all_after_a_grant(cluster).await;
        cluster.roll_back(&snapshot);
        cluster.restart([down, rolled_back]).await;
        take_job(cluster, "bob", 0).await;
        assert_stops_for_good(cluster, first).await;
    });
}

/// The rolled-back nodes elect a leader in a term that has had one. So the log ids alone often show nothing.
async fn use_a_term_twice(cluster: &Cluster, later_entries: usize) {
    let kept = cluster.leader().await;
    let snapshots = others(kept).map(|node| cluster.snapshot_disk(node));
    cluster.stop(kept).await;
    cluster.restart([kept]).await;
    kill_all_after_a_grant(cluster).await;
    for snapshot in &snapshots {
        cluster.roll_back(snapshot);
    }
    cluster.restart(others(kept)).await;
    take_job(cluster, "bob", later_entries).await;
    assert_stops_for_good(cluster, kept).await;
}

#[test]
fn node_stops_if_a_term_is_used_twice_for_a_shorter_log() {
    script(3, async |cluster| use_a_term_twice(cluster, 0).await);
}

#[test]
fn node_stops_if_a_term_is_used_twice_for_a_longer_log() {
    script(3, async |cluster| use_a_term_twice(cluster, 30).await);
}

#[test]
fn rolled_back_follower_is_reported_and_catches_up() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [rolled_back, _] = others(leader);
        let snapshot = cluster.snapshot_disk(rolled_back);
        let alice = take_job(cluster, "alice", 10).await;
        cluster.kill([rolled_back]).await;
        cluster.roll_back(&snapshot);
        cluster.restart([rolled_back]).await;
        cluster.at(rolled_back).assert_holds(&alice).await;
        assert!(cluster.log(leader).contains("has lost log entries"));
        let count = cluster
            .at(leader)
            .metric("raft_rolled_back_followers_total")
            .await;
        assert_eq!(count, Some(1.0));
        assert_tables_are_equal(cluster).await;
    });
}

#[test]
fn rolled_back_follower_gets_purged_entries_under_load_in_a_new_term() {
    script(3, async |cluster| {
        cluster.kill(NODES).await;
        for node in NODES {
            cluster.configure(node, |settings| settings.keep_entries = Some(1));
        }
        cluster.restart(NODES).await;
        let leader = cluster.leader().await;
        let ([rolled_back, _], client) = (others(leader), cluster.at(leader));
        let snapshot = cluster.snapshot_disk(rolled_back);
        let alice = take_job(cluster, "alice", 10).await;
        client.post(path::SNAPSHOT, &json!({})).await.expect(200);
        sleep(seconds(2)).await;
        let term = client.metric(raft_core::metrics::TERM).await.unwrap();
        let roll_back = async {
            sleep(millis(50)).await;
            cluster.kill([rolled_back]).await;
            cluster.roll_back(&snapshot);
            cluster.restart([rolled_back]).await;
        };
        tokio::join!(client.take("load", 100), roll_back);
        cluster.at(rolled_back).assert_holds(&alice).await;
        cluster.until_logged(leader, "snapshot sent").await;
        assert_tables_are_equal(cluster).await;
        // Gauges follow with a delay.
        sleep(seconds(2)).await;
        assert!(client.metric(raft_core::metrics::TERM).await > Some(term));
        let reports = cluster.log(leader).matches("has lost log entries").count();
        assert_eq!(reports, 1);
    });
}

#[test]
fn rolled_back_follower_catches_up_while_the_other_is_down() {
    script(3, async |cluster| {
        let [rolled_back, other] = others(cluster.leader().await);
        let snapshot = cluster.snapshot_disk(rolled_back);
        let alice = take_job(cluster, "alice", 10).await;
        cluster.kill([rolled_back, other]).await;
        cluster.roll_back(&snapshot);
        cluster.restart([rolled_back]).await;
        cluster.at(rolled_back).assert_holds(&alice).await;
        cluster.at(rolled_back).take("after", 1).await;
        cluster.restart([other]).await;
        assert_tables_are_equal(cluster).await;
    });
}

#[test]
fn fencing_tokens_rise_after_all_disks_go_back() {
    script(3, async |cluster| {
        let snapshots = NODES.map(|node| cluster.snapshot_disk(node));
        kill_all_after_a_grant(cluster).await;
        for snapshot in &snapshots {
            cluster.roll_back(snapshot);
        }
        cluster.restart(NODES).await;
        take_job(cluster, "bob", 0).await;
        assert_tables_are_equal(cluster).await;
    });
}

#[test]
fn fencing_tokens_rise_after_a_rollback_if_the_cluster_began_in_the_future() {
    script(3, async |cluster| {
        let day = seconds(86_400);
        set_date_back(day);
        sleep(seconds(2)).await;
        let snapshots = NODES.map(|node| cluster.snapshot_disk(node));
        kill_all_after_a_grant(cluster).await;
        for snapshot in &snapshots {
            cluster.roll_back(snapshot);
        }
        cluster.restart(NODES).await;
        take_job(cluster, "bob", 0).await;
        let metric = "palisade_fencing_tokens_ahead_seconds";
        let ahead = cluster.at(0).metric(metric).await.unwrap();
        assert!((ahead - day.as_secs_f64()).abs() < 60.0, "{ahead}");
    });
}
