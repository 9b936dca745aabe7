//! The Rust client's `FakeCluster` behaves as a real node does, and observers see the same on both.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{EndReason, ErrorCode};
use lock_client::testing::{FakeCluster, TestNode};
use lock_client::{Client, ClientBuilder, Error, JobResult, LockGuard, Loss, Metadata, RunState};
use parking_lot::Mutex;
use tests::{PATIENCE, bin_dir, palisade_command, patiently, run_to_end, until};
use tokio::time::timeout;

async fn start_node() -> TestNode {
    let program = bin_dir().join("palisaded");
    TestNode::start_program(program).await.unwrap()
}

enum World {
    Fake(FakeCluster),
    Real(Box<TestNode>, Option<Box<LockGuard>>),
}

impl World {
    async fn both() -> [Self; 2] {
        [
            Self::Fake(FakeCluster::new()),
            Self::Real(Box::new(start_node().await), None),
        ]
    }

    fn builder(&self) -> ClientBuilder {
        match self {
            Self::Fake(fake) => fake.client_builder(),
            Self::Real(node, _) => Client::builder()
                .endpoints([node.endpoint()])
                .request_timeout(PATIENCE),
        }
    }

    /// Returns a client, and what its observer has seen.
    fn client(&self) -> (Client, Arc<Mutex<Vec<&'static str>>>) {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let kinds = Arc::clone(&seen);
        let builder = self
            .builder()
            // A faulty observer changes nothing.
            .observer(|_| std::panic::resume_unwind(Box::new(())))
            .observer(move |it| kinds.lock().push(it.kind.as_str()));
        (builder.build().unwrap(), seen)
    }

    async fn hold(&mut self, name: &str) {
        let client = self.builder().build().unwrap();
        match self {
            Self::Fake(fake) => fake.hold(name),
            Self::Real(_, held) => {
                *held = Some(Box::new(client.lock(name).acquire().await.unwrap()))
            }
        }
    }

    async fn free(&mut self, name: &str) {
        match self {
            Self::Fake(fake) => fake.free(name),
            Self::Real(_, held) => drop(held.take().unwrap().release().await.unwrap()),
        }
    }

    async fn lose(&self, name: &str, guard: &LockGuard) {
        match self {
            Self::Fake(fake) => fake.lose(name).await,
            Self::Real(node, _) => {
                let line = format!("force-release {name} --now --endpoints {}", node.endpoint());
                run_to_end(palisade_command().args(line.split(' ')), 0).await;
                patiently("the loss", guard.lost()).await;
            }
        }
    }
}

#[tokio::test]
async fn held_lock_is_refused_until_it_is_free() {
    for mut world in World::both().await {
        let (client, seen) = world.client();
        world.hold("a").await;
        let refused = client.lock("b").and("a").acquire().await.unwrap_err();
        assert_eq!(refused.code(), Some(&ErrorCode::LockHeld));
        let short = client.lock("a").wait(Duration::from_millis(1_200));
        let refused = short.acquire().await.unwrap_err();
        assert_eq!(refused.code(), Some(&ErrorCode::WaitTimeout));
        let given_up = client.lock("a").wait(PATIENCE).acquire();
        timeout(Duration::from_millis(50), given_up)
            .await
            .unwrap_err();
        assert_eq!(*seen.lock(), ["waiting", "failed"].repeat(3));

        let waiting = client.lock("b").and("a").wait(PATIENCE).acquire();
        let (guard, ()) = tokio::join!(waiting, world.free("a"));
        assert!(guard.unwrap().release().await.unwrap().was_held);
        assert_eq!(seen.lock()[6..], ["waiting", "acquired", "released"]);
    }
}

#[tokio::test]
async fn lock_one_of_gets_one_lock_of_a_pool() {
    for mut world in World::both().await {
        let (client, _) = world.client();
        let any = || client.lock_one_of(["c", "b", "a"]);
        world.hold("c").await;
        let first = any().acquire().await.unwrap();
        let second = any().acquire().await.unwrap();
        assert_eq!(
            (first.name(), second.name(), second.holds().len()),
            ("b", "a", 1)
        );
        let refused = any().acquire().await.unwrap_err();
        assert_eq!(refused.code(), Some(&ErrorCode::LockHeld));
        for wrong in [any().shared(), any().and("d")] {
            let refused = wrong.acquire().await.unwrap_err();
            assert_eq!(refused.code(), Some(&ErrorCode::InvalidRequest));
        }
        let (third, ()) = tokio::join!(any().wait(PATIENCE).acquire(), world.free("c"));
        assert_eq!(third.unwrap().name(), "c");
    }
}

#[tokio::test]
async fn lost_lock_fails_and_the_next_token_is_larger() {
    for world in World::both().await {
        let (client, seen) = world.client();
        let first = client.lock("a").acquire().await.unwrap();
        world.lose("a", &first).await;
        assert!(matches!(first.token(), Err(Loss::LeaseEnded(_))));
        until("the loss is observed", async || seen.lock().len() == 3).await;
        let second = client.lock("a").acquire().await.unwrap();
        assert!(second.token().unwrap() > first.token_unchecked());
        assert!(!first.release().await.unwrap().was_held);
        drop(second);
        let both = [
            "waiting", "acquired", "lost", "waiting", "acquired", "released",
        ];
        assert_eq!(*seen.lock(), both);
    }
}

