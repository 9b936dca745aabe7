//! A client gives up on a node, and goes on elsewhere. The request that it has left behind must not undo that.

use std::time::{Duration, UNIX_EPOCH};

use lock_api::{TokenHash, path};
use tokio::time::timeout;

use crate::scripted::delays::{CATCH_UP_TIME, CLIENT_TIMEOUT, for_each_delay, hold_up};
use crate::scripted::*;

/// Sends a command, and closes the connection when it is dropped.
async fn last_command(mut connection: RedisConnection, command: &[&str]) {
    connection.call(command).await.unwrap();
}

/// The date after this time, in milliseconds since 1970.
fn date_after(time: Duration) -> u64 {
    (UNIX_EPOCH.elapsed().unwrap() + time).as_millis() as u64
}

async fn open_lease(client: &Client) -> Value {
    let opened = client.post(path::LEASES, &json!({"ttl_ms": 600_000})).await;
    assert!(opened.status < 300, "{opened:?}");
    opened.body["lease"].clone()
}

async fn cycle(client: &Client, request: &Acquire) {
    client.release(&client.granted(request).await).await;
}

/// Keeps a lease busy for so long that it has no more room for the requests before.
async fn make_many_requests(client: &Client, lease: &Value) {
    for _ in 0..70 {
        cycle(client, &Acquire::new("other").with("lease", lease.clone())).await;
    }
}

#[test]
fn late_redis_release_ends_no_hold_that_was_obtained_while_time_stood_still() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [slow, other] = others(leader);
        let (mut first, mut second) = (cluster.redis(slow).await, cluster.redis(other).await);
        let obtain = ["EVAL", OBTAIN, "1", "job", "process", "60000"];
        sleep(seconds(2)).await;
        assert_eq!(first.call(&obtain).await.unwrap(), ":1");
        cluster.pause([slow, leader]).await;
        let release = last_command(first, &["EVAL", RELEASE, "1", "job", "process"]);
        assert!(timeout(seconds(2), release).await.is_err());
        let (obtained, ()) = tokio::join!(second.call(&obtain), async {
            sleep(millis(500)).await;
            cluster.run([leader]).await;
        });
        assert_eq!(obtained.unwrap(), ":2");
        cluster.run([slow]).await;
        sleep(CATCH_UP_TIME).await;
        assert_eq!(second.call(&["GET", "job"]).await.unwrap(), "process");
    });
}

#[test]
fn late_redis_release_ends_no_hold_for_ever_that_was_obtained_again() {
    for_each_delay(async |cluster, delay, slow, _| {
        let key = format!("job-{delay:?}");
        let obtain = ["EVAL", OBTAIN, "1", &key, "process", ""];
        let release = ["EVAL", RELEASE, "1", &key, "process"];
        let mut first = cluster.redis(slow).await;
        let mut second = cluster.redis(cluster.leader().await).await;
        assert_eq!(first.call(&obtain).await.unwrap(), ":1");
        let delayed = last_command(first, &release);
        let obtained = hold_up((cluster, delay, slow), delayed, async {
            let obtained = second.call(&obtain).await;
            // The cluster no longer remembers this change when the paused node continues.
            sleep(seconds(20)).await;
            obtained
        });
        assert_eq!(obtained.await.unwrap(), ":2");
        assert_eq!(
            second.call(&["GET", &key]).await.unwrap(),
            "process",
            "{delay:?}"
        );
    });
}

#[test]
fn redis_client_need_not_wait_for_the_release_of_its_own_hold() {
    script(3, async |cluster| {
        let [slow, other] = others(cluster.leader().await);
        let mut connection = cluster.redis(slow).await;
        connection.call(&["SET", "job", "me", "NX"]).await.unwrap();
        sleep(seconds(20)).await;
        cluster.pause([slow]).await;
        connection.send(&["DEL", "job"]).await.unwrap();
        drop(connection);
        sleep(millis(200)).await;
        cluster.run([slow]).await;
        until("the lock is free", async || {
            cluster.at(other).is_free("job").await
        })
        .await;
    });
}

