//! Tests disks that fail or lose data. The node stops or does not start, and gives a reason and advice. The other nodes
//! continue, and nothing acknowledged is lost.
//! `raft-core` tests what counts as damage, and the harness tests disks that are really full.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use power_cut::{Cut, Fsync};
use serde_json::{Value, json};
use tests::{
    Acquire, Cluster, ClusterBuilder, Granted, SendAcquire, assert_kept, others, run_palisaded,
    start_load, until,
};

/// Checks that this node shows every lock as it was granted.
async fn assert_held(cluster: &Cluster, node: usize, granted: &[Granted]) {
    for grant in granted {
        grant.assert_held(&cluster.http(node)).await;
    }
}

/// Every file below a folder, with its content.
pub fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            drop(found.insert(path.clone(), fs::read(&path).unwrap()))
        }
    }
    found
}

/// Runs `palisaded verify --json`, which must end with this status.
async fn verify(directory: &Path, status: i32) -> Value {
    let line = format!("verify --json --data-dir {}", directory.display());
    let (printed, _) = run_palisaded(&line, status).await;
    serde_json::from_str(&printed).unwrap()
}

/// A test case: the suffix of a file, how to change the file, the exit status of `verify`, words of the node's error.
type Damage = (&'static str, fn(&mut [u8]), i32, [&'static str; 2]);

const DAMAGES: [Damage; 3] = [
    (".log", flip_in_the_middle, 1, ["is corrupt", "--join"]),
    (
        ".snapshot",
        flip_in_the_middle,
        1,
        ["its checksum does not match", "--join"],
    ),
    // The data is not damaged, so the advice is not to rebuild the node.
    (
        "identity.json",
        change_version,
        2,
        ["format version 9 is not supported", "newer one"],
    ),
];

fn flip_in_the_middle(bytes: &mut [u8]) {
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x04;
}

fn change_version(identity: &mut [u8]) {
    let version = String::from_utf8_lossy(identity).find("\"format\": 2");
    identity[version.unwrap() + 10] = b'9';
}

#[tokio::test]
async fn damaged_node_does_not_start_and_says_why() {
    let arguments = ["--snapshot-after-entries", "50", "--keep-entries", "100000"];
    let mut cluster = Cluster::builder(3).arguments(arguments).start().await;
    let granted = cluster.take(0, "job", 60).await;
    cluster.until_logged(0, &["snapshot built"]).await;
    let view = cluster.http(0).cluster().await;
    let data = cluster.files(0).data.clone();
    let in_use = verify(&data, 2).await.to_string();
    assert!(in_use.contains("in use by another process"), "{in_use}");
    cluster.terminate(0).await;
    let sound = files(&data);
    let seen = verify(&data, 0).await;
    assert_eq!(seen["verdict"], "sound");
    assert_eq!(seen["cluster_id"], view["cluster_id"]);
    assert_eq!(seen["node_id"], view["answered_by"]);
    assert!(seen["log"]["last"]["index"].as_u64() >= Some(60), "{seen}");

    for (ending, change, status, words) in DAMAGES {
        let mut damaged = sound.clone();
        let (path, bytes) = damaged
            .iter_mut()
            .find(|(path, bytes)| {
                let is_found = path.to_string_lossy().ends_with(ending);
                is_found && !bytes.is_empty()
            })
            .unwrap();
        change(bytes);
        fs::write(path, bytes).unwrap();
        let path = path.clone();
        cluster.restart(0);
        cluster.wait_failure(0, &words).await;
        let log = cluster.new_log(0);
        assert_eq!(log.contains("--join"), status == 1, "{log}");
        assert_ne!(verify(&data, status).await["problems"], json!([]));
        assert!(files(&data) == damaged, "{ending}: a file was changed");
        fs::write(&path, &sound[&path]).unwrap();
    }
    cluster.restart_and_wait(0).await;
    assert_held(&cluster, 0, &granted).await;
}

/// The shims of `power-cut` under which the nodes of a cluster run.
#[derive(Clone, Default)]
pub struct Shims(Arc<Mutex<BTreeMap<PathBuf, Cut>>>);

impl Shims {
    pub fn cluster(&self) -> ClusterBuilder {
        let shims = self.clone();
        Cluster::builder(3).customise(move |files, command| {
            let mut shims = shims.0.lock().unwrap();
            let begin = || Cut::begin(&files.data, files.data.with_extension("kept")).unwrap();
            let shim = shims.entry(files.data.clone()).or_insert_with(begin);
            shim.env_for(command);
        })
    }

    pub fn of(&self, cluster: &Cluster, node: usize) -> Cut {
        self.0.lock().unwrap()[&cluster.files(node).data].clone()
    }
}

