//! Retries in sessions, on real nodes.

use std::fs::File;
use std::num::NonZeroU32;
use std::sync::OnceLock;

use futures::future::join_all;
use raft_core::{
    CommandId, EntryContext, MachineError, NodeFailure, SessionError, Sessions, Start, restore,
};

use crate::support::*;

type Machine = Sessions<List<Plain>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propose_in_session_applies_once_on_any_node() {
    let places = Place::three();
    let nodes = start_all::<Machine>(&places).await;
    let session = nodes[0].open_session(deadline()).await.unwrap();
    let id = CommandId {
        session,
        sequence: 1,
    };
    let tries = nodes
        .iter()
        .map(|node| node.propose_in_session(id, 7, deadline()));
    for applied in join_all(tries).await {
        assert_eq!(applied.unwrap().response, 1);
    }
    let plain = nodes[1].propose_without_session(8, deadline()).await;
    assert_eq!(plain.unwrap().response, 2);
    for node in &nodes {
        take_snapshot(node).await;
    }
    stop_all(nodes).await;

    let nodes = start_all::<Machine>(&places[1..]).await;
    let retry = nodes[0].propose_in_session(id, 7, deadline()).await;
    assert_eq!(retry.unwrap().response, 1);
    nodes[1].close_session(session, deadline()).await.unwrap();
    let retry = nodes[0].propose_in_session(id, 7, deadline()).await;
    assert_eq!(retry, Err(SessionError::Expired));
    assert_eq!(nodes[0].read(|list| list.0.clone()), [7, 8]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_session_keeps_to_the_limit() {
    let place = Place::new("n0", Start::Alone);
    let machine = Machine::default().with_limit(NonZeroU32::MIN);
    let node = place.open(machine).await.unwrap();
    for _ in 0..3 {
        node.open_session(deadline()).await.unwrap();
    }
    stop(node).await;
    // A node with another limit replays the log to the same state.
    let node = place.start::<Machine>().await;
    node.read_barrier(deadline()).await.unwrap();
    assert_eq!(node.read(Sessions::session_count), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_adds_sessions_to_a_cluster_without() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<List<Plain>>().await;
    node.propose(&1, deadline()).await.unwrap();
    let backup = tempfile::NamedTempFile::new().unwrap();
    let out = File::create(backup.path()).unwrap();
    node.backup(out, 0, deadline()).await.unwrap();
    stop(node).await;
    let reason = place.failure::<Machine>().await;
    assert!(reason.contains("this build cannot read"), "{reason}");

    let place = Place::new("n0", Start::Existing);
    let directory = &place.config.data_directory;
    restore(
        backup.path(),
        directory,
        &Machine::default(),
        |_, _, _, _| Ok(()),
    )
    .unwrap();
    let node = place.start::<Machine>().await;
    let applied = node.propose_without_session(2, deadline()).await;
    assert_eq!(applied.unwrap().response, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_skipped_command_is_refused() {
    static SKIPPED: OnceLock<EntryContext> = OnceLock::new();
    struct Superstitious;
    impl Build for Superstitious {
        type Command = u64;

        fn number(number: u64) -> Result<u64, MachineError> {
            assert_ne!(number, 13);
            Ok(number)
        }

        fn is_skipped(entry: EntryContext) -> bool {
            SKIPPED.get() == Some(&entry)
        }
    }
    type Machine = Sessions<List<Superstitious>>;
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Machine>().await;
    let session = node.open_session(deadline()).await.unwrap();
    let id = |sequence| CommandId { session, sequence };
    node.propose_in_session(id(1), 13, deadline())
        .await
        .unwrap_err();
    let NodeFailure::Machine(failure) = in_time(node.wait_for_failure()).await else {
        panic!("{:?}", node.failure());
    };
    SKIPPED.set(failure.entry().unwrap()).unwrap();
    stop(node).await;

    // The first start has the command in its log, and the second has only a snapshot.
    for _ in 0..2 {
        let node = place.start::<Machine>().await;
        let retry = node.propose_in_session(id(1), 13, deadline()).await;
        assert_eq!(retry, Err(SessionError::Skipped));
        take_snapshot(&node).await;
        stop(node).await;
    }
    let node = place.start::<Machine>().await;
    let next = node.propose_in_session(id(2), 14, deadline()).await;
    assert_eq!(next.unwrap().response, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_open_and_close_while_the_disk_is_full() {
    let mut place = Place::new("n0", Start::Alone);
    place.config.free_space_floor_bytes = u64::MAX;
    let node = place.start::<Machine>().await;
    wait_for("the warning", || node.status().progress.low_on_space).await;
    let session = node.open_session(deadline()).await.unwrap();
    let id = CommandId {
        session,
        sequence: 1,
    };
    let ordinary = node.propose_in_session(id, 7, deadline()).await;
    assert_eq!(ordinary, Err(raft_core::ProposeError::DiskFull.into()));
    node.close_session(session, deadline()).await.unwrap();
}