#[test]
fn late_redis_acquire_takes_no_lock_that_its_client_has_released() {
    for_each_delay(async |cluster, delay, slow, client| {
        let acquire = ["SET", "job", "alice", "NX"];
        let delayed = last_command(cluster.redis(slow).await, &acquire);
        let mut elsewhere = cluster.redis(cluster.leader().await).await;
        hold_up((cluster, delay, slow), delayed, async {
            assert_eq!(elsewhere.call(&acquire).await.unwrap(), "+OK");
            assert_eq!(elsewhere.call(&["DEL", "job"]).await.unwrap(), ":1");
        })
        .await;
        assert!(client.is_free("job").await, "{delay:?}");
    });
}

#[test]
fn redis_client_at_a_lagging_node_gets_a_busy_key() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [lagging, _] = others(leader);
        let (mut near, mut far) = (cluster.redis(leader).await, cluster.redis(lagging).await);
        let _lag = cluster.disturb_to(lagging, Disturbance::Delays(millis(160)));
        let take_turn = async |connection: &mut RedisConnection, value| {
            let reply = connection.call(&["SET", "busy", value, "NX"]).await;
            let is_granted = reply.unwrap() == "+OK";
            if is_granted {
                assert_eq!(connection.call(&["DEL", "busy"]).await.unwrap(), ":1");
            }
            sleep(millis(60)).await;
            usize::from(is_granted)
        };
        let mut grants = 0;
        tokio::select! {
            _ = async { loop { take_turn(&mut near, "near").await; } } => {}
            () = async { for _ in 0..20 { grants += take_turn(&mut far, "far").await; } } => {}
        }
        assert!(grants >= 4, "{grants} of 20");
    });
}

#[test]
fn redis_script_at_a_lagging_node_reads_the_newest_value() {
    const TAKE_AND_READ: &str =
        "redis.call('set', KEYS[1], 'me', 'nx') return redis.call('get', KEYS[2])";
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([lagging, _], client) = (others(leader), cluster.at(leader));
        let held = client
            .granted(&Acquire::new("address").with("value", "old"))
            .await;
        let mut connection = cluster.redis(lagging).await;
        cluster.at(lagging).take("first", 1).await;
        let lag = cluster.disturb_to(lagging, Disturbance::Delays(millis(200)));
        let update = json!({"lease": held.lease, "token": held.token, "value": "new"});
        client.post(path::UPDATE, &update).await.expect(200);
        let read = connection.call(&["EVAL", TAKE_AND_READ, "2", "job", "address"]);
        assert_eq!(read.await.unwrap(), "new");
        drop(lag);
    });
}

#[test]
fn busy_lease_recognises_a_duplicate_whose_connection_stays_open() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([slow, _], client) = (others(leader), cluster.at(leader));
        let lease = open_lease(&client).await;
        let request = Acquire::new("job").with("lease", lease.clone());
        cluster.pause([slow]).await;
        let at_slow = cluster.at(slow);
        let (delayed, ()) = tokio::join!(at_slow.acquire(&request), async {
            cycle(&client, &request).await;
            make_many_requests(&client, &lease).await;
            cluster.run([slow]).await;
        });
        delayed.expect_problem(409, "grant_ended");
        assert!(client.is_free("job").await);
    });
}

#[test]
fn late_request_for_one_of_two_locks_takes_none_after_its_release() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([slow, _], client) = (others(leader), cluster.at(leader));
        let held = client.take("gpu", 2).await;
        let lease = open_lease(&client).await;
        let request = Acquire::waiting("gpu-0").or("gpu-1").with("lease", lease);
        cluster.pause([slow]).await;
        let at_slow = cluster.at(slow);
        let (delayed, ()) = tokio::join!(at_slow.acquire(&request), async {
            let waiting = client.queue_up(&request).await;
            client.release(&held[0]).await;
            client.release(&held[1]).await;
            client.release(&waiting.await.unwrap()).await;
            cluster.run([slow]).await;
        });
        delayed.expect_problem(409, "grant_ended");
        assert!(client.is_free("gpu-0").await && client.is_free("gpu-1").await);
    });
}

