//! Tests locks and leases over HTTP. Each route must pass its fields to the lock table and report the outcome. The
//! model's tests cover the rules of locks. The scripts of the simulation cover time, and nodes that disappear.

use lock_api::path;
use serde_json::{Value, json};
use tests::raw::{RawConnection, post_json};
use tests::{
    Acquire, Cluster, Http, SendAcquire, eventually, holder, new_secret, position, queue, secret_id,
};

use crate::storage_faults::files;

/// Checks that `object` has the fields of `expected`. Ignores its other fields.
#[track_caller]
fn assert_fields(object: &Value, expected: &Value) {
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&object[field], value, "{field}: {object}");
    }
}

#[tokio::test]
async fn locks_names_the_holder_on_each_node() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    let request = Acquire::new("job")
        .with("owner", "billing-1")
        .with("value", "10.0.0.1:80");
    let held = request.granted(&one).await;
    let repeated = request.granted(&two).await;
    assert_eq!(repeated.token, held.token);
    for http in [&one, &two, &three] {
        let expected = json!({
            "lease_id": request.lease_id(), "token": held.token, "owner": "billing-1",
            "value": "10.0.0.1:80",
        });
        assert_fields(holder(&http.lock("job").await), &expected);
    }
    let refused = Acquire::new("job").send(&two).await;
    let expected = json!({
        "lock": "job", "reason": "held", "holder_owner": "billing-1",
        "holder_lease_id": request.lease_id(), "queue_length": 0, "outcome": "not_applied",
        "retryable": false,
    });
    assert_fields(&refused.expect_problem(409, "lock_held"), &expected);

    let of_same_lease = Acquire::new("job").on_lease(request.lease());
    let problem = of_same_lease
        .send(&three)
        .await
        .expect_problem(409, "already_held");
    assert_eq!(problem["token"], held.token);
    let other_ttl = Acquire::new("other").with("lease", request.lease());
    for (wrong, field) in [
        (request.clone().with("owner", "billing-2"), "request_id"),
        (other_ttl.ttl_ms(30_000), "ttl_ms"),
    ] {
        let refused = wrong.send(&one).await;
        let problem = refused.expect_problem(400, "invalid_request");
        assert_eq!(problem["field"], field, "{problem}");
    }
    let stale = held.release_token(&two, held.token + 1).await;
    stale.expect_problem(409, "token_stale");
    for (http, was_held) in [(&two, true), (&three, false)] {
        assert_eq!(held.release(http).await.expect(200)["was_held"], was_held);
    }
    let late = request.send(&one).await.expect_problem(409, "grant_ended");
    assert_eq!(late["token"], held.token);

    let next = Acquire::new("job").granted(&two).await;
    for (token, status, verdict) in [
        (held.token, 409, "superseded"),
        (next.token, 200, "current"),
        (next.token + 1, 404, "unknown"),
    ] {
        let query = format!("{}?lock=job&token={token}", path::FENCE);
        assert_eq!(three.get(&query).await.expect(status)["verdict"], verdict);
    }
}

