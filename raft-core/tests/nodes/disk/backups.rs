//! Backups, restores, and the data directories of stopped nodes.

use std::fs;

use tempfile::NamedTempFile;

use super::*;

pub async fn back_up(node: &RaftNode) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    node.backup(file.reopen().unwrap(), 7, deadline())
        .await
        .unwrap();
    file
}

fn restored_from(backup: &Path) -> Place {
    let place = Place::new("restored", Start::Existing);
    disk::restore::<Machine>(backup, &place.config.data_directory).unwrap();
    place
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_has_the_state_and_the_sessions_and_can_grow() {
    let place = Place::new("n0", Start::Alone);
    let old = start(&place).await;
    let retry = add(&old, "a").await;
    let backup = back_up(&old).await;
    assert_eq!(
        disk::verify_backup(backup.path(), open).unwrap().cluster,
        old.cluster_id()
    );
    stop(old).await;

    let place = restored_from(backup.path());
    stop(start(&place).await).await;
    let node = start(&place).await;
    let other = Place::new("other", Start::Join(vec![place.address()]));
    let other = start(&other).await;
    wait_for("two voters", || node.membership().is_voter(other.id())).await;
    write_once(&other, retry, || append("again")).await;
    add(&other, "b").await;
    assert_eq!([list(&node).await, list(&other).await], ["ab"; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_that_the_machine_cannot_read_is_rejected() {
    let place = Place::new("n0", Start::Alone);
    let backup = back_up(&*place.start::<List<Plain>>().await).await;
    let error = disk::verify_backup(backup.path(), open).unwrap_err();
    assert!(error.to_string().contains("failed in `restore`"), "{error}");
    let restored = restored_from(backup.path());
    let error = try_start::<1>(&restored, &Arc::default())
        .await
        .err()
        .unwrap();
    assert!(matches!(error, StartError::Failed(_)), "{error:?}");

    backup.as_file().set_len(60).unwrap();
    let empty = tempfile::tempdir().unwrap();
    disk::restore::<Machine>(backup.path(), empty.path()).unwrap_err();
    assert_eq!(fs::read_dir(empty.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_of_a_directory_has_the_whole_log_and_changes_nothing() {
    let place = Place::new("n0", Start::Alone);
    let data = &place.config.data_directory;
    let database = data.join("state/0/store.db");
    let node = start(&place).await;
    add(&node, "a").await;
    purge(&node).await;
    close(node, &place).await;
    let behind_the_log = fs::read(&database).unwrap();
    let node = start(&place).await;
    add(&node, "b").await;
    close(node, &place).await;
    fs::write(&database, &behind_the_log).unwrap();

    let backup = NamedTempFile::new().unwrap();
    disk::back_up_directory(data, open, &backup, 7).unwrap();
    assert!(fs::read(&database).unwrap() == behind_the_log);
    let restored = restored_from(backup.path());
    assert_eq!(list(&start(&restored).await).await, "ab");

    fs::remove_file(&database).unwrap();
    let problems = problems(&place).await;
    assert!(problems.contains("checkpoint is missing"), "{problems}");
}
