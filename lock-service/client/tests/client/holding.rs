//! Tests how the client keeps a lock, and how it notices the loss.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_client::{Clock, Error, HoldState, LockGuard, LockRequest, Loss};
use serde_json::json;
use test_support::until;
use tokio::time::{Instant, sleep};

use crate::fake_server::{FakeServer, Reaction, answer, cluster, granted, problem, renewed};
use crate::simulation::Machine;
use crate::support::{builder, client, clock};

const TTL: Duration = Duration::from_millis(3_000);

/// Grants at once, and reacts to the n-th renewal (from 0) as the test says.
fn server(renew: impl Fn(usize) -> Reaction + Send + Sync + 'static) -> FakeServer {
    let count = AtomicUsize::new(0);
    cluster(move |_| renew(count.fetch_add(1, Ordering::SeqCst)))
}

fn request(server: &FakeServer) -> LockRequest {
    client(&[server])
        .lock("a")
        .ttl(TTL)
        .stop_time(Duration::from_millis(800))
}

async fn take(server: &FakeServer) -> LockGuard {
    request(server).acquire().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn maximum_hold_ends_a_lock() {
    let server = server(|_| renewed(3_000));
    let (hold, clock) = (Duration::from_millis(1_200), clock(&Machine::default()));
    let held = request(&server).maximum_hold(hold).acquire().await.unwrap();
    let mut watch = held.watch();
    let HoldState::Held { deadline } = watch.next().await else {
        panic!("not held")
    };
    assert_eq!(held.lost().await, Loss::HeldTooLong);
    assert!(clock.now() >= deadline);
    assert_eq!(held.token(), Err(Loss::HeldTooLong));
    while let HoldState::Held { .. } = watch.next().await {}
    // The client releases the lock although the holder does not call `release`.
    until("the release arrives", async || {
        !server.requests("/v1/release").is_empty()
    })
    .await;
    assert!(server.requests("/v1/release")[0].at > server.requests("/v1/acquire")[0].at + hold);
}

#[tokio::test(start_paused = true)]
async fn lost_returns_before_the_ttl_without_renewals() {
    let late: fn() -> Reaction = || Reaction::Later(TTL, Box::new(renewed(3_000)));
    for renewal in [late, || Reaction::Hang] {
        let server = server(move |_| renewal());
        let (begun, clock) = (Instant::now(), clock(&Machine::default()));
        let held = take(&server).await;
        let deadline = held.check().unwrap();
        let loss = held.lost().await;
        assert!(begun.elapsed() < TTL, "lost after {:?}", begun.elapsed());
        assert!(clock.now() >= deadline, "lost before the local deadline");
        assert!(matches!(loss, Loss::NotRenewed { .. }), "{loss}");
        // An answer that arrives after the loss must not move the deadline.
        sleep(TTL).await;
        assert!(!held.is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn check_fails_in_time_if_the_runtime_is_blocked() {
    let server = server(|_| Reaction::Hang);
    let machine = Machine::default();
    let client = builder(&[&server]).clock(clock(&machine)).build().unwrap();
    let held = client.lock("a").ttl(TTL).acquire().await.unwrap();
    assert!(held.is_held());
    // No timer of the client ends, as in a paused process.
    machine.freeze(2 * TTL);
    sleep(TTL).await;
    assert!(!held.is_held());
    assert!(held.token().is_err(), "its first use is refused");
}

#[tokio::test(start_paused = true)]
async fn failed_renewals_are_tried_again_until_one_is_confirmed() {
    let server = server(|n| match n % 3 {
        0 => Reaction::Drop,
        1 => problem("no_leader"),
        _ => renewed(3_000),
    });
    let clock = clock(&Machine::default());
    let held = take(&server).await;
    let (first, mut watch) = (held.check().unwrap(), held.watch());
    while clock.now() < first {
        assert!(matches!(watch.next().await, HoldState::Held { .. }));
    }
    assert!(held.is_held(), "the renewals did not move the deadline");
}

#[tokio::test(start_paused = true)]
async fn acquire_refuses_a_ttl_without_room_for_the_stop_time() {
    let server = server(|_| renewed(3_000));
    let request = request(&server).stop_time(Duration::from_secs(3));
    match request.acquire().await.unwrap_err() {
        Error::TtlTooShort {
            ttl_ms: 3_000,
            smallest_ttl_ms,
            ..
        } => {
            assert!(smallest_ttl_ms > 3_000);
        }
        other => panic!("{other}"),
    }
    assert!(server.requests("/v1/acquire").is_empty());
}

#[tokio::test(start_paused = true)]
async fn work_under_a_guard_is_dropped_when_the_lock_is_lost() {
    let server = server(|_| problem("lease_ended"));
    let held = take(&server).await;
    let worked = held.run(std::future::pending::<()>()).await;
    assert!(matches!(worked, Err(Loss::LeaseEnded(_))));

    let healthy = self::server(|_| renewed(3_000));
    let held = take(&healthy).await;
    assert_eq!(held.run(async { 7 }).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn work_does_not_resume_after_a_pause_that_outlasts_the_deadline() {
    let (server, machine) = (server(|_| Reaction::Hang), Machine::default());
    let client = builder(&[&server]).clock(clock(&machine)).build().unwrap();
    let held = client.lock("a").ttl(TTL).acquire().await.unwrap();
    // The work wakes before the renewal loop does.
    machine.freeze(2 * TTL);
    let mut has_resumed = false;
    let work = async {
        sleep(TTL).await;
        has_resumed = true;
    };
    assert!(matches!(held.run(work).await, Err(Loss::NotRenewed { .. })));
    assert!(!has_resumed);
}

#[tokio::test(start_paused = true)]
async fn session_renews_all_its_guards_together() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        "/v1/leases" => answer(json!({
            "lease": request.body["lease"], "lease_id": "0".repeat(32), "ttl_ms": 3_000,
            "renew_after_ms": 300, "remaining_ms": 3_000, "position": "1.0",
        })),
        "/v1/acquire" => granted(request, true),
        "/v1/renew" => renewed(3_000),
        "/v1/leases/revoke" => answer(json!({
            "lease_id": "0".repeat(32), "was_live": true, "position": "3.0",
        })),
        other => panic!("nobody should ask for {other}"),
    });
    let session = client(&[&server])
        .session()
        .ttl(TTL)
        .stop_time(Duration::from_millis(100))
        .open()
        .await
        .unwrap();
    let first = session.lock("a").acquire().await.unwrap();
    // Each renewal after the grant must list the fencing token. Otherwise the guard would report a loss.
    let mut watch = first.watch();
    for _ in 0..3 {
        assert!(matches!(watch.next().await, HoldState::Held { .. }));
    }
    let lease = server.requests("/v1/leases")[0].body["lease"].clone();
    assert_eq!(server.requests("/v1/acquire")[0].body["lease"], lease);
    session.close().await.unwrap();
    assert!(first.token().is_err(), "the session is closed");
    assert_eq!(server.requests("/v1/leases/revoke").len(), 1);
}
