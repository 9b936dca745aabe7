//! Tests the types of the errors with which a node refuses to start or stops.

use std::fs;
use std::path::Path;

use super::*;
use crate::cluster::bootstrap::bootstrap_alone;
use crate::error::DataFault;
use crate::inspection::verify;
use crate::types::Member;

/// Opens a node at a new address, in a task of its own.
async fn open(folder: &Path, name: &str, start: Start) -> Result<Node<Register>, StartError> {
    let mut place = Place::new(name, start);
    place.config.data_directory = folder.to_owned();
    retry_while_in_use(async || {
        let (config, listener) = (place.config.clone(), place.listen());
        let opening = tokio::spawn(Node::open(config, listener, Register::default(), ()));
        in_time(opening).await.unwrap()
    })
    .await
}

#[tokio::test]
async fn open_names_what_start_calls_configuration() {
    type IsExpected = fn(&StartError) -> bool;
    let peers = |list: &[&str]| Start::InitialPeers(list.iter().map(ToString::to_string).collect());
    let cases: [(Start, IsExpected); 3] = [
        (Start::Existing, |error| {
            matches!(error, StartError::EmptyDirectory)
        }),
        (peers(&["127.0.0.1:1"]), |error| {
            matches!(error, StartError::OneInitialPeer)
        }),
        (
            peers(&["127.0.0.1:2", "127.0.0.1:3"]),
            |error| matches!(error, StartError::OwnAddressNotListed { address, .. } if address == "127.0.0.1:1"),
        ),
    ];
    for (start, is_expected) in cases {
        let places = [(); 2].map(|()| {
            let mut place = Place::new("a", start.clone());
            place.config.member = Member::new("a", "127.0.0.1:1");
            place
        });
        let config = |number: usize| places[number].config.clone();
        let opened = places[0].open(Register::default()).await;
        for error in [opened.err().unwrap(), config(1).check().unwrap_err()] {
            assert!(is_expected(&error), "{error:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_failure_and_open_report_a_removal() {
    let mut group = Group::start().await;
    let leader = group.leader().await;
    let gone = (leader + 1) % 3;
    let id = group.node(gone).id();
    let by = deadline();
    while group.node(leader).membership().contains(id) {
        let change = MembershipChange::Remove { node: id };
        if let Err(error) = group.node(leader).change_membership(change, None, by).await {
            assert!(Instant::now() < by, "{error}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    let failure = in_time(group.node(gone).wait_for_failure()).await;
    assert!(
        matches!(failure, NodeFailure::Removed { .. }),
        "{failure:?}"
    );
    assert_eq!(group.node(gone).status().failure, Some(failure.to_string()));

    group.stop(gone).await;
    let folder = &group.places[gone].config.data_directory;
    let error = open(folder, "again", Start::Existing).await.err().unwrap();
    assert!(
        matches!(error, StartError::Removed { node } if node == id),
        "{error:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_reports_a_taken_name_and_a_second_cluster() {
    let first = Place::new("n0", Start::Alone);
    let node = first.start::<Register>().await;
    node.propose(&1, deadline()).await.unwrap();
    let join = Start::Join(vec![first.address()]);
    let namesake = Place::new("n0", join.clone());
    let error = namesake.try_start::<Register>().await.err().unwrap();
    assert!(
        matches!(
            error,
            StartError::Rejected(MembershipError::Duplicate { .. })
        ),
        "{error:?}"
    );

    let second = Place::new("n2", join);
    let folder = second.config.data_directory.clone();
    let own = bootstrap_alone(folder, Member::new("n2", "127.0.0.1:1"))
        .await
        .unwrap();
    // If the peer answers too late for the start, the running node finds it.
    let found = match second.try_start::<Register>().await {
        Err(
            StartError::SecondCluster(found)
            | StartError::Failed(NodeFailure::SecondCluster(found)),
        ) => found,
        Err(error) => panic!("{error:?}"),
        Ok(node) => match in_time(node.wait_for_failure()).await {
            NodeFailure::SecondCluster(found) => found,
            failure => panic!("{failure:?}"),
        },
    };
    assert_eq!(
        (found.own_cluster, found.peer_cluster),
        (own.cluster, node.cluster_id())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_fault_tells_damage_from_other_storage_errors() {
    let place = Place::new("n0", Start::Alone);
    stop(place.start::<Register>().await).await;
    let folder = place.config.data_directory.clone();
    let assert_damaged = |error: StartError| {
        let Some(DataFault::Damaged(what)) = error.data_fault() else {
            panic!("{error:?}");
        };
        assert!(what.contains(folder.to_str().unwrap()), "{what}");
    };
    fs::write(folder.join("log/synced-mark"), "damaged").unwrap();
    assert_damaged(open(&folder, "n0", Start::Existing).await.err().unwrap());
    fs::write(folder.join("identity.json"), "damaged").unwrap();
    assert_damaged(open(&folder, "n0", Start::Existing).await.err().unwrap());
    assert_damaged(
        retry_while_in_use(async || verify(&folder, &Register::default()))
            .await
            .unwrap_err(),
    );

    let error = open(&folder.join("identity.json/below"), "n0", Start::Alone)
        .await
        .err()
        .unwrap();
    assert!(
        matches!(error, StartError::Storage(_)) && error.data_fault().is_none(),
        "{error:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_finds_the_directory_in_use_while_a_task_has_the_log() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Register>().await;
    let log_of_a_slow_task = node.log.clone();
    stop(node).await;
    let refused = place.open(Register::default()).await.err();
    assert!(matches!(refused, Some(StartError::InUse(_))), "{refused:?}");
    drop(log_of_a_slow_task);
    place.start::<Register>().await;
}
