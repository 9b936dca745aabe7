//! Tests the loop that renews all leases of a client. `tests/clients/protocol` has the cases that all languages share.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use lock_api::LeaseSecret;
use lock_client::{Client, LockGuard};
use serde_json::{Value, json};
use test_support::until;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

use crate::fake_server::{
    Reaction, Request, TOKEN, answer, cluster, cluster_with_handlers, granted, healthy, problem,
    renewed,
};
use crate::simulation::Machine;
use crate::support::{builder, client, clock, http_builder};

const TTL: Duration = Duration::from_secs(15);
const SLOW_COMMIT: Duration = Duration::from_millis(800);

fn count_leases(request: &Request) -> usize {
    request.body["leases"].as_array().map_or(1, Vec::len)
}

/// Renews leases that each hold the lock `a`.
fn renew_all(request: &Request) -> Reaction {
    let Some(leases) = request.body["leases"].as_array() else {
        return renewed(15_000);
    };
    let result = |lease: &Value| {
        let lease: LeaseSecret = lease.as_str().unwrap().parse().unwrap();
        let holds = json!([{"lock": "a", "mode": "exclusive", "token": TOKEN}]);
        let renewal = json!({"ttl_ms": 15_000, "renew_after_ms": 5_000, "remaining_ms": 15_000, "holds": holds});
        json!({"lease_id": lease.id(), "renewal": renewal})
    };
    answer(json!({"leases": leases.iter().map(result).collect::<Value>(), "position": "9.0"}))
}

/// Says twice that an attempt was too short, leaves `unanswered` renewals without an answer, and then answers slowly.
fn renew_slowly(unanswered: usize) -> impl Fn(&Request) -> Reaction {
    let count = AtomicUsize::new(0);
    move |_| match count.fetch_add(1, Ordering::SeqCst) {
        0 | 1 => problem("deadline_exceeded"),
        number if number < 2 + unanswered => Reaction::Hang,
        _ => Reaction::Later(Duration::from_millis(2_500), renewed(15_000).into()),
    }
}

async fn take(client: &Client, count: usize) -> Vec<LockGuard> {
    let mut guards = Vec::new();
    for _ in 0..count {
        guards.push(client.lock("a").acquire().await.unwrap());
    }
    guards
}

#[tokio::test(start_paused = true)]
async fn many_locks_are_renewed_in_few_requests() {
    let server = cluster(renew_all);
    let guards = take(&client(&[&server]), 1_500).await;
    sleep(TTL).await;
    let before = server.requests("/v1/renew").len();
    sleep(TTL).await;
    assert!(guards.iter().all(LockGuard::is_held));
    let requests = &server.requests("/v1/renew")[before..];
    assert!(requests.len() <= 9, "{} requests", requests.len());
    assert!(requests.iter().all(|it| count_leases(it) <= 1_024));
}

#[tokio::test(start_paused = true)]
async fn refused_batches_are_halved_without_a_pause() {
    let server = cluster(|request| match count_leases(request) {
        ..=10 => renew_all(request),
        _ => problem("invalid_request"),
    });
    let guards = take(&client(&[&server]), 100).await;
    sleep(2 * TTL).await;
    assert!(guards.iter().all(LockGuard::is_held));
    let requests = server.requests("/v1/renew");
    let accepted = requests.iter().find(|it| count_leases(it) <= 10).unwrap();
    assert!(accepted.at - requests[0].at < Duration::from_millis(50));
}

#[tokio::test(start_paused = true)]
async fn renewals_of_many_waiters_do_not_wait_for_each_other() {
    let server = cluster_with_handlers(
        |request| granted(request, false),
        |request| Reaction::Later(SLOW_COMMIT, renew_all(request).into()),
    );
    let (client, began) = (client(&[&server]), Instant::now());
    let acquires = (0..200).map(|_| client.lock("a").acquire());
    let guards = try_join_all(acquires).await.unwrap();
    assert!(began.elapsed() < 2 * SLOW_COMMIT, "{:?}", began.elapsed());
    assert!(guards.iter().all(LockGuard::is_held));
}

