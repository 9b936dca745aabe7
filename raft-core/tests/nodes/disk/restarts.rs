//! A node continues at its checkpoint, and never with the wrong files.

use std::fs;
use std::process::Command as Program;

use raft_core::{DataFault, MachineFailure, NodeFailure, ProposeError};

use super::machine::{NEW, POISON};
use super::*;

/// Replaces the directory `name` in `to` by that in `from`.
fn copy(name: &str, from: &Path, to: &Path) {
    fs::create_dir_all(to.join(name)).unwrap();
    fs::remove_dir_all(to.join(name)).unwrap();
    let copied = Program::new("cp")
        .arg("-a")
        .args([&from.join(name), to])
        .status();
    assert!(copied.unwrap().success());
}

async fn assert_damaged(place: &Place, words: &str) {
    let error = try_start::<1>(place, &Arc::default()).await.err().unwrap();
    assert!(
        matches!(error.data_fault(), Some(DataFault::Damaged(_))),
        "{error:?}"
    );
    assert!(error.to_string().contains(words), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_repeats_no_command_and_keeps_the_sessions() {
    let (place, switches) = (Place::new("n0", Start::Alone), Arc::default());
    let node = try_start(&place, &switches).await.unwrap();
    let before_purge = add(&node, "a").await;
    purge(&node).await;
    let after_purge = add(&node, "b").await;
    stop(node).await;

    let node = try_start(&place, &switches).await.unwrap();
    for retry in [before_purge, after_purge] {
        assert_eq!(
            write_once(&node, retry, || append("again")).await,
            Outcome::Done
        );
    }
    assert_eq!(list(&node).await, "ab");
    assert_eq!(switches.commands.load(Ordering::SeqCst), 2);
    assert_eq!(switches.copies.load(Ordering::SeqCst), 0);
    node.close_session(after_purge.session, deadline())
        .await
        .unwrap();
    stop(node).await;

    let node = start(&place).await;
    let closed = node.propose_in_session(after_purge, append("c"), deadline());
    assert_eq!(closed.await, Err(SessionError::Expired));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_files_are_used_only_while_the_log_has_what_they_lack() {
    let (place, old) = (Place::new("n0", Start::Alone), tempfile::tempdir().unwrap());
    let data = &place.config.data_directory;
    let node = start(&place).await;
    add(&node, "a").await;
    close(node, &place).await;
    copy("state", data, old.path());
    let node = start(&place).await;
    add(&node, "b").await;
    close(node, &place).await;

    copy("state", old.path(), data);
    let node = start(&place).await;
    assert_eq!(list(&node).await, "ab");
    purge(&node).await;
    close(node, &place).await;

    copy("state", old.path(), data);
    assert_damaged(&place, "older than the first entry of the log").await;
}

/// A node applies committed entries before it has synced them itself, so a crash can leave it like this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_may_be_ahead_of_the_log() {
    let (of_leader, old) = (Place::new("n0", Start::Alone), tempfile::tempdir().unwrap());
    let (leader, place) = (start(&of_leader).await, learner_of(&of_leader));
    let node = start(&place).await;
    add(&leader, "a").await;
    assert_eq!(list(&node).await, "a");
    close(node, &place).await;
    copy("log", &place.config.data_directory, old.path());
    add(&leader, "b").await;
    let node = start(&place).await;
    assert_eq!(list(&node).await, "ab");
    close(node, &place).await;

    copy("log", old.path(), &place.config.data_directory);
    let node = start(&place).await;
    add(&leader, "c").await;
    assert_eq!(list(&node).await, "abc");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_from_before_the_files_term_is_rejected() {
    let (place, old) = (Place::new("n0", Start::Alone), tempfile::tempdir().unwrap());
    let data = &place.config.data_directory;
    close(start(&place).await, &place).await;
    copy("log", data, old.path());
    let node = start(&place).await;
    add(&node, "a").await;
    close(node, &place).await;
    copy("log", old.path(), data);
    assert_damaged(&place, "the log was rolled back").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_and_missing_files_are_rejected() {
    let [place, other] = ["n0", "n0"].map(|name| Place::new(name, Start::Alone));
    for place in [&place, &other] {
        let node = start(place).await;
        add(&node, "a").await;
        close(node, place).await;
    }
    let data = &place.config.data_directory;
    copy("state", &other.config.data_directory, data);
    assert_damaged(&place, "another node or cluster").await;
    fs::remove_file(data.join("state/0/store.db")).unwrap();
    assert_damaged(&place, "checkpoint is missing").await;
    fs::remove_dir_all(data.join("state/0")).unwrap();
    assert_damaged(&place, "must have one directory").await;
    fs::remove_dir_all(data.join("state")).unwrap();
    assert_damaged(&place, "state is missing").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_from_before_a_restore_are_rejected() {
    let (old, new) = (
        Place::new("n0", Start::Alone),
        Place::new("n0", Start::Existing),
    );
    let node = start(&old).await;
    add(&node, "a").await;
    let backup = backups::back_up(&node).await;
    add(&node, "b").await;
    close(node, &old).await;
    disk::restore::<Machine>(backup.path(), &new.config.data_directory).unwrap();
    let node = start(&new).await;
    assert_eq!(list(&node).await, "a");
    close(node, &new).await;
    copy(
        "state",
        &old.config.data_directory,
        &new.config.data_directory,
    );
    assert_damaged(&new, "from before a restore").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_not_purged_if_the_machine_drops_its_checkpoint() {
    let place = Place::new("n0", Start::Alone);
    let switches = with_mistake(Mistake::StoresOnlyFirstCheckpoint);
    let node = try_start::<1>(&place, &switches).await.unwrap();
    node.propose(append("a"), deadline()).await.unwrap();
    node.trigger_snapshot().await.unwrap();
    let failure = in_time(node.wait_for_failure()).await.to_string();
    assert!(failure.contains("must store the checkpoint"), "{failure}");
    assert_eq!(node.status().progress.snapshot_index, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_command_is_named_and_can_be_skipped() {
    let place = Place::new("n0", Start::Alone);
    let node = start(&place).await;
    let id = CommandId {
        sequence: 2,
        ..add(&node, "a").await
    };
    let poisoned = node.propose_in_session(id, put(POISON, ""), deadline());
    assert_eq!(poisoned.await, Err(ProposeError::Unknown.into()));
    let failure = in_time(node.wait_for_failure()).await;
    let NodeFailure::Machine(MachineFailure::Failed { entry, message }) = failure else {
        panic!("{failure}");
    };
    assert_eq!(message, "it is poisoned");
    stop(node).await;

    let switches = Arc::new(Switches {
        skipped_index: Some(entry.index),
        ..Switches::default()
    });
    let node = try_start::<1>(&place, &switches).await.unwrap();
    let retried = node.propose_in_session(id, put(POISON, ""), deadline());
    assert_eq!(retried.await, Err(SessionError::Skipped));
    assert_eq!(list(&node).await, "a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_build_starts_until_a_new_command_is_used() {
    let (place, switches) = (Place::new("n0", Start::Alone), Arc::default());
    stop(start(&place).await).await;
    let node = try_start::<2>(&place, &switches).await.unwrap();
    node.propose(append("a"), deadline()).await.unwrap();
    stop(node).await;
    stop(start(&place).await).await;

    let node = try_start::<2>(&place, &switches).await.unwrap();
    node.propose(put(NEW, ""), deadline()).await.unwrap();
    purge(&node).await;
    stop(node).await;
    let error = try_start::<1>(&place, &switches).await.err().unwrap();
    assert!(
        error.to_string().contains("supports only version 1"),
        "{error}"
    );
    let node = try_start::<2>(&place, &switches).await.unwrap();
    assert_eq!(node.command_version(), 2);
}
