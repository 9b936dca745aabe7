//! Tests that depend on the real clock, or need a process or a disk of their own.

use std::fs;
use std::time::Duration;

use super::copies::Outdated;
use super::replication::Slowness;
use super::rocksdb_store::Store;
use super::*;
use crate::small_disk::is_on_small_disk;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "real time: `make campaigns` runs it"]
async fn slow_command_causes_no_election_and_no_unhealthy_node() {
    let switches = Arc::default();
    let (_places, nodes) = start_three(&switches).await;
    add(&nodes[0], "a").await;
    let term = nodes[0].status().progress.term;
    let slow = Slowness::of_command(&nodes[0], &switches).await;
    // Twice as long as a stall with these election timeouts.
    tokio::time::sleep(Duration::from_secs(8)).await;
    for node in &nodes {
        assert!(node.has_leader());
        assert_eq!(node.status().progress.health.sickness(), None);
    }
    drop(slow);
    add(&nodes[1], "b").await;
    assert_eq!(nodes[1].status().progress.term, term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "real time: `make campaigns` runs it"]
async fn restore_may_take_longer_than_any_timeout_for_a_chunk() {
    let cluster = Outdated::new().await;
    let (learner, slow) = cluster.start_slow_restore().await;
    tokio::time::sleep(Duration::from_secs(25)).await;
    // Its callers try another node meanwhile.
    assert!(!learner.has_leader());
    fs::remove_file(slow).unwrap();
    assert_eq!(list(&learner).await, "ab");
    assert_eq!(cluster.switches.copies.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "real time: `make campaigns` runs it"]
async fn only_voter_tries_a_failed_copy_again_after_a_pause() {
    let cluster = Outdated::new().await;
    let (leader, switches) = (&cluster.leader, &cluster.switches);
    switches.is_unreadable.store(true, Ordering::SeqCst);
    let learner = start(&cluster.learner).await;
    let is_healthy = || leader.status().progress.health.sickness().is_none();
    wait_for("the report", || !is_healthy()).await;
    add(leader, "c").await;
    switches.is_unreadable.store(false, Ordering::SeqCst);
    assert_eq!(list(&learner).await, "abc");
    wait_for("the recovery", is_healthy).await;
    // One has failed, one was the test, and one was sent.
    assert_eq!(switches.copies.load(Ordering::SeqCst), 3);
}

/// Writes 400 MB of text that compresses well, to `keys` keys.
async fn write_400_megabytes(node: &DiskNode<Store>, keys: usize) {
    let value = "x".repeat(1_000_000);
    for number in 0..400 {
        let large = put(&(number % keys).to_string(), &value);
        node.propose(large, deadline()).await.unwrap();
    }
}

async fn start_rocksdb(place: &Place) -> DiskNode<Store> {
    let opened = DiskNode::open(place.config.clone(), place.listen(), Store::open, ());
    in_time(opened).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it mounts a file system: `make campaigns` runs it"]
async fn follower_needs_no_room_for_an_uncompressed_copy() {
    if !is_on_small_disk() {
        return;
    }
    let mut place = Place::new("n0", Start::Alone);
    let large_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    place.config.data_directory = large_disk.path().join("data");
    let leader = start_rocksdb(&place).await;
    write_400_megabytes(&leader, 400).await;
    purge(&leader).await;
    let mut of_learner = learner_of(&place);
    of_learner.config.free_space_floor_bytes = 64 << 20;
    let learner = start_rocksdb(&of_learner).await;
    learner.read_barrier(deadline()).await.unwrap();
    let last = learner.read(deadline(), |store| store.value("399").unwrap());
    assert!(last.await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures the memory of a process of its own: `make campaigns` runs it"]
async fn backlog_of_a_slow_follower_takes_no_memory() {
    const OWN_PROCESS: &str = "PALISADE_IN_OWN_PROCESS";
    if std::env::var_os(OWN_PROCESS).is_none() {
        let status = std::process::Command::new(std::env::current_exe().unwrap())
            .args([
                std::thread::current().name().unwrap(),
                "--exact",
                "--ignored",
            ])
            .env(OWN_PROCESS, "yes")
            .status();
        return assert!(status.unwrap().success());
    }
    let peak_megabytes = || {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let mut words = status.split_once("VmHWM:").unwrap().1.split_whitespace();
        words.next().unwrap().parse::<u64>().unwrap() / 1_000
    };
    let (place, switches) = (Place::new("n0", Start::Alone), Arc::default());
    let leader = start_rocksdb(&place).await;
    let of_learner = learner_of(&place);
    let learner = try_start::<1>(&of_learner, &switches).await.unwrap();
    let slow = Slowness::of_command(&learner, &switches).await;
    // This fills the buffers and caches.
    write_400_megabytes(&leader, 10).await;
    let before = peak_megabytes();
    write_400_megabytes(&leader, 10).await;
    drop(slow);
    learner.read_barrier(deadline()).await.unwrap();
    let growth = peak_megabytes() - before;
    assert!(growth < 200, "{growth} MB more than {before} MB");
}