#[tokio::test(start_paused = true)]
async fn request_ends_with_the_last_of_its_leases() {
    let server = cluster(|_| problem("no_leader"));
    let client = client(&[&server]);
    // This lock is not due during the test, and keeps the loop running.
    let _other = client.lock("a").ttl(100 * TTL).acquire().await.unwrap();
    let mut guards = take(&client, 2).await;
    sleep(Duration::from_secs(2)).await;
    while let Some(guard) = guards.pop() {
        guard.abandon();
        let before = server.requests("/v1/renew").len();
        sleep(Duration::from_millis(1_500)).await;
        let is_repeated = server.requests("/v1/renew").len() > before;
        assert_eq!(is_repeated, !guards.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_lock_is_left_out_of_later_renewals() {
    let server = cluster(renew_all);
    let mut guards = take(&client(&[&server]), 3).await;
    guards.pop().unwrap().abandon();
    sleep(TTL).await;
    let requests = server.requests("/v1/renew");
    assert!(!requests.is_empty() && requests.iter().all(|it| count_leases(it) == 2));
}

#[tokio::test(start_paused = true)]
async fn renewal_keeps_its_long_attempts_while_a_slow_cluster_has_no_leader() {
    let server = cluster(renew_slowly(2));
    let guards = take(&client(&[&server]), 1).await;
    sleep(TTL).await;
    assert!(guards[0].is_held());
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_lost_in_a_slow_cluster_is_not_renewed_any_more() {
    let server = cluster(|_| problem("deadline_exceeded"));
    let guards = take(&client(&[&server]), 1).await;
    sleep(TTL).await;
    assert!(!guards[0].is_held());
    let loss = guards[0].lost().await.to_string();
    assert!(loss.contains("scripted by the test"), "{loss}");
    let before = server.requests("/v1/renew").len();
    sleep(TTL).await;
    assert_eq!(server.requests("/v1/renew").len(), before);
}

#[tokio::test(start_paused = true)]
async fn request_ends_at_the_deadline_even_if_the_timer_is_late() {
    let (server, machine) = (
        cluster(|_| problem("deadline_exceeded")),
        Machine::default(),
    );
    let builder = builder(&[&server]).clock(clock(&machine));
    let guards = take(&builder.request_timeout(TTL).build().unwrap(), 1).await;
    sleep(TTL / 3).await;
    machine.freeze(3 * TTL);
    sleep(2 * TTL / 3).await;
    assert!(!guards[0].is_held());
    let before = server.requests("/v1/renew").len();
    sleep(TTL).await;
    assert_eq!(server.requests("/v1/renew").len(), before);
}

#[tokio::test(start_paused = true)]
async fn first_renewal_after_a_wait_has_more_time_in_a_slow_cluster() {
    let server = cluster_with_handlers(|request| granted(request, false), renew_slowly(1));
    assert!(take(&client(&[&server]), 1).await[0].is_held());
}

#[test]
fn client_with_its_own_clock_renews_after_the_runtime_of_an_earlier_lock_has_ended() {
    let start = || -> Runtime { Builder::new_current_thread().enable_all().build().unwrap() };
    let (first, second, server) = (start(), start(), healthy());
    let builder = http_builder(&[&server.endpoint]).clock(lock_client::BootClock);
    let client = builder.build().unwrap();
    let earlier = first.block_on(take(&client, 1));
    drop(first);
    second.block_on(async {
        let guards = take(&client, 1).await;
        let lease = server.requests("/v1/acquire").pop().unwrap().body["lease"].clone();
        let is_renewed = |request: &Request| request.body["lease"] == lease;
        until("the lease is renewed", async || {
            server.requests("/v1/renew").iter().any(is_renewed)
        })
        .await;
        assert!(guards[0].is_held() && !earlier[0].is_held());
    });
}
