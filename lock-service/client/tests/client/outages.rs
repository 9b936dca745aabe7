//! Tests that programs get no errors when a node fails.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lock_client::Client;
use test_support::until;
use tokio::net::TcpSocket;
use tokio::time::Instant;

use crate::fake_server::{
    FakeServer, Reaction, Request, cluster_with_handlers, granted, healthy, problem, queued,
    released, renewed,
};
use crate::support::{client, http_builder};

const TASKS: usize = 400;

async fn acquire_and_release_all(client: &Client) {
    let tasks = (0..TASKS).map(async |number| {
        let guard = client.lock(format!("a/{number}")).acquire().await?;
        guard.release().await
    });
    let results = futures::future::join_all(tasks).await;
    let failed: Vec<_> = results.iter().filter_map(|it| it.as_ref().err()).collect();
    assert!(failed.is_empty(), "{} failed: {}", failed.len(), failed[0]);
}

#[tokio::test]
async fn hundreds_of_tasks_do_not_notice_an_address_that_refuses() {
    let works = healthy();
    // This socket does not listen, but keeps other tests from its port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let refused = format!("http://{}", socket.local_addr().unwrap());
    // Each client starts with a random node, so try several clients.
    for _ in 0..4 {
        let client = http_builder(&[&refused, &works.endpoint]).build().unwrap();
        acquire_and_release_all(&client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_tasks_do_not_notice_a_node_that_hangs() {
    let (hangs, works) = (healthy(), healthy());
    let client = client(&[&hangs, &works]);
    acquire_and_release_all(&client).await;
    hangs.freeze();
    for _ in 0..3 {
        acquire_and_release_all(&client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_leaves_a_node_that_hangs() {
    // Each node first puts the request into its queue, and then does not answer. Once `grants` is set, it grants the
    // lock.
    let grants = Arc::new(AtomicBool::new(false));
    let node = || {
        let grants = Arc::clone(&grants);
        let acquire = move |request: &Request| {
            if grants.load(Ordering::SeqCst) {
                granted(request, false)
            } else if request.timeout_ms < 2_000 {
                queued(request)
            } else {
                Reaction::Hang
            }
        };
        cluster_with_handlers(acquire, |_| renewed(120_000))
    };
    let nodes = [node(), node()];
    let client = client(&[&nodes[0], &nodes[1]]);
    // With such a long TTL, the client leaves the paused node in time only because it notices that the node gives no
    // sign of life.
    let lock = client.lock("a").ttl(Duration::from_secs(120));
    let wait = lock.wait(Duration::from_secs(600)).acquire();
    let freeze = async {
        let waits = |node: &FakeServer| node.requests("/v1/acquire").len() == 2;
        until("a request waits", async || nodes.iter().any(waits)).await;
        grants.store(true, Ordering::SeqCst);
        nodes
            .iter()
            .filter(|node| waits(node))
            .for_each(FakeServer::freeze);
        Instant::now()
    };
    let (guard, frozen) = tokio::join!(wait, freeze);
    assert!(frozen.elapsed() < Duration::from_secs(30));
    guard.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn release_continues_until_a_node_confirms_it() {
    // The outage is longer than the caller waits for the release.
    let outage = Duration::from_secs(4);
    let begun = OnceLock::new();
    let node = FakeServer::start(move |request| match request.path.as_str() {
        "/v1/acquire" => granted(request, true),
        "/v1/release" if begun.get_or_init(Instant::now).elapsed() < outage => problem("no_leader"),
        "/v1/release" => released(),
        other => panic!("nobody should ask for {other}"),
    });
    let client = client(&[&node]);
    let guard = client.lock("a").acquire().await.unwrap();
    let release = tokio::time::timeout(outage / 2, guard.release()).await;
    assert!(release.is_err(), "{release:?}");
    assert!(client.settle(Duration::from_secs(60)).await);
    let releases = node.requests("/v1/release");
    let took = releases.last().unwrap().at - releases[0].at;
    assert!(took >= outage, "given up after {took:?}");
}
