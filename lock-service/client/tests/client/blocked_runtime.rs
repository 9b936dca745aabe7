//! Tests locks whose application blocks or stops its runtime. They use real connections and the real clock.

use std::thread::sleep;
use std::time::{Duration, Instant};

use futures::FutureExt;
use lock_client::{Client, Loss};
use test_support::PATIENCE;

use crate::fake_server::{FakeServer, cluster, healthy, problem};
use crate::support::http_builder;

fn client(server: &FakeServer) -> Client {
    http_builder(&[&server.endpoint]).build().unwrap()
}

/// Waits without letting the caller's runtime run.
fn block_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out before {what}");
        sleep(Duration::from_millis(10));
    }
}

fn block_until_requested(server: &FakeServer, path: &str, count: usize) {
    block_until(path, || server.requests(path).len() >= count);
}

#[tokio::test]
async fn locks_of_all_clients_are_renewed() {
    let (one, other) = (healthy(), healthy());
    let guard = client(&one).lock("a").acquire().await.unwrap();
    let second = client(&other).lock("b").acquire().await.unwrap();
    let first_deadline = guard.check().unwrap();
    block_until_requested(&one, "/v1/renew", 2);
    block_until_requested(&other, "/v1/renew", 2);
    assert!(guard.check().unwrap() > first_deadline && second.is_held());
}

#[tokio::test]
async fn loss_is_reported() {
    let server = cluster(|_| problem("lease_ended"));
    let guard = client(&server).lock("a").acquire().await.unwrap();
    block_until("the loss", || guard.lost().now_or_never().is_some());
    assert!(matches!(guard.check(), Err(Loss::LeaseEnded(_))));
}

#[tokio::test]
async fn maximum_hold_releases_the_lock() {
    let server = healthy();
    let request = client(&server).lock("a").stop_time(Duration::ZERO);
    let request = request.maximum_hold(Duration::from_secs(1));
    let guard = request.acquire().await.unwrap();
    block_until_requested(&server, "/v1/release", 1);
    assert_eq!(guard.check(), Err(Loss::HeldTooLong));
}

#[test]
fn lock_outlives_the_runtime_and_is_released_without_one() {
    let (server, runtime) = (healthy(), tokio::runtime::Runtime::new().unwrap());
    let guard = runtime.block_on(client(&server).lock("a").acquire());
    drop(runtime);
    block_until_requested(&server, "/v1/renew", 1);
    assert!(guard.unwrap().is_held());
    block_until_requested(&server, "/v1/release", 1);
}
