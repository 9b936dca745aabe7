//! What a node with the settings of `Config::new` rejects, and how a program opts in.

use std::fs;

use raft_core::{Node, Start, StartError, bootstrap_alone};
use tokio::net::TcpSocket;

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_its_disk_does_not_bootstrap_alone_again() {
    let place = Place::new("n0", Start::Alone);
    let data = &place.config.data_directory;
    let (unmounted, record) = (data.with_extension("away"), data.with_extension("cluster"));
    let node = place.start::<List<Plain>>().await;
    assert!(place.config.recorded_cluster().is_some());
    node.propose(&10, deadline()).await.unwrap();
    stop(node).await;
    assert_eq!(place.problems::<List<Plain>>().await, "");
    fs::rename(data, &unmounted).unwrap();

    // The second time, the directory has the files of the failed start.
    for _ in 0..2 {
        let member = &place.config.member;
        for error in [
            retry_while_in_use(async || place.config.check())
                .await
                .err(),
            bootstrap_alone(data, member.clone()).await.err(),
            place.try_start::<List<Plain>>().await.err(),
        ] {
            let error = error.expect("a second cluster is rejected");
            assert!(matches!(error, StartError::DataMissing { .. }), "{error}");
            assert!(error.to_string().ends_with(record.to_str().unwrap()));
        }
    }

    fs::remove_dir_all(data).unwrap();
    fs::rename(&unmounted, data).unwrap();
    let node = place.start::<List<Plain>>().await;
    assert_eq!(numbers(&node).await, [10]);
    stop(node).await;
    assert_eq!(place.problems::<List<Plain>>().await, "");

    fs::remove_dir_all(data).unwrap();
    fs::remove_dir_all(record).unwrap();
    let node = place.start::<List<Plain>>().await;
    assert_eq!(numbers(&node).await, [0; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plaintext_on_all_addresses_needs_an_opt_in() {
    let place = Place::new("n0", Start::Alone);
    let mut config = place.config.clone();
    let open = async |config| {
        let socket = TcpSocket::new_v4().unwrap();
        // Keeps other machines away from this test.
        socket.bind_device(Some(b"lo")).unwrap();
        socket.bind(([0, 0, 0, 0], 0).into()).unwrap();
        let listener = socket.listen(16).unwrap();
        in_time(Node::open(config, listener, List::<Plain>::default(), ())).await
    };
    let error = open(config.clone()).await.err().expect("it is rejected");
    assert!(
        matches!(error, StartError::ExposedPlaintext { .. }),
        "{error}"
    );
    assert!(!config.data_directory.exists());

    config.allow_remote_plaintext = true;
    stop(open(config).await.unwrap()).await;
}
