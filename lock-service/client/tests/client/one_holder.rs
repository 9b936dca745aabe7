//! Tests that a guard believes in no more than the cluster gave, and that the client ends no lock that is still in use.

use std::collections::HashSet;
use std::time::Duration;

use lock_client::{Client, Error, HoldState, Loss, Session};
use serde_json::{Value, json};
use test_support::{PATIENCE, until};
use tokio::time::{Instant, sleep, timeout};

use crate::fake_server::{
    FakeServer, Reaction, Request, TOKEN, answer, cancelled, granted, problem_with, released,
    renewed,
};
use crate::simulation::Machine;
use crate::support::{builder, client, clock, http_builder};

const TTL_MS: u64 = 3_000;

/// Starts a healthy cluster, except that `change` can change each answer to a request for `path`.
fn server(path: &'static str, change: impl Fn(&mut Value) + Send + Sync + 'static) -> FakeServer {
    FakeServer::start(move |request| {
        let mut reaction = healthy_answer(request);
        if let Reaction::Answer(_, body) = &mut reaction
            && request.path == path
        {
            change(body);
        }
        reaction
    })
}

fn healthy_answer(request: &Request) -> Reaction {
    match request.path.as_str() {
        "/v1/leases" => answer(json!({
            "lease": request.body["lease"], "lease_id": "0".repeat(32), "ttl_ms": request.body["ttl_ms"],
            "renew_after_ms": 300, "remaining_ms": request.body["ttl_ms"], "position": "1.0",
        })),
        "/v1/acquire" => granted(request, true),
        "/v1/renew" => renewed(TTL_MS),
        "/v1/release" => released(),
        "/v1/cancel" => cancelled(),
        _ => answer(json!({"lease_id": "0".repeat(32), "was_live": true, "position": "3.0"})),
    }
}

async fn open(server: &FakeServer, ttl_ms: u64) -> (Client, Session) {
    let client = client(&[server]);
    let session = open_session(&client, ttl_ms).await;
    (client, session)
}

