use std::fs;

use super::*;
use crate::config::Start;
use crate::node::tests::{Place, Register, deadline, retry_while_in_use, stop};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_describes_a_data_directory() {
    let mut place = Place::new("n0", Start::Alone);
    place.config.snapshot_after_entries = 20;
    place.config.keep_entries = 5;
    let node = place.start::<Register>().await;
    // The log is purged in batches, so many entries are needed.
    while node.status().progress.purged_index.is_none() {
        node.propose(&7, deadline()).await.unwrap();
    }
    stop(node).await;
    let folder = place.config.data_directory.clone();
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
    let gone = "a snapshot, which is missing";
    assert!(seen.problems[0].contains(gone), "{seen:?}");
    let restarted = place.try_start::<Register>().await;
    let error = restarted.err().unwrap().to_string();
    assert!(
        error.contains(gone) && error.contains("Start::Join"),
        "{error}"
    );

    fs::remove_dir_all(folder.join("log")).unwrap();
    let seen = retry_while_in_use(inspect_folder).await.unwrap();
    assert!(seen.problems[0].contains("its log is missing"), "{seen:?}");
}