/// The control experiment is in `jepsen/harness/tests/harness/real_time`: without real syncs, acknowledged grants are lost.
#[tokio::test]
async fn everything_acknowledged_survives_power_cuts_of_all_nodes() {
    let shims = Shims::default();
    // With these low limits, the nodes take snapshots and purge their logs between any two power cuts.
    let arguments = ["--snapshot-after-entries", "100", "--keep-entries", "50"];
    let mut cluster = shims.cluster().arguments(arguments).start().await;
    let load = start_load(12, cluster.clients(0..3));
    for grants in [20, 450, 170] {
        load.until_acknowledged(grants).await;
        cluster.kill9_all();
        for node in 0..3 {
            let report = shims.of(&cluster, node).apply().unwrap();
            eprintln!("n{} after {grants} grants: {report}", node + 1);
            assert!(report.syncs > 0, "the shim saw no sync");
        }
        cluster.restart_all_and_wait().await;
    }
    let written = load.finish().await;
    for http in cluster.each() {
        assert_kept(&written, &http).await;
    }
    let tokens: BTreeSet<_> = written.iter().map(|grant| grant.token).collect();
    assert_eq!(tokens.len(), written.len(), "a token was given twice");
}

#[tokio::test]
async fn node_stops_if_fsync_fails() {
    let shims = Shims::default();
    let mut cluster = shims.cluster().start().await;
    for victim in [cluster.leader().await, cluster.follower().await] {
        let through = cluster.http(others(victim)[0]);
        let shim = shims.of(&cluster, victim);
        shim.set_fsync(Fsync::FailAfter(0));
        let load = start_load(1, vec![through]);
        let reason = ["this node has failed and stops", "Input/output error"];
        cluster.wait_failure(victim, &reason).await;
        let written = load.finish().await;
        // The node restarts without the latest entries, which the other nodes have.
        let report = shim.apply().unwrap();
        assert!(report.failed_syncs > 0, "{report}");
        cluster.restart_and_wait(victim).await;
        assert_kept(&written, &cluster.http(victim)).await;
    }
}

/// More than the free space of any disk.
const NEVER_ENOUGH: &str = "1152921504606846976";
const FLOOR: &str = "PALISADE_FREE_SPACE_FLOOR";

#[tokio::test]
async fn full_disks_reject_new_locks_until_a_node_with_space_leads() {
    let mut cluster = Cluster::builder(3).prepare();
    cluster.set_variables(0..3, &[(FLOOR, "0")]);
    cluster.restart_all_and_wait().await;
    let mut held = cluster.take(0, "held", 3).await;
    cluster.kill9_all();
    cluster.set_variables(0..3, &[(FLOOR, NEVER_ENOUGH)]);
    cluster.restart_all_and_wait().await;
    for node in 0..3 {
        let http = cluster.http(node);
        // A new leader learns about the disks of the other nodes only when their reports arrive.
        until("every member is shown as low on space", async || {
            let shown = http.cluster().await;
            let members = shown["members"].as_array().unwrap();
            members.len() == 3 && members.iter().all(|member| member["low_on_space"] == true)
        })
        .await;
        let refused = Acquire::new("new").send(&http).await;
        let problem = refused.expect_problem(503, "disk_full");
        assert_eq!(problem["outcome"], "not_applied", "{problem}");
        assert_held(&cluster, node, &held).await;
        held[0].renew(&http).await.expect(200);
    }
    let released = held.pop().unwrap();
    released.release(&cluster.http(0)).await.expect(200);

    // The node with space leads in the end, no matter which one is elected first.
    cluster.set_variables(2..3, &[(FLOOR, "0")]);
    cluster.kill9_all();
    cluster.restart_all_and_wait().await;
    let leads = async || cluster.leader().await == 2;
    until("the node with space leads", leads).await;
    for node in 0..3 {
        cluster.take(node, &format!("after-{node}"), 2).await;
        assert_held(&cluster, node, &held).await;
    }
}

mod real_time {
    use tests::Scrape;

    use super::*;

    /// The highest value of a metric on the nodes other than `paused`.
    async fn highest(cluster: &Cluster, paused: usize, metric: &str) -> f64 {
        let mut highest = 0.0;
        for http in cluster.clients(others(paused)) {
            highest = Scrape::of(&http)
                .await
                .get(metric, &[])
                .unwrap()
                .max(highest);
        }
        highest
    }

    /// The follower gets snapshots while it still writes older entries.
    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn paused_follower_survives_snapshots_under_load() {
        let arguments = ["--snapshot-after-entries", "100", "--keep-entries", "1"];
        // With thousands of locks, checking the invariants after every entry would take minutes.
        let builder = Cluster::builder(3).unchecked();
        let mut cluster = builder.arguments(arguments).start().await;
        let follower = cluster.follower().await;
        let load = start_load(3, cluster.clients(others(follower)));
        for _ in 0..3 {
            cluster.stop(follower);
            // So many that the follower finds a long queue of entries when it continues.
            for _ in 0..40 {
                load.until_acknowledged(100).await;
            }
            // openraft delays a purge while it still waits for the follower's replies.
            let last = highest(&cluster, follower, "raft_last_log_index").await;
            until("the entries of the pause are purged", async || {
                highest(&cluster, follower, "raft_purged_index").await >= last
            })
            .await;
            cluster.cont(follower);
            cluster.wait_node_ready(follower).await;
        }
        let written = load.finish().await;
        assert_kept(&written, &cluster.http(follower)).await;
        let is_logged = async || cluster.log(follower).contains("snapshot installed");
        until("the follower logs its snapshot", is_logged).await;
        let log = cluster.log(follower);
        assert!(!log.contains("panicked"), "{log}");
    }
}