async fn open_session(client: &Client, ttl_ms: u64) -> Session {
    client
        .session()
        .ttl(Duration::from_millis(ttl_ms))
        .stop_time(Duration::from_millis(300))
        .open()
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn acquire_in_a_session_follows_a_lease_made_anew() {
    let server = server("/v1/acquire", |grant| grant["ttl_ms"] = json!(TTL_MS));
    let (_, session) = open(&server, 180_000).await;
    let long = session.check().unwrap();
    let guard = session.lock("a").acquire().await.unwrap();
    assert!(guard.check().unwrap() < long);
    assert_eq!(server.requests("/v1/acquire")[0].body["ttl_ms"], 180_000);
}

#[tokio::test(start_paused = true)]
async fn acquire_believes_no_grant_of_another_request() {
    for (field, other) in [
        ("/lease", "1".repeat(32)),
        ("/lease_id", "1".repeat(32)),
        ("/request_id", "other".into()),
        ("/locks/0/lock", "b".into()),
        ("/locks/0/mode", "shared".into()),
    ] {
        let server = server("/v1/acquire", move |grant| {
            *grant.pointer_mut(field).unwrap() = json!(other)
        });
        let client = client(&[&server]).with_timeout(Duration::from_millis(300));
        let result = client.lock("a").acquire().await;
        assert!(
            matches!(result, Err(Error::Unknown { .. })),
            "{field}: {result:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn renew_believes_no_answer_for_another_lease() {
    let server = server("/v1/renew", |renewal| {
        renewal["lease_id"] = json!("1".repeat(32))
    });
    let client = client(&[&server]).with_timeout(Duration::from_millis(300));
    let result = client.renew(&"2".repeat(32).parse().unwrap()).await;
    assert!(matches!(result, Err(Error::Unknown { .. })), "{result:?}");
}

#[tokio::test]
async fn renew_leaves_the_connection_of_a_foreign_answer() {
    let refusal = || problem_with("lease_ended", json!({"lease_id": "1".repeat(32)}));
    let refusing = FakeServer::start(move |_| refusal());
    let renewing = server("/v1/renew", |renewal| {
        renewal["lease_id"] = json!("1".repeat(32))
    });
    for server in [refusing, renewing] {
        let client = http_builder(&[&server.endpoint]).build().unwrap();
        let renewal =
            tokio::spawn(async move { client.renew(&"2".repeat(32).parse().unwrap()).await });
        until("three renewals arrive", async || {
            server.requests("/v1/renew").len() >= 3
        })
        .await;
        renewal.abort();
        let requests = server.requests("/v1/renew");
        let connections: HashSet<_> = requests.iter().map(|request| request.from).collect();
        assert_eq!(connections.len(), requests.len());
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_in_a_session_follows_the_log_of_a_restore() {
    let server = FakeServer::start(|request| {
        let mut reaction = healthy_answer(request);
        match (&mut reaction, request.path.as_str()) {
            (Reaction::Answer(_, lease), "/v1/leases") => lease["position"] = json!("500.0"),
            (_, "/v1/acquire") => return granted(request, false),
            _ => {}
        }
        reaction
    });
    let (_, session) = open(&server, 180_000).await;
    assert!(session.lock("a").acquire().await.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn acquire_cancels_its_wait_if_the_session_is_lost() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        "/v1/acquire" | "/v1/renew" => Reaction::Hang,
        _ => healthy_answer(request),
    });
    let (client, session) = open(&server, TTL_MS).await;
    let result = session.lock("a").wait(PATIENCE).acquire().await;
    assert!(matches!(result, Err(Error::Lost(_))), "{result:?}");
    assert!(client.settle(PATIENCE).await);
    assert!(!server.requests("/v1/cancel").is_empty());
}

#[tokio::test(start_paused = true)]
async fn lost_returns_if_a_renewal_names_another_lock() {
    let server = server("/v1/renew", |renewal| {
        renewal["holds"] = json!([{"lock": "b", "mode": "exclusive", "token": TOKEN}])
    });
    let (_, session) = open(&server, 6_000).await;
    let own = self::client(&[&server]).lock("a").acquire().await.unwrap();
    let of_session = session.lock("a").acquire().await;
    assert_eq!(timeout(PATIENCE, own.lost()).await, Ok(Loss::NotHeld));
    match of_session {
        Ok(guard) => assert_eq!(timeout(PATIENCE, guard.lost()).await, Ok(Loss::NotHeld)),
        Err(error) => assert!(matches!(error, Error::LostBeforeUse(Loss::NotHeld))),
    }
}

#[tokio::test(start_paused = true)]
async fn release_of_a_sessions_shared_lock_names_the_request() {
    let server = FakeServer::start(healthy_answer);
    let (_, session) = open(&server, 180_000).await;
    let guard = session.lock("a").shared().acquire().await.unwrap();
    guard.release().await.unwrap();
    // A delayed duplicate of a release would also end the session's next grant, which has the same fencing token.
    assert!(server.requests("/v1/release").is_empty());
    assert_eq!(
        server.requests("/v1/cancel")[0].body["request_id"],
        server.requests("/v1/acquire")[0].body["request_id"]
    );
}

#[tokio::test(start_paused = true)]
async fn release_ends_the_watches_of_a_guard() {
    let server = FakeServer::start(healthy_answer);
    let (_, session) = open(&server, 180_000).await;
    let guard = session.lock("a").acquire().await.unwrap();
    let mut watch = guard.watch();
    guard.release().await.unwrap();
    assert_eq!(watch.next().await, HoldState::Lost(Loss::NotHeld));
}

#[tokio::test(start_paused = true)]
async fn abandon_keeps_a_dropped_session_from_revoking() {
    let server = FakeServer::start(healthy_answer);
    let (client, session) = open(&server, 180_000).await;
    session.lock("a").acquire().await.unwrap().abandon();
    drop(session);
    assert!(client.settle(PATIENCE).await);
    assert!(server.requests("/v1/leases/revoke").is_empty());
}

#[tokio::test(start_paused = true)]
async fn drop_after_the_maximum_hold_leaves_the_stop_time() {
    let server = FakeServer::start(healthy_answer);
    let machine = Machine::default();
    let client = builder(&[&server]).clock(clock(&machine)).build().unwrap();
    let session = open_session(&client, 180_000).await;
    let hold = Duration::from_millis(500);
    let guard = session
        .lock("a")
        .maximum_hold(hold)
        .acquire()
        .await
        .unwrap();
    // No timer of the client ends, as in a paused process.
    machine.freeze(3 * hold + Duration::from_millis(1));
    sleep(3 * hold).await;
    let resumed = Instant::now();
    drop(guard);
    assert!(client.settle(PATIENCE).await);
    assert!(server.requests("/v1/release")[0].at >= resumed + Duration::from_millis(300));
}
