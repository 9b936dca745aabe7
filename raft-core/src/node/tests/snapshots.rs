//! Tests the transfer of snapshots to a follower that lags: interrupted, slow, damaged, and under load.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::io::{AsyncReadExt, copy};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::*;
use crate::config::SyncPolicy;

/// Makes every snapshot this large.
const PADDING_BYTES: usize = 8 << 20;

/// A proxy for one node's peer port.
struct Proxy {
    /// One connection to the node is cut after this many bytes.
    cut_after: Arc<AtomicU64>,
    _task: JoinSet<()>,
}

const NEVER: u64 = u64::MAX;

impl Proxy {
    /// Takes the place of a node's address. Opens a connection to the node for each caller, after `delay`.
    async fn start(places: &mut [Place], number: usize, delay: Duration) -> Self {
        let node: SocketAddr = places[number].address().parse().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        places[number].config.member.peer_address = listener.local_addr().unwrap().to_string();
        Place::make_initial_peers(places);
        let cut_after = Arc::new(AtomicU64::new(NEVER));
        let cut = cut_after.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (caller, _) = listener.accept().await.unwrap();
                let cut = cut.clone();
                connections.spawn(async move {
                    tokio::time::sleep(delay).await;
                    if let Ok(callee) = TcpStream::connect(node).await {
                        forward(caller, callee, &cut).await;
                    }
                });
            }
        });
        Self {
            cut_after,
            _task: task,
        }
    }
}

async fn forward(mut caller: TcpStream, mut callee: TcpStream, cut_after: &AtomicU64) {
    let (from, mut to_caller) = caller.split();
    let (mut from_callee, mut to) = callee.split();
    let mut from = from.take(cut_after.load(Ordering::Relaxed));
    tokio::select! {
        _ = copy(&mut from, &mut to) => {}
        _ = copy(&mut from_callee, &mut to_caller) => {}
    }
    if from.limit() == 0 {
        cut_after.store(NEVER, Ordering::Relaxed);
    }
}

/// Three nodes. The last node is behind a proxy and is stopped. The other nodes have purged the entries that it lacks.
struct Lagging {
    group: Group,
    proxy: Proxy,
}

const ABSENT: usize = 2;

impl Lagging {
    async fn prepare() -> Self {
        let mut group = Group::prepare(|config| {
            config.snapshot_after_entries = 500;
            config.keep_entries = 10;
            // The tests need thousands of entries, and no power is cut.
            config.sync = SyncPolicy::Never;
        });
        let proxy = Proxy::start(&mut group.places, ABSENT, Duration::ZERO).await;
        group.padding_bytes = PADDING_BYTES;
        group.start_all().await;
        group.read_commands(ABSENT).await;
        group.stop(ABSENT).await;
        let lagging = Self { group, proxy };
        lagging.propose_until_purged_to(1000).await;
        lagging
    }

    async fn propose(&self) {
        let leader = self.group.leader().await;
        let proposed = self.group.node(leader).propose(&1, deadline());
        proposed.await.unwrap();
    }

    async fn progress(&self) -> NodeProgress {
        let leader = self.group.leader().await;
        self.group.node(leader).status().progress
    }

    async fn propose_until_purged_to(&self, index: u64) {
        let by = deadline();
        while self.progress().await.purged_index < Some(index) {
            assert!(Instant::now() < by, "the log is purged behind snapshots");
            self.propose().await;
        }
    }

    /// Waits until the absent node has the leader's state. It must have needed only one snapshot.
    async fn assert_equals_leader(&self, absent: &Node<Register>) {
        absent.read_barrier(deadline()).await.unwrap();
        let leader = self.group.leader().await;
        let expected = self.group.node(leader).read(Register::commands);
        let is_same = || absent.read(Register::commands) == expected;
        wait_for("both nodes hold the same", is_same).await;
        let restores = absent.read(|machine| machine.restored.load(Ordering::Relaxed));
        assert_eq!(restores, 1, "one snapshot was enough");
    }

    fn snapshot_files(&self, number: usize) -> Vec<PathBuf> {
        let folder = &self.group.places[number].config.data_directory;
        let items = std::fs::read_dir(folder.join("snapshots")).unwrap();
        items.map(|item| item.unwrap().path()).collect()
    }
}

fn is_whole(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "snapshot")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_snapshot_transfer_begins_again() {
    let lagging = Lagging::prepare().await;
    let cut_after = &lagging.proxy.cut_after;
    cut_after.store(PADDING_BYTES as u64 / 2, Ordering::Relaxed);
    let absent = lagging.group.start_node(ABSENT).await;
    lagging.assert_equals_leader(&absent).await;
    assert_eq!(cut_after.load(Ordering::Relaxed), NEVER, "cut");
    wait_for("only the whole snapshot is left", || {
        let files = lagging.snapshot_files(ABSENT);
        !files.is_empty() && files.iter().all(|path| is_whole(path))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_kept_during_a_slow_snapshot_transfer() {
    let lagging = Lagging::prepare().await;
    let restore_hangs = &lagging.group.restore_hangs;
    restore_hangs.store(true, Ordering::Relaxed);
    let absent = lagging.group.start_node(ABSENT).await;
    let arrives = || !lagging.snapshot_files(ABSENT).is_empty();
    wait_for("a snapshot arrives", arrives).await;
    // Continuous load causes new snapshots. Without the transfer, the leader could then purge its log.
    let transferred = lagging.progress().await.snapshot_index.unwrap();
    while lagging.progress().await.snapshot_index <= Some(transferred + 1024) {
        lagging.propose().await;
    }
    restore_hangs.store(false, Ordering::Relaxed);
    lagging.assert_equals_leader(&absent).await;
    // After the transfer, the log is purged.
    lagging.propose_until_purged_to(transferred + 1025).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_snapshot_is_replaced_by_a_new_one() {
    let lagging = Lagging::prepare().await;
    let leader = lagging.group.leader().await;
    wait_for("no snapshot is being built", || {
        let files = lagging.snapshot_files(leader);
        files.len() == 1 && is_whole(&files[0])
    })
    .await;
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(&lagging.snapshot_files(leader)[0])
        .unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", PADDING_BYTES as u64 / 2).unwrap();
    let absent = lagging.group.start_node(ABSENT).await;
    lagging.assert_equals_leader(&absent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_taken_after_enough_bytes() {
    let mut place = Place::new("n0", Start::Alone);
    // Each command has ten bytes.
    place.config.snapshot_after_bytes = 45;
    let node = place.start::<Register>().await;
    let mut last = 0;
    for _ in 0..5 {
        let proposed = node.propose(&u64::MAX, deadline()).await;
        last = proposed.unwrap().index;
    }
    let is_taken = || node.status().progress.snapshot_index >= Some(last);
    wait_for("a snapshot of all five commands", is_taken).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_succeeds_although_connecting_is_slow() {
    let mut group = Group::prepare(|config| {
        // Shorter than the time to connect.
        config.election_timeout = (Duration::from_millis(200), Duration::from_millis(400));
    });
    let mut proxies = Vec::new();
    let delay = Duration::from_millis(600);
    for number in 0..3 {
        proxies.push(Proxy::start(&mut group.places, number, delay).await);
    }
    group.start_all().await;
    group.node(0).propose(&1, deadline()).await.unwrap();
}
