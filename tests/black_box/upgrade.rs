//! Nodes are upgraded one at a time while clients use the cluster. `tests/compatibility/test-upgrade` says how to run it.

mod redis;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use lock_api::{EventType, TokenHash};
use lock_client::{Client, Error};
use lock_specification::{AppliedLog, Specification, difference};
use parking_lot::Mutex;
use serde_json::json;
use tests::{
    Cluster, NodeFiles, assert_kept, bin_dir, holder, old_bin_dir, replace_program, start_load,
    until,
};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

const TTL: Duration = Duration::from_secs(5);
/// Each worker competes for one lock. There are fewer locks than workers.
const WORKERS: usize = 24;
const LOCKS: usize = 12;
const WORKER_INTERVAL: Duration = Duration::from_millis(20);
/// How long each node leads with each mix of versions.
const TERM: Duration = Duration::from_millis(700);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older build: see tests/compatibility/test-upgrade"]
async fn rolling_upgrade_loses_no_lock() {
    let (old, new) = (old_bin_dir(), bin_dir());
    let (mut cluster, programs) = start_cluster(vec![old.clone(); 3]).await;
    let clients = Clients::start(&cluster, &old.join("palisade")).await;

    // The second step undoes the first step, like an operator who does not trust the new version.
    for (node, folder) in [(0, &new), (0, &old), (0, &new), (1, &new), (2, &new)] {
        let may_stop = format!("members may-stop n{} --wait 1m", node + 1);
        cluster.run_palisade(&may_stop, 0).await;
        cluster.terminate(node).await;
        programs.lock()[node].clone_from(folder);
        cluster.restart_and_wait(node).await;
        for leader in 0..3 {
            transfer_leadership(&cluster, leader).await;
            sleep(TERM).await;
        }
    }
    cluster.run_palisade("members finish-upgrade", 0).await;
    sleep(TERM).await;

    clients.stop(&cluster).await;
    check_records(&cluster);
    cluster.run_palisade("members compare", 0).await;
    let token = json!({"name": "ops", "sha256": TokenHash::of("ops"), "role": "admin"});
    let added = cluster.http(0).post(lock_api::path::TOKENS, &token).await;
    added.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older build: see tests/compatibility/test-upgrade"]
async fn builds_work_together_under_faults() {
    for (most, other) in [(old_bin_dir(), bin_dir()), (bin_dir(), old_bin_dir())] {
        // A cluster begins with the model version of the build that founds it.
        let (mut cluster, programs) = start_cluster(vec![old_bin_dir(); 3]).await;
        *programs.lock() = [&most, &most, &other, &other].map(Clone::clone).into();
        for node in 0..3 {
            cluster.kill9(node);
            cluster.restart_and_wait(node).await;
        }
        let load = start_load(8, cluster.clients(0..3));

        // The other build gets a snapshot.
        transfer_leadership(&cluster, 0).await;
        cluster.kill9(2);
        let missed = cluster.member(0).await["last_log_index"].as_u64();
        until("the entries that are missed are purged", async || {
            let purged = async |node| cluster.member(node).await["purged_index"].as_u64();
            purged(0).await.min(purged(1).await) > missed
        })
        .await;
        cluster.restart_and_wait(2).await;
        cluster.until_logged(2, &["snapshot installed"]).await;

        // It is elected, because the only other node that runs has a shorter log.
        transfer_leadership(&cluster, 0).await;
        cluster.kill9(1);
        load.until_acknowledged(50).await;
        cluster.kill9(0);
        cluster.restart(1);
        assert_eq!(cluster.leader().await, 2);
        cluster.restart_and_wait(0).await;

        // It is replaced while it hangs, and follows afterwards.
        cluster.stop(2);
        cluster.leader_among(&[0, 1]).await;
        cluster.cont(2);
        load.until_acknowledged(50).await;

        // It is added, and a node changes its build after a crash.
        transfer_leadership(&cluster, 0).await;
        let added = cluster.join(&[]);
        cluster.until_logged(added, &["has a vote"]).await;
        cluster.kill9(2);
        programs.lock()[2].clone_from(&most);
        cluster.restart_and_wait(2).await;
        load.until_acknowledged(50).await;

        let grants = load.finish().await;
        for node in cluster.clients(0..4) {
            assert_kept(&grants, &node).await;
        }
        cluster.run_palisade("members compare", 0).await;
    }
}

/// Starts three nodes. At each start, a node takes its program from its folder in the list that is returned.
async fn start_cluster(folders: Vec<PathBuf>) -> (Cluster, Arc<Mutex<Vec<PathBuf>>>) {
    let programs = Arc::new(Mutex::new(folders));
    let current = programs.clone();
    // The nodes keep so few log entries that they also receive snapshots from nodes of the other version.
    let mut cluster = Cluster::builder(3)
        .arguments(["--snapshot-after-entries", "300", "--keep-entries", "20"])
        .customise(move |files, command| {
            let program = current.lock()[files.number].join("palisaded");
            replace_program(command, Command::new(program));
            command.arg("--record-applied").arg(record(files));
        })
        .prepare();
    cluster.restart_all_and_wait().await;
    (cluster, programs)
}

async fn transfer_leadership(cluster: &Cluster, to: usize) {
    let body = json!({"to_node_id": cluster.node_id(to).await});
    until("the leadership is transferred", async || {
        let path = lock_api::path::TRANSFER;
        let reply = cluster.http(to).post(path, &body).await;
        reply.status == 200
    })
    .await;
}

/// Clients that must not notice the upgrade.
struct Clients {
    /// Guards of locks that are kept during the whole upgrade.
    kept: Vec<lock_client::LockGuard>,
    /// The old `palisade lock`, which runs a command and must also keep its lock.
    command: Child,
    workers: JoinSet<()>,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    errors: Vec<String>,
    /// The fencing tokens of the locks that workers have held.
    held: BTreeSet<u64>,
    /// The fencing tokens that the stream of events has reported.
    watched: BTreeSet<u64>,
}

impl Clients {
    async fn start(cluster: &Cluster, palisade: &Path) -> Self {
        let client = Client::connect(cluster.endpoints()).await.unwrap();
        let mut kept = Vec::new();
        for lock in 0..4 {
            let lock = client.lock(format!("kept/{lock}")).ttl(TTL);
            kept.push(lock.acquire().await.unwrap());
        }
        let command = Command::new(palisade)
            .args(["lock", "kept/command", "--ttl", "5s", "--endpoints"])
            .arg(cluster.endpoints().join(","))
            .args(["--", "cat"])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        until("the command has its lock", async || {
            let lock = cluster.http(0).lock("kept/command").await;
            lock["holders"] != json!([])
        })
        .await;
        let seen = Arc::<Mutex<Seen>>::default();
        let mut workers = JoinSet::new();
        let (_, events) = client.watch_prefix("shared/").from_now().await.unwrap();
        workers.spawn(watch(events, seen.clone()));
        let is_held: Arc<[AtomicBool; LOCKS]> = Arc::default();
        for worker in 0..WORKERS {
            let (endpoints, seen, is_held) = (cluster.endpoints(), seen.clone(), is_held.clone());
            workers.spawn(async move {
                let mut ticks = interval(WORKER_INTERVAL);
                loop {
                    ticks.tick().await;
                    let lock = worker % LOCKS;
                    let worked = work(&endpoints, lock, &is_held[lock], &seen).await;
                    if let Err(error) = worked {
                        seen.lock().errors.push(error);
                    }
                }
            });
        }
        Self {
            kept,
            command,
            workers,
            seen,
        }
    }

    async fn stop(mut self, cluster: &Cluster) {
        let held = self.seen.lock().held.clone();
        until("the stream has every grant", async || {
            held.is_subset(&self.seen.lock().watched)
        })
        .await;
        self.workers.shutdown().await;
        assert_eq!(self.seen.lock().errors, [""; 0]);
        for guard in &self.kept {
            let (lock, token) = (guard.holds()[0].lock.as_str(), guard.token().unwrap().0);
            for node in 0..3 {
                let view = cluster.http(node).lock(lock).await;
                assert_eq!(holder(&view)["token"], token, "{view}");
            }
        }
        // `cat` ends when its input closes, unless `palisade lock` has already stopped it.
        drop(self.command.stdin.take());
        let status = self.command.wait().unwrap();
        assert!(status.success(), "{status}");
    }
}

/// Holds a lock for a moment. Fails if another worker holds it at the same time.
async fn work(
    endpoints: &[String],
    lock: usize,
    is_held: &AtomicBool,
    seen: &Mutex<Seen>,
) -> Result<(), String> {
    let failed = |error: Error| error.to_string();
    // A new client begins with any node, so every node always has clients.
    let client = Client::builder().endpoints(endpoints).build();
    let lock = client.map_err(failed)?.lock(format!("shared/{lock}"));
    let acquire = lock.ttl(TTL).wait(Duration::from_secs(20)).acquire();
    let guard = acquire.await.map_err(failed)?;
    if is_held.swap(true, Ordering::SeqCst) {
        return Err("two hold the lock".to_owned());
    }
    seen.lock().held.extend(guard.token().map(|token| token.0));
    sleep(Duration::from_millis(1)).await;
    is_held.store(false, Ordering::SeqCst);
    guard.release().await.map_err(failed)?;
    Ok(())
}

/// Records the fencing token of every grant. Each event must arrive once and in order.
async fn watch(events: lock_client::WatchRequest, seen: Arc<Mutex<Seen>>) {
    let mut events = pin!(events.stream());
    let mut last = None;
    while let Some(event) = events.next().await {
        let mut seen = seen.lock();
        match event {
            Ok(event) => {
                if last >= Some(event.position) {
                    let message = format!("{event:?} came after {last:?}");
                    seen.errors.push(message);
                }
                last = Some(event.position);
                if event.event_type == EventType::Granted {
                    seen.watched.extend(event.token.map(|token| token.0));
                }
            }
            Err(error) => seen.errors.push(format!("the stream of events: {error}")),
        }
    }
}

fn record(files: &NodeFiles) -> PathBuf {
    files.data.with_extension("applied")
}

/// Checks that on all nodes, whatever their versions, every command had the outcome that the specification expects.
fn check_records(cluster: &Cluster) {
    let mut log = AppliedLog::default();
    for node in 0..3 {
        let record = std::fs::read_to_string(record(cluster.files(node))).unwrap();
        log.add(&format!("n{}", node + 1), &record);
    }
    assert_eq!(log.unknown, None);
    let mut specification = Specification::default();
    for versions in log.commands() {
        assert_eq!(versions.len(), 1, "nodes differ: {versions:?}");
        let (_, applied) = &versions[0];
        let expected = specification.apply(applied.entry(), &applied.command);
        let wrong = difference(&applied.outcome, &expected);
        assert_eq!(wrong, None, "{applied:?}");
    }
    let compared = log.applied - log.commands().count();
    assert!(compared > 1_000, "only {compared} commands were compared");
}