#[tokio::test]
async fn lease_holds_several_locks_until_it_is_revoked() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    let secret = new_secret();
    let open = json!({"lease": secret, "ttl_ms": 600_000, "owner": "batch"});
    let opened = one.post(path::LEASES, &open).await.expect(200);
    let expected = json!({"ttl_ms": 600_000, "renew_after_ms": 200_000});
    assert_fields(&opened, &expected);
    let locks = json!([{"name": "b", "mode": "shared"}, {"name": "a"}]);
    let both = json!({"lease": secret, "locks": locks});
    let granted = two.post(path::ACQUIRE, &both).await.expect(200);
    let holds = &granted["locks"];
    assert_fields(&holds[0], &json!({"lock": "a", "mode": "exclusive"}));
    assert_fields(&holds[1], &json!({"lock": "b", "mode": "shared"}));

    let own = path::LEASE.replace("{id}", &secret_id(&secret));
    let seen = three.get(&own).await.expect(200);
    let expected = json!({"owner": "batch", "explicit": true, "holds": holds});
    assert_fields(&seen, &expected);
    let listed = one.get(path::LEASES).await.expect(200);
    assert_eq!(&listed["leases"][0]["holds"], holds);
    let first = one.get("/v1/locks?prefix=&page_size=1").await.expect(200);
    let cursor = first["next_cursor"].as_str().unwrap();
    let second = two.get(&format!("/v1/locks?prefix=&cursor={cursor}")).await;
    assert_eq!(first["locks"][0]["lock"], "a");
    assert_eq!(second.expect(200)["locks"][0]["lock"], "b");

    let ended = Acquire::new("c").granted(&one).await;
    ended.release(&one).await.expect(200);
    let several = json!({"leases": [secret, new_secret(), ended.request.lease()]});
    let renewed = two.post(path::RENEW, &several).await.expect(200);
    assert_eq!(&renewed["leases"][0]["renewal"]["holds"], holds);
    for (at, code) in [(1, "lease_not_found"), (2, "lease_ended")] {
        assert_eq!(renewed["leases"][at]["problem"]["code"], code, "{renewed}");
    }

    let next = Acquire::new("a").wait_ms(120_000).queue_up(&one).await;
    Acquire::new("d").granted(&one).await;
    let own_wait = Acquire::new("d").on_lease(&secret).wait_ms(120_000);
    let own_waits = own_wait.spawn(&two);
    own_wait.seen_queued(&three).await;
    for was_live in [true, false] {
        let lease = json!({"lease": secret});
        let revoked = three.post(path::REVOKE_LEASE, &lease).await;
        assert_eq!(revoked.expect(200)["was_live"], was_live);
    }
    next.await.unwrap();
    own_waits.await.unwrap().expect_problem(409, "lease_ended");
}

#[tokio::test]
async fn waiting_request_keeps_its_place_on_any_node() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    let held = Acquire::new("job").granted(&one).await;
    // The node chooses lease and request id, and the answer names them.
    let body = json!({"lock": "job", "wait_ms": 120_000, "ttl_ms": 600_000});
    let impatient = one.with_timeout_ms(lock_api::DEFAULT_REQUEST_TIMEOUT_MS);
    let queued = impatient
        .post(path::ACQUIRE, &body)
        .await
        .expect_problem(409, "still_waiting");
    let first = Acquire::new("job")
        .wait_ms(120_000)
        .with("lease", queued["lease"].clone())
        .with("request_id", queued["request_id"].clone());
    let behind = Acquire::new("job").wait_ms(120_000).queue_up(&two).await;
    let again = first.still_waiting(&three).await;
    let queued_position = &queued["queue"][0]["queued_position"];
    let place = json!({"lock": "job", "place": 1, "length": 2, "queued_position": queued_position});
    assert_eq!(again["queue"], json!([place]));

    let waits = first.queue_up(&three).await;
    held.release(&one).await.expect(200);
    let granted = waits.await.unwrap();
    assert_eq!(granted.queued_position, position(queued_position));
    assert!(!behind.is_finished(), "two hold the lock");
    let cancelled = first.cancel(&two).await.expect(200);
    assert_eq!(cancelled["result"], "released");
    behind.await.unwrap();
}

#[tokio::test]
async fn cancelled_wait_ends_without_the_lock() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    Acquire::new("job").granted(&one).await;
    let impatient = Acquire::new("job").wait_ms(300).send(&two).await;
    impatient.expect_problem(409, "wait_timeout");
    let waiter = Acquire::new("job").wait_ms(120_000);
    let waiting = waiter.spawn(&two);
    waiter.seen_queued(&two).await;
    // The request `late` arrives after it was cancelled.
    let late = Acquire::new("free").wait_ms(120_000);
    for (request, result) in [
        (&waiter, "cancelled"),
        (&waiter, "already_ended"),
        (&late, "recorded"),
    ] {
        let cancelled = request.cancel(&three).await.expect(200);
        assert_eq!(cancelled["result"], result);
    }
    for answer in [waiting.await.unwrap(), late.send(&one).await] {
        answer.expect_problem(409, "wait_timeout");
    }
}

