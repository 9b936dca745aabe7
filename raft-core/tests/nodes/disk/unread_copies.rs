//! A `restore` that returns before the end of its copy.

use std::fs::File;

use super::redb_store::{READS_ALL, Redb, STOPS_AFTER_KEY_C};
use super::*;

async fn try_start<const RESTORE: u8>(
    place: &Place,
) -> Result<DiskNode<Redb<RESTORE>>, StartError> {
    let open = async || DiskNode::open(place.config.clone(), place.listen(), Redb::open, ()).await;
    in_time(retry_while_in_use(open)).await
}

#[track_caller]
fn assert_unread(error: impl ToString) {
    let error = error.to_string();
    assert!(error.contains("snapshot unread"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_that_was_not_read_to_its_end_is_never_installed() {
    let place = Place::new("n0", Start::Alone);
    let leader = try_start::<READS_ALL>(&place).await.unwrap();
    for key in ["c", "d"] {
        leader.propose(put(key, "1"), deadline()).await.unwrap();
    }
    purge(&leader).await;

    let learner = learner_of(&place);
    match try_start::<STOPS_AFTER_KEY_C>(&learner).await {
        Ok(joined) => assert_unread(in_time(joined.wait_for_failure()).await),
        Err(error) => assert_unread(error),
    }
    let corrected = try_start::<READS_ALL>(&learner).await.unwrap();
    corrected.read_barrier(deadline()).await.unwrap();
    let items = async |node: &DiskNode<Redb>| node.read(deadline(), Redb::items).await.unwrap();
    assert_eq!(items(&corrected).await, items(&leader).await);

    let backup = tempfile::NamedTempFile::new().unwrap();
    let out = File::create(backup.path()).unwrap();
    leader.backup(out, 0, deadline()).await.unwrap();
    assert_unread(disk::verify_backup(backup.path(), Redb::<STOPS_AFTER_KEY_C>::open).unwrap_err());
    let restored = Place::new("restored", Start::Existing);
    disk::restore::<Redb>(backup.path(), &restored.config.data_directory).unwrap();
    assert_unread(
        try_start::<STOPS_AFTER_KEY_C>(&restored)
            .await
            .err()
            .unwrap(),
    );
    let corrected = try_start::<READS_ALL>(&restored).await.unwrap();
    assert_eq!(items(&corrected).await, items(&leader).await);
}