#[tokio::test]
async fn minimum_hold_blocks_a_released_lock_but_not_a_cancelled_one() {
    for world in World::both().await {
        let (client, _) = world.client();
        let request = |name, hold| client.lock(name).minimum_hold(hold).acquire();
        request("a", PATIENCE)
            .await
            .unwrap()
            .cancel()
            .await
            .unwrap();
        request("a", PATIENCE)
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
        let refused = client.lock("a").acquire().await.unwrap_err();
        assert_eq!(refused.code(), Some(&ErrorCode::LockHeld));
        let short = request("b", Duration::from_millis(300)).await.unwrap();
        short.release().await.unwrap();
        drop(client.lock("b").wait(PATIENCE).acquire().await.unwrap());
    }
}

#[tokio::test]
async fn set_value_fails_once_its_lock_is_lost() {
    for world in World::both().await {
        let (client, _) = world.client();
        let metadata = Metadata::new([("zone".into(), "b".into())].into()).unwrap();
        let guard = client.lock("a").metadata(metadata).acquire().await.unwrap();
        let other = client.lock("b").acquire().await.unwrap();
        guard
            .set_value(Some("half".parse().unwrap()))
            .await
            .unwrap();
        world.lose("a", &guard).await;
        assert!(matches!(guard.set_value(None).await, Err(Error::Lost(_))));
        other.set_value(None).await.unwrap();
    }
}

#[tokio::test]
async fn run_is_tried_until_it_succeeds() {
    for world in World::both().await {
        let (client, _) = world.client();
        let request = || client.lock("a").once("v1");
        let previous = |guard: &LockGuard| guard.attempt().unwrap().previous.clone();
        let first = request().acquire().await.unwrap();
        world.lose("a", &first).await;
        let late = first.finish(JobResult::Succeeded, None).await;
        assert!(matches!(late, Err(Error::Lost(_))), "{late:?}");

        let second = request().acquire().await.unwrap();
        assert_eq!(previous(&second), Some(RunState::Unfinished));
        second.finish(JobResult::Failed, None).await.unwrap();
        for refused in [request(), request().retry_failed().max_attempts(2)] {
            let error = refused.acquire().await.unwrap_err();
            assert_eq!(error.code(), Some(&ErrorCode::RunFailed));
        }

        let third = request().retry_failed().acquire().await.unwrap();
        assert_eq!(previous(&third), Some(RunState::Failed));
        let waiter = request().retry_failed().max_attempts(9).wait(PATIENCE);
        let finish = third.finish(JobResult::Succeeded, None);
        let (waited, finished) = tokio::join!(waiter.acquire(), finish);
        finished.unwrap();
        assert!(waited.unwrap_err().is_run_done());
    }
}

#[tokio::test]
async fn loss_frees_all_locks_of_a_request() {
    for world in World::both().await {
        let (client, _) = world.client();
        let both = client.lock("a").and("b").acquire().await.unwrap();
        world.lose("a", &both).await;
        drop(client.lock("b").acquire().await.unwrap());
    }
}

#[tokio::test]
async fn loss_is_recorded_as_a_forced_release() {
    for world in World::both().await {
        let (client, _) = world.client();
        let guard = client.lock("a").once("v1").acquire().await.unwrap();
        world.lose("a", &guard).await;
        let history = client.history(&"a".parse().unwrap(), None).await.unwrap();
        assert_eq!(history.holds[0].end, Some(EndReason::LeaseForced));
    }
}

#[tokio::test]
async fn lose_does_not_wait_for_the_next_renewal() {
    let cluster = FakeCluster::new();
    let request = cluster.client().lock("b").and("a");
    let guard = request
        .ttl(Duration::from_secs(3_600))
        .acquire()
        .await
        .unwrap();
    cluster.lose("a").await;
    assert!(!guard.is_held() && !cluster.is_held("b"));
}

#[tokio::test]
async fn fake_cluster_refuses_what_it_does_not_imitate() {
    let client = FakeCluster::new().client();
    let shared = client.lock("a").shared().acquire().await.unwrap_err();
    let read = client.lock_view(&"a".parse().unwrap()).await.unwrap_err();
    for error in [shared, read] {
        assert!(error.to_string().contains("use TestNode"), "{error}");
    }
}

#[tokio::test]
async fn test_node_names_a_missing_program() {
    let error = TestNode::start_program("/no/palisaded").await.unwrap_err();
    assert!(error.to_string().contains("Set PALISADED"), "{error}");
}

#[tokio::test]
async fn test_node_stops_when_it_is_dropped() {
    let node = start_node().await;
    node.client()
        .unwrap()
        .with_timeout(PATIENCE)
        .version()
        .await
        .unwrap();
    let address = node.endpoint().replace("http://", "");
    drop(node);
    let is_closed = async || tokio::net::TcpStream::connect(&address).await.is_err();
    until("its port is closed", is_closed).await;
}
