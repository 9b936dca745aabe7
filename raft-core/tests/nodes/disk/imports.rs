//! New clusters from databases that have no usable checkpoint.

use std::fs;

use rusqlite::Connection;
use tempfile::TempDir;

use super::*;

fn import(files: &Path, last_index: u64) -> Result<Place, StartError> {
    let place = Place::new("imported", Start::Existing);
    disk::import(files, open, last_index, &place.config.data_directory)?;
    Ok(place)
}

fn change(files: &Path, statements: &str) {
    let database = Connection::open(files.join("store.db")).unwrap();
    database.execute_batch(statements).unwrap();
}

fn database_without_raft() -> TempDir {
    let files = TempDir::new().unwrap();
    let rows = "CREATE TABLE items (key TEXT PRIMARY KEY, value TEXT NOT NULL); INSERT INTO items VALUES ('list', 'a')";
    change(files.path(), rows);
    files
}

/// Returns a stopped node with two sessions and the list `ab`, the id of its last write, and its last index.
async fn stopped_node() -> (Place, CommandId, u64) {
    let place = Place::new("old", Start::Alone);
    let node = start(&place).await;
    add(&node, "a").await;
    let id = add(&node, "b").await;
    let index = node.status().progress.last_log_index.unwrap();
    close(node, &place).await;
    (place, id, index)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_database_becomes_a_cluster_that_can_grow() {
    let files = database_without_raft();
    let before = fs::read(files.path().join("store.db")).unwrap();
    let place = import(files.path(), 700).unwrap();
    assert!(fs::read(files.path().join("store.db")).unwrap() == before);

    stop(start(&place).await).await;
    let node = start(&place).await;
    let other = Place::new("other", Start::Join(vec![place.address()]));
    let other = start(&other).await;
    wait_for("two voters", || node.membership().is_voter(other.id())).await;
    add(&other, "b").await;
    assert_eq!([list(&node).await, list(&other).await], ["ab"; 2]);
    assert!(node.status().progress.applied_index > Some(700));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_survive_a_lost_checkpoint_and_no_retry_is_applied_twice() {
    for (damage, knows_index) in [
        ("DROP TABLE raft_checkpoint", false),
        ("DELETE FROM raft_checkpoint WHERE number = 0", false),
        ("DELETE FROM raft_checkpoint WHERE number = 1", true),
        (
            "UPDATE raft_checkpoint SET bytes = x'00' WHERE number = 2",
            true,
        ),
        ("UPDATE raft_checkpoint SET bytes = x'00'", false),
    ] {
        let (old, retry, index) = stopped_node().await;
        let files = old.config.data_directory.join("state/0");
        change(&files, damage);
        let place = import(&files, 0).unwrap();
        let node = start(&place).await;
        add(&node, "c").await;
        let retried = node
            .propose_in_session(retry, append("b"), deadline())
            .await;
        assert!(matches!(retried, Err(SessionError::Expired)), "{damage}");
        assert_eq!(list(&node).await, "abc", "{damage}");
        let first_index = node.status().progress.snapshot_index;
        assert_eq!(first_index > Some(index), knows_index, "{damage}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intact_checkpoint_is_imported_only_without_its_log_and_keeps_its_sessions() {
    let (old, retry, index) = stopped_node().await;
    let files = old.config.data_directory.join("state/0");
    let error = import(&files, 0).err().unwrap().to_string();
    assert!(error.contains("back_up_directory"), "{error}");

    let moved = old.config.data_directory.join("moved");
    fs::rename(files, &moved).unwrap();
    let place = import(&moved, 0).unwrap();
    let node = start(&place).await;
    write_once(&node, retry, || append("b")).await;
    assert_eq!(list(&node).await, "ab");
    assert!(node.status().progress.snapshot_index > Some(index));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_paths_are_rejected_and_create_no_empty_cluster() {
    let running = Place::new("running", Start::Alone);
    let _node = start(&running).await;
    let (data, files) = (&running.config.data_directory, database_without_raft());
    let misnamed = database_without_raft();
    fs::rename(
        misnamed.path().join("store.db"),
        misnamed.path().join("old.db"),
    )
    .unwrap();
    let (partial, linked) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    fs::create_dir(partial.path().join("900")).unwrap();
    fs::write(partial.path().join("900.partial"), "").unwrap();
    let moved = linked.path().join("elsewhere");
    fs::create_dir_all(moved.join("0")).unwrap();
    std::os::unix::fs::symlink(&moved, linked.path().join("state")).unwrap();
    let lock = fs::File::create(moved.join("lock")).unwrap();
    lock.lock().unwrap();
    for (source, last_index, words) in [
        (&*files.path().join("missing"), 0, "No such file"),
        (&files.path().join("store.db"), 0, "name the directory"),
        (misnamed.path(), 0, "has no data"),
        (&data.join("state/0"), 0, "in use"),
        (&linked.path().join("state/0"), 0, "in use"),
        (&partial.path().join("900"), 0, "only a part"),
        (files.path(), u64::MAX, "too high"),
    ] {
        let error = import(source, last_index).err().unwrap().to_string();
        assert!(error.contains(words), "{source:?}: {error}");
    }
    let error = disk::import(files.path(), open, 0, data).unwrap_err();
    assert!(
        error.to_string().contains("data directory already"),
        "{error}"
    );
}