#[test]
fn acquire_is_not_applied_again_after_the_cluster_has_forgotten_it() {
    for_each_delay(async |cluster, delay, slow, client| {
        let lease = open_lease(client).await;
        let request = Acquire::new("job").with("lease", lease.clone());
        let at_slow = cluster.at(slow);
        hold_up((cluster, delay, slow), at_slow.acquire(&request), async {
            cycle(client, &request).await;
            make_many_requests(client, &lease).await;
            sleep(seconds(35)).await;
        })
        .await;
        // A renewal tells the cluster that the client knows of all its grants.
        let renewal = client.post(path::RENEW, &json!({"lease": lease})).await;
        assert_eq!(renewal.expect(200)["holds"], json!([]), "{delay:?}");
        let next = client.granted(&request).await;
        client.release(&next).await;
    });
}

#[test]
fn late_release_ends_no_shared_hold_with_the_same_fencing_token() {
    for_each_delay(async |cluster, delay, slow, client| {
        let shared = || Acquire::new(&format!("index-{delay:?}")).with("mode", "shared");
        client.granted(&shared()).await;
        let lease = open_lease(client).await;
        let first = client.granted(&shared().with("lease", lease.clone())).await;
        let at_slow = cluster.at(slow);
        let second = hold_up((cluster, delay, slow), at_slow.release(&first), async {
            client.release(&first).await;
            client.granted(&shared().with("lease", lease)).await
        })
        .await;
        assert_eq!(first.token, second.token);
        client.renew(&second).await.expect(200);
    });
}

#[test]
fn late_update_replaces_no_newer_value() {
    for_each_delay(async |cluster, delay, slow, client| {
        let held = client.granted(&Acquire::new("job")).await;
        let [old, new] = ["old", "new"]
            .map(|value| json!({"lease": held.lease, "token": held.token, "value": value}));
        let at_slow = cluster.at(slow);
        let delayed = at_slow.post(path::UPDATE, &old);
        hold_up(
            (cluster, delay, slow),
            delayed,
            client.post(path::UPDATE, &new),
        )
        .await
        .expect(200);
        assert_eq!(
            holder(&client.lock("job").await)["value"],
            "new",
            "{delay:?}"
        );
        client.release(&held).await;
    });
}

#[test]
fn update_whose_packet_was_lost_stays_dead_after_a_reset() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let (client, cut_off) = (cluster.at(leader), cluster.at(others(leader)[0]));
        let held = cut_off.granted(&Acquire::new("job")).await;
        let [old, new] = ["old", "new"]
            .map(|value| json!({"lease": held.lease, "token": held.token, "value": value}));
        let lost = cluster.lose_requests_to(others(leader)[0]);
        let delayed = cut_off.post(path::UPDATE, &old);
        assert!(timeout(CLIENT_TIMEOUT, delayed).await.is_err());
        client.post(path::UPDATE, &new).await.expect(200);
        drop(lost);
        sleep(CATCH_UP_TIME).await;
        assert_eq!(holder(&client.lock("job").await)["value"], "new");
    });
}

/// The limit that the handbook names for clients that cannot reset.
#[test]
fn redis_acquire_whose_packet_was_lost_runs_after_an_ordinary_close() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let (acquire, [cut_off, _]) = (["SET", "job", "alice", "NX"], others(leader));
        let (first, mut second) = (cluster.redis(cut_off).await, cluster.redis(leader).await);
        let lost = cluster.lose_requests_to(cut_off);
        let delayed = last_command(first, &acquire);
        assert!(timeout(CLIENT_TIMEOUT, delayed).await.is_err());
        assert_eq!(second.call(&acquire).await.unwrap(), "+OK");
        assert_eq!(second.call(&["DEL", "job"]).await.unwrap(), ":1");
        sleep(seconds(1)).await;
        drop(lost);
        sleep(CATCH_UP_TIME).await;
        assert_eq!(second.call(&["GET", "job"]).await.unwrap(), "alice");
    });
}

#[test]
fn delayed_request_does_not_bring_a_removed_access_token_back() {
    for_each_delay(async |cluster, delay, slow, client| {
        let add = json!({"name": "app", "sha256": TokenHash::of("app"), "role": "lock"});
        let at_slow = cluster.at(slow);
        hold_up(
            (cluster, delay, slow),
            at_slow.post(path::TOKENS, &add),
            async {
                client.post(path::TOKENS, &add).await.expect(200);
                let remove = json!({"name": "app"});
                client.post(path::REMOVE_TOKEN, &remove).await.expect(200);
            },
        )
        .await;
        let app = client.clone().with_token("app");
        assert_eq!(
            app.acquire(&Acquire::new("job")).await.status,
            401,
            "{delay:?}"
        );
    });
}