#[tokio::test]
async fn permits_and_delays_reach_the_lock_table() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    let two_of = |limit: u32| {
        let request = Acquire::new("pool").with("mode", "permits");
        request.with("permits", 2).with("limit", limit)
    };
    let held = two_of(3)
        .ttl_ms(600_000)
        .with("lock_delay_ms", 900_000)
        .granted(&one)
        .await;
    let problem = two_of(3).send(&two).await.expect_problem(409, "lock_held");
    assert_eq!(problem["reason"], "held");
    let other_limit = two_of(4).send(&three).await;
    other_limit.expect_problem(409, "mode_mismatch");
    let view = one.lock("pool").await;
    assert_fields(&view, &json!({"limit": 3}));
    assert_fields(holder(&view), &json!({"permits": 2}));

    let by_id = json!({"lease_id": held.request.lease_id()});
    let revoked = two.post(path::REVOKE_LEASE, &by_id).await.expect(200);
    // The lock is blocked for the rest of the TTL plus the lock delay.
    let held_back_ms = revoked["held_back_ms"].as_u64().unwrap();
    assert!((900_001..=1_500_000).contains(&held_back_ms), "{revoked}");
    let refused = two_of(3).send(&three).await;
    let problem = refused.expect_problem(409, "lock_held");
    assert_eq!(problem["reason"], "held_back");
    let ended = one.post(path::END_DELAY, &json!({"lock": "pool"})).await;
    ended.expect(200);
    two_of(3).granted(&two).await;
}

#[tokio::test]
async fn end_delay_ends_only_the_delay_that_it_names() {
    let cluster = Cluster::pooled().await;
    let [one, two, _] = cluster.each();
    let mut seen = Vec::new();
    for minimum_hold_ms in [600_000, 900_000] {
        let request = Acquire::new("job").with("minimum_hold_ms", minimum_hold_ms);
        request.granted(&one).await.release(&one).await.expect(200);
        let delay_id = one.lock("job").await["delay"]["delay_id"].take();
        for earlier in &seen {
            let late = two.post(path::END_DELAY, earlier).await;
            late.expect_problem(409, "delay_changed");
            assert_eq!(one.lock("job").await["delay"]["reason"], "minimum_hold");
        }
        let end = json!({"lock": "job", "delay_id": delay_id});
        assert_ne!(
            two.post(path::END_DELAY, &end).await.expect(200)["remaining_ms"],
            0
        );
        assert_eq!(
            two.post(path::END_DELAY, &end).await.expect(200)["remaining_ms"],
            0
        );
        seen.push(end);
    }
}

/// Without this limit, a request with 36 KB of lease secrets would get a response of 100 MB.
#[tokio::test]
async fn renewals_with_too_many_locks_for_one_response_are_refused() {
    let cluster = Cluster::pooled().await;
    let http = cluster.http(0);
    let names = (0..100).map(|number| format!("{number:0500}"));
    let locks: Vec<_> = names.map(|name| json!({ "name": name })).collect();
    let lease = new_secret();
    let acquire = json!({ "locks": locks, "lease": lease, "ttl_ms": 600_000 });
    http.post(path::ACQUIRE, &acquire).await.expect(200);
    let renew = async |count| {
        let body = json!({ "leases": vec![&lease; count] });
        http.post(path::RENEW, &body).await
    };
    renew(20).await.expect(200);
    let problem = renew(1_000).await.expect_problem(400, "invalid_request");
    assert_eq!(problem["field"], "leases", "{problem}");
}

/// Sends an acquire on a connection of its own and does not read the answer.
async fn send_and_hold(cluster: &Cluster, node: usize, body: &Value) -> RawConnection {
    let mut connection = RawConnection::open(cluster.http_address(node))
        .await
        .unwrap();
    let request = post_json(path::ACQUIRE, body.to_string().as_bytes());
    connection.send(&request).await.unwrap();
    connection
}

