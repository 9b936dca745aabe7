//! Copies of the state that are slow, are interrupted, or cannot be made.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use futures::future::try_join_all;
use raft_core::Sickness;

use super::machine::SLOW_RESTORE;
use super::*;

fn state_directories(place: &Place) -> Vec<PathBuf> {
    let entries = fs::read_dir(place.config.data_directory.join("state")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_dir()).collect()
}

/// A leader with the list `ab` and a state of several chunks, and a stopped learner with `a`, which needs a copy.
pub struct Outdated {
    pub leader: TestNode,
    pub switches: Arc<Switches>,
    pub learner: Place,
    place: Place,
}

impl Outdated {
    pub async fn new() -> Self {
        let (place, switches) = (Place::new("n0", Start::Alone), Arc::default());
        let leader = try_start(&place, &switches).await.unwrap();
        let learner = learner_of(&place);
        let node = start(&learner).await;
        add(&leader, "a").await;
        assert_eq!(list(&node).await, "a");
        close(node, &learner).await;
        add(&leader, "b").await;
        for key in 0..12 {
            let large = put(&key.to_string(), &"x".repeat(700_000));
            leader.propose(large, deadline()).await.unwrap();
        }
        purge(&leader).await;
        Self {
            leader,
            switches,
            learner,
            place,
        }
    }

    /// Starts the learner, whose `restore` lasts until the returned file is deleted.
    pub async fn start_slow_restore(&self) -> (TestNode, PathBuf) {
        let slow = self
            .learner
            .config
            .data_directory
            .with_file_name(SLOW_RESTORE);
        fs::write(&slow, "").unwrap();
        let node = start(&self.learner).await;
        wait_for("the restore", || state_directories(&self.learner).len() > 1).await;
        (node, slow)
    }
}

async fn local_list(node: &TestNode) -> String {
    let value = node.read(deadline(), |machine| machine.store.value("list"));
    value.await.unwrap().unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_restore_delays_neither_the_leader_nor_local_reads_nor_a_stop() {
    let cluster = Outdated::new().await;
    let (learner, slow) = cluster.start_slow_restore().await;
    add(&cluster.leader, "c").await;
    assert_eq!(local_list(&learner).await, "a");
    stop(learner).await;
    fs::remove_file(slow).unwrap();
    assert_eq!(problems(&cluster.learner).await, "");
    let state = cluster.learner.config.data_directory.join("state");
    assert_eq!(state_directories(&cluster.learner), [state.join("0")]);

    assert_eq!(list(&start(&cluster.learner).await).await, "abc");
    let health = cluster.leader.status().progress.health;
    assert_eq!(health.sickness(), None, "the leader is not to blame");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_is_low_on_space_purges_during_a_copy() {
    let mut cluster = Outdated::new().await;
    stop(cluster.leader).await;
    cluster.place.config.free_space_floor_bytes = u64::MAX;
    cluster.leader = start(&cluster.place).await;
    let _hanging = cluster.start_slow_restore().await;
    cluster.leader.open_session(deadline()).await.unwrap();
    purge(&cluster.leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_deletes_what_a_crash_has_left_of_an_installation() {
    let Outdated {
        leader, learner, ..
    } = &Outdated::new().await;
    let state = learner.config.data_directory.join("state");
    let replaced = fs::read(state.join("0/store.db")).unwrap();
    let node = start(learner).await;
    assert_eq!(list(&node).await, "ab");
    close(node, learner).await;
    let installed = state_directories(learner);
    for left in ["0", "9999"] {
        fs::create_dir(state.join(left)).unwrap();
        fs::write(state.join(left).join("store.db"), &replaced).unwrap();
    }
    fs::write(state.join("9999.partial"), "").unwrap();
    leader.stop().await.unwrap();
    assert_eq!(problems(learner).await, "");
    assert_eq!(local_list(&start(learner).await).await, "ab");
    assert_eq!(state_directories(learner), installed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_cannot_make_a_copy_is_unhealthy_and_hands_over() {
    let places = Place::three();
    let switches: [Arc<Switches>; 3] = Default::default();
    let starting = places.iter().zip(&switches);
    let starting = starting.map(|(place, switches)| try_start::<1>(place, switches));
    let mut nodes = try_join_all(starting).await.unwrap();
    add(&nodes[0], "a").await;
    let first = Some(nodes[0].id());
    while nodes[0]
        .transfer_leadership(first, deadline())
        .await
        .is_err()
    {}
    stop(nodes.remove(2)).await;
    add(&nodes[0], "b").await;
    join_all(nodes.iter().map(|node| purge(node))).await;

    switches[0].is_unreadable.store(true, Ordering::SeqCst);
    let began = std::time::Instant::now();
    assert_eq!(list(&start(&places[2]).await).await, "ab");
    let sickness = || nodes[0].status().progress.health.sickness();
    wait_for("the report", || sickness() == Some(Sickness::DiskHangs)).await;
    let copies = switches[0].copies.load(Ordering::SeqCst) as u64;
    assert!(copies <= 1 + began.elapsed().as_secs() / 10, "{copies}");
    // The node still serves.
    add(&nodes[0], "c").await;

    switches[0].is_unreadable.store(false, Ordering::SeqCst);
    backups::back_up(&nodes[0]).await;
    wait_for("the recovery", || sickness().is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_finds_a_corrupt_page_that_no_command_reads() {
    let place = Place::new("n0", Start::Alone);
    let node = start(&place).await;
    let large = put("large", &"x".repeat(500_000));
    node.propose(large, deadline()).await.unwrap();
    purge(&node).await;
    close(node, &place).await;
    let path = place.config.data_directory.join("state/0/store.db");
    let database = fs::File::options().write(true).open(path).unwrap();
    database.write_all_at(&[0xff; 4096], 60 * 4096).unwrap();
    let problems = problems(&place).await;
    assert!(problems.contains("malformed"), "{problems}");
}