#[test]
fn late_rotation_brings_back_neither_its_secret_nor_its_date() {
    for_each_delay(async |cluster, delay, slow, client| {
        let add = json!({"name": "app", "sha256": TokenHash::of("first"), "role": "lock"});
        client.post(path::TOKENS, &add).await.expect(200);
        let [old, new] = [("old", 7_200), ("new", 3_600)].map(|(secret, lifetime)| {
            let date = date_after(seconds(lifetime));
            json!({"name": "app", "sha256": TokenHash::of(secret), "expires_unix_ms": date})
        });
        let at_slow = cluster.at(slow);
        let delayed = at_slow.post(path::ROTATE_TOKEN, &old);
        let meanwhile = client.post(path::ROTATE_TOKEN, &new);
        hold_up((cluster, delay, slow), delayed, meanwhile)
            .await
            .expect(200);
        for (secret, status) in [("old", 401), ("new", 200)] {
            let app = client.clone().with_token(secret);
            assert_eq!(app.get(path::CLUSTER).await.status, status, "{delay:?}");
        }
        let listed = client.get(path::TOKENS).await.expect(200);
        assert_eq!(
            listed["tokens"][1]["expires_unix_ms"],
            new["expires_unix_ms"]
        );
        let remove = json!({"name": "app"});
        client.post(path::REMOVE_TOKEN, &remove).await.expect(200);
    });
}

/// With a valid access token, a duplicate that comes this late on an open connection counts as a new request.
#[test]
fn forgotten_duplicate_takes_no_lock_after_its_access_token_has_expired() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([slow, _], admin) = (others(leader), cluster.at(leader));
        let mut add = json!({"name": "app", "sha256": TokenHash::of("app"), "role": "lock"});
        add["expires_unix_ms"] = date_after(seconds(30)).into();
        admin.post(path::TOKENS, &add).await.expect(200);
        let [app, at_slow] = [leader, slow].map(|node| cluster.at(node).with_token("app"));
        let lease = open_lease(&at_slow).await;
        let request = Acquire::new("job").with("lease", lease.clone());
        cluster.pause([slow]).await;
        let (delayed, ()) = tokio::join!(at_slow.repeat(path::ACQUIRE, &request.body), async {
            cycle(&app, &request).await;
            make_many_requests(&app, &lease).await;
            sleep(seconds(35)).await;
            app.post(path::RENEW, &json!({"lease": lease}))
                .await
                .expect(200);
            cluster.run([slow]).await;
        });
        delayed.expect_problem(401, "unauthenticated");
        assert!(admin.is_free("job").await);
    });
}

#[test]
fn late_end_of_a_delay_ends_no_later_one() {
    for_each_delay(async |cluster, delay, slow, client| {
        let lock = format!("nightly-{delay:?}");
        let run = || Acquire::new(&lock).with("minimum_hold_ms", 600_000);
        let (end, at_slow) = (json!({"lock": lock}), cluster.at(slow));
        cycle(client, &run()).await;
        hold_up(
            (cluster, delay, slow),
            at_slow.post(path::END_DELAY, &end),
            async {
                client.post(path::END_DELAY, &end).await.expect(200);
                cycle(client, &run()).await;
            },
        )
        .await;
        client
            .acquire(&run())
            .await
            .expect_problem(409, "lock_held");
    });
}

#[test]
fn two_administrators_keep_both_their_changes() {
    script(3, async |cluster| {
        let [one, other] = others(cluster.leader().await).map(|node| cluster.at(node));
        for (part, fields) in [
            ("settings", ["ttl_default_ms", "queue_max"]),
            ("quota", ["leases_max", "queue_places_max"]),
        ] {
            let path = format!("/v1/cluster/{part}");
            for value in 20_000..20_005 {
                let [first, second] = fields.map(|field| json!({field: value}));
                let answers = tokio::join!(one.post(&path, &first), other.post(&path, &second));
                assert_eq!((answers.0.status, answers.1.status), (200, 200));
                let read = one.get(&path).await.expect(200);
                assert!(
                    fields.iter().all(|field| read[part][field] == value),
                    "{read}"
                );
            }
        }
    });
}
