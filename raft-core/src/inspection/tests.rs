use std::fs;

use super::*;
use crate::node::tests::{Group, deadline, retry_while_in_use};
use crate::simulation::register::Register;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_describes_a_data_directory() {
    let mut group = Group::start_with(1, |config| {
        config.snapshot_after_entries = 20;
        config.keep_entries = 5;
    })
    .await;
    // The log is purged in batches, so many entries are needed.
    while group.node(0).status().progress.purged_index.is_none() {
        group.node(0).propose(&7, deadline()).await.unwrap();
    }
    group.stop(0).await;
    let folder = group.folder(0);
    let inspect_folder = async || verify(&folder, &Register::default());
    let seen = retry_while_in_use(inspect_folder).await.unwrap();
    assert_eq!(seen.problems, Vec::<String>::new());
    assert!(!seen.torn_tail);
    let (first, last) = (seen.first.unwrap(), seen.last.unwrap());
    assert_eq!(seen.purged.unwrap().index + 1, first.index);
    assert_eq!(seen.mark.unwrap().synced_below, last.index + 1);
    assert!(seen.committed.unwrap().index <= last.index);
    assert!(seen.snapshot.unwrap().last.unwrap().index >= seen.purged.unwrap().index);
    assert_eq!(seen.vote.unwrap().node, seen.node);
    assert_eq!(seen.membership.unwrap().members[&seen.node].name, "n0");
    assert!(seen.cluster.is_some());

    fs::remove_dir_all(folder.join("snapshots")).unwrap();
    let seen = retry_while_in_use(inspect_folder).await.unwrap();
    let gone = "that snapshot is gone";
    assert!(seen.problems[0].contains(gone), "{seen:?}");
    let error = retry_while_in_use(async || group.restart(0).await)
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(
        error.contains(gone) && error.contains("Start::Join"),
        "{error}"
    );

    fs::remove_dir_all(folder.join("log")).unwrap();
    let seen = retry_while_in_use(inspect_folder).await.unwrap();
    assert!(seen.problems[0].contains("its log is missing"), "{seen:?}");
}