/// Waits until exactly `count` requests wait for the lock `job`, and returns their lease ids.
async fn wait_until_queued(http: &Http, count: usize) -> Vec<String> {
    eventually("the queue has changed", async || {
        let queue = queue(&http.lock("job").await);
        (queue.len() == count).then_some(queue)
    })
    .await
}

#[tokio::test]
async fn wait_without_ids_ends_with_its_connection() {
    let cluster = Cluster::pooled().await;
    let http = cluster.http(0);
    let held = Acquire::new("job").granted(&http).await;
    let named = Acquire::new("job").wait_ms(120_000);
    let connection = send_and_hold(&cluster, 1, &named.body).await;
    named.seen_queued(&http).await;
    drop(connection);
    // When the node has noticed that a later connection closed, it has also noticed that the connection above closed.
    for mut body in [
        json!({}),
        json!({"lease": new_secret()}),
        json!({"request_id": "mine"}),
    ] {
        (body["lock"], body["wait_ms"]) = (json!("job"), json!(120_000));
        let connection = send_and_hold(&cluster, 1, &body).await;
        wait_until_queued(&http, 2).await;
        drop(connection);
        assert_eq!(wait_until_queued(&http, 1).await, [named.lease_id()]);
    }
    held.release(&http).await.expect(200);
    named.granted(&cluster.http(2)).await;
}

#[tokio::test]
async fn secret_of_a_lease_appears_nowhere() {
    let mut cluster = Cluster::start().await;
    let http = cluster.http(0);
    let held = Acquire::new("job").granted(&http).await;
    let secret = held.request.lease().to_owned();
    let again = Acquire::new("job").on_lease(&secret);
    let wrong = json!({"lease": secret, "token": "wrong"});
    let mut shown = vec![
        again.send(&http).await.expect(409),
        held.release_token(&http, held.token + 1).await.expect(409),
        http.post(path::RELEASE, &wrong).await.expect(400),
    ];
    for path in [
        path::LOCKS,
        path::LEASES,
        path::METRICS,
        path::CLUSTER,
        path::BACKUP,
    ] {
        shown.push(http.get(path).await.expect(200));
    }
    http.post(path::SNAPSHOT, &json!({})).await.expect(200);
    cluster.until_logged(0, &["snapshot built"]).await;
    cluster.kill9_all();
    let mut found = files(cluster.folder());
    assert!(found.len() > 6, "logs and data");
    for (number, answer) in shown.iter().enumerate() {
        found.insert(format!("answer {number}").into(), answer.to_string().into());
    }
    let raw = u128::from_str_radix(&secret, 16).unwrap().to_be_bytes();
    for (place, bytes) in found {
        for needle in [secret.as_bytes(), &raw] {
            let mut windows = bytes.windows(needle.len());
            let is_shown = windows.any(|window| window == needle);
            assert!(!is_shown, "{place:?} shows the secret");
        }
    }
}

#[tokio::test]
async fn acquire_says_that_it_has_shortened_the_wait() {
    let cluster = Cluster::builder(1).start().await;
    let http = cluster.http(0);
    Acquire::new("job").granted(&http).await;
    let for_ever = Acquire::new("job").wait_ms(u64::MAX);
    let problem = for_ever.still_waiting(&http).await;
    let said = format!("`wait_ms` was shortened from {} to 86400000", u64::MAX);
    assert!(
        problem["detail"].as_str().unwrap().contains(&said),
        "{problem}"
    );

    cluster.run_palisade("settings wait_max_ms=100", 0).await;
    for (wait_ms, is_shortened) in [(100, false), (101, true)] {
        let reply = Acquire::new("job").wait_ms(wait_ms).send(&http).await;
        let problem = reply.expect_problem(409, "wait_timeout");
        let detail = problem["detail"].as_str().unwrap();
        assert_eq!(detail.contains("`wait_max_ms`"), is_shortened, "{problem}");
    }
}
