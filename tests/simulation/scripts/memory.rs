//! Clients that leak locks must not take the nodes' memory.

use futures::future::join_all;
use lock_api::{TokenHash, path};

use crate::scripted::*;

const NODE_BYTES: u64 = 64 << 20;
const TABLE_BYTES: f64 = (16 << 20) as f64;
const LEAKER: &str = "the access token of a program that leaks";

async fn shrink_memory(cluster: &Cluster) {
    cluster.kill(NODES).await;
    for node in NODES {
        cluster.configure(node, |own| {
            own.memory_limit = Some(NODE_BYTES);
            // Thousands of locks would be checked after each entry.
            own.check_invariants = None;
        });
    }
    cluster.restart(NODES).await;
}

/// A request for `count` new locks, each with the longest value.
fn leak(count: usize) -> Value {
    let prefix = rand::random::<u64>();
    let locks = (0..count).map(|number| json!({"name": format!("{prefix}/{number}")}));
    json!({"locks": Vec::from_iter(locks), "value": "v".repeat(4_096), "ttl_ms": 600_000})
}

/// Leaks until not even an empty lease fits. Returns the leases with locks, and the last refusal.
async fn fill(client: &Client) -> (Vec<Value>, Response) {
    let mut leases = Vec::new();
    for count in [200, 20, 1] {
        loop {
            let mut response = client.post(path::ACQUIRE, &leak(count)).await;
            if response.status != 200 {
                break;
            }
            leases.push(response.body["lease"].take());
            assert!(leases.len() < 100, "nothing is refused");
        }
    }
    for _ in 0..20 {
        let response = client.post(path::LEASES, &json!({"ttl_ms": 600_000})).await;
        if response.status >= 400 {
            return (leases, response);
        }
    }
    panic!("no lease is refused");
}

async fn leaker(cluster: &Cluster, node: usize) -> Client {
    let token = json!({"name": "leaker", "role": "lock", "sha256": TokenHash::of(LEAKER)});
    cluster
        .at(node)
        .repeat(path::TOKENS, &token)
        .await
        .expect(200);
    cluster.at(node).with_token(LEAKER)
}

async fn table_bytes(client: &Client) -> f64 {
    client.metric("palisade_table_memory_bytes").await.unwrap()
}

#[test]
fn access_token_that_leaks_is_refused_and_others_work_on() {
    script(3, async |cluster| {
        shrink_memory(cluster).await;
        let (_, refusal) = fill(&leaker(cluster, 0).await).await;
        let problem = refusal.expect_problem(429, "quota_exceeded");
        assert_eq!(problem["outcome"], "not_applied");
        assert!(
            problem["detail"]
                .as_str()
                .unwrap()
                .contains("`leaker` uses"),
            "{problem}"
        );
        cluster
            .until_logged(0, "largest_access_token=\"leaker\"")
            .await;

        let admin = cluster.at(0);
        admin.acquire(&Acquire::new("job")).await.expect(200);
        assert_eq!(
            admin.until_finding("quota", "memory").await["can_grant"],
            true
        );
        let limit = admin.metric("palisade_table_memory_limit_bytes").await;
        assert_eq!(limit, Some(TABLE_BYTES));
        let quota = admin
            .metric("palisade_quota_used_ratio{quota=\"memory\"}")
            .await;
        assert!(quota > Some(0.99) && quota <= Some(1.0), "{quota:?}");
    });
}

/// Runs a job with the longest texts. Returns the refusal, if there is one.
async fn run_job(client: &Client, lock: String, run: &str) -> Option<Response> {
    let start = json!({"lock": lock, "once": run, "owner": "o".repeat(250), "ttl_ms": 600_000});
    let answer = client.post(path::START, &start).await;
    let grant = match answer.status {
        200 => answer.body,
        _ => return Some(answer),
    };
    let finish = json!({"lock": lock, "lease": grant["lease"], "token": grant["token"], "result": "succeeded", "message": "m".repeat(512)});
    client.repeat(path::FINISH, &finish).await.expect(200);
    None
}

#[test]
fn full_share_of_histories_refuses_only_new_ones() {
    script(3, async |cluster| {
        shrink_memory(cluster).await;
        let (client, admin) = (leaker(cluster, 0).await, cluster.at(0));
        let invoice = |number: usize| format!("invoice/{number:0500}");
        for (client, first, code) in [
            (&client, 0, "quota_exceeded"),
            (&admin, 5_000, "limit_reached"),
        ] {
            let mut numbers = first..first + 5_000;
            let refusal = loop {
                let batch = Vec::from_iter(numbers.by_ref().take(20));
                assert!(!batch.is_empty(), "nothing is refused");
                let answers = join_all(
                    batch
                        .into_iter()
                        .map(|it| run_job(client, invoice(it), "send")),
                )
                .await;
                if let Some(refusal) = answers.into_iter().flatten().next() {
                    break refusal.body;
                }
            };
            assert_eq!(
                (&refusal["code"], &refusal["retryable"]),
                (&json!(code), &json!(false))
            );
            assert!(
                refusal["detail"]
                    .as_str()
                    .unwrap()
                    .starts_with("the histories"),
                "{refusal}"
            );
        }
        assert_eq!(
            admin.until_finding("histories", "full").await["can_grant"],
            true
        );
        assert!(admin.metric("palisade_history_memory_ratio").await >= Some(1.0));
        client.post(path::ACQUIRE, &leak(20)).await.expect(200);
        run_job(&client, invoice(0), "send")
            .await
            .unwrap()
            .expect_problem(409, "run_done");
        assert!(run_job(&client, invoice(0), "remind").await.is_none());

        // The existing histories grow, but never take all of the access token's memory.
        for round in 0.. {
            let run = format!("reminder {round}");
            let batch =
                (0..20).map(|it| run_job(&client, invoice((20 * round + it) % 1_000), &run));
            if let Some(refusal) = join_all(batch).await.into_iter().flatten().next() {
                let detail = &refusal.expect_problem(429, "quota_exceeded")["detail"];
                assert!(
                    detail.as_str().unwrap().contains("no job can start"),
                    "{detail}"
                );
                break;
            }
            // Lets ended leases go.
            sleep(millis(500)).await;
        }
        client.acquire(&Acquire::new("plain")).await.expect(200);

        let mut forget =
            json!({"prefix": "invoice/", "ended_before_unix_ms": 4_000_000_000_000_u64});
        loop {
            forget["cursor"] =
                admin.repeat(path::FORGET_OLD, &forget).await.expect(200)["next_cursor"].take();
            if forget["cursor"].is_null() {
                break;
            }
        }
        assert_eq!(
            admin.metric("palisade_history_memory_ratio").await,
            Some(0.0)
        );
        assert!(run_job(&client, invoice(0), "send").await.is_none());
    });
}

#[test]
fn verdict_names_a_limit_that_refuses_every_new_lock() {
    script(3, async |cluster| {
        let client = cluster.at(0);
        client
            .post(path::SETTINGS, &json!({"leases_max": 2}))
            .await
            .expect(200);
        let held = client.take("job", 2).await;
        assert_eq!(
            client.until_finding("locks", "leases_max").await["can_grant"],
            false
        );
        client.release(&held[0]).await;
        until("the verdict is good", async || {
            client.view().await["verdict"]["can_grant"] == true
        })
        .await;
        // The verdict has taken no room.
        client.take("next", 1).await;
    });
}

#[test]
fn full_table_refuses_only_what_grows_and_recovers() {
    script(3, async |cluster| {
        shrink_memory(cluster).await;
        let (client, mut redis) = (cluster.at(1), cluster.redis(1).await);
        let held = client.granted(&Acquire::new("job")).await;
        let waiting = client.queue_up(&Acquire::waiting("job")).await;
        redis.call(&["SET", "key", "v", "NX"]).await.unwrap();
        let (leaked, _) = fill(&leaker(cluster, 1).await).await;
        let (_, refusal) = fill(&client).await;
        refusal.expect_problem(503, "limit_reached");
        assert!(table_bytes(&client).await <= TABLE_BYTES);
        let verdict = client.until_finding("locks", "bytes of memory").await;
        assert_eq!(verdict["can_grant"], false);

        let update = json!({"lease": held.lease, "token": held.token, "value": "v".repeat(4_096)});
        for (path, body) in [
            (path::ACQUIRE, Acquire::new("other").body),
            (path::ACQUIRE, Acquire::waiting("job").body),
            (path::UPDATE, update),
        ] {
            let problem = client
                .post(path, &body)
                .await
                .expect_problem(503, "limit_reached");
            assert_eq!(problem["outcome"], "not_applied");
        }
        let error = redis.call(&["SET", "other", "v", "NX"]).await.unwrap_err();
        assert!(error.to_string().contains("bytes of memory"), "{error}");
        assert!(client.is_free("other").await);

        let repeated = cluster.at(2).acquire(&held.request).await.expect(200);
        assert_eq!(repeated["token"], held.token);
        client.renew(&held).await.expect(200);
        let settings = json!({"queue_max": 5});
        client.post(path::SETTINGS, &settings).await.expect(200);
        assert_eq!(
            redis.call(&["PEXPIRE", "key", "60000"]).await.unwrap(),
            ":1"
        );
        assert_eq!(redis.call(&["DEL", "key"]).await.unwrap(), ":1");
        client.release(&held).await;
        within(seconds(1), "the waiter's grant", waiting)
            .await
            .unwrap();

        let revoke = json!({"lease": leaked[0]});
        client.post(path::REVOKE_LEASE, &revoke).await.expect(200);
        cluster
            .at(2)
            .acquire(&Acquire::new("other"))
            .await
            .expect(200);
    });
}

#[test]
fn burst_at_all_nodes_hardly_exceeds_the_limit() {
    script(3, async |cluster| {
        shrink_memory(cluster).await;
        for node in NODES {
            cluster.set_disk(node, Disk::Slow(millis(30)));
        }
        // Together they ask for three times the limit, before the first one is applied.
        let send =
            async |number: usize| cluster.at(number % 3).post(path::ACQUIRE, &leak(90)).await;
        for response in join_all((0..100).map(send)).await {
            assert!([200, 429].contains(&response.status), "{}", response.body);
        }
        let used = table_bytes(&cluster.at(cluster.leader().await)).await / TABLE_BYTES;
        assert!((0.7..0.85).contains(&used), "{used}");
    });
}

#[test]
fn node_that_lags_does_not_refuse_the_repeat_of_a_grant() {
    script(3, async |cluster| {
        shrink_memory(cluster).await;
        let leader = cluster.leader().await;
        let (client, [lagging, _]) = (cluster.at(leader), others(leader));
        let (leaked, _) = fill(&client).await;
        sleep(seconds(1)).await;
        let slow = cluster.disturb_to(lagging, Disturbance::HoldsBack);
        let revoke = json!({"lease": leaked[0]});
        client.post(path::REVOKE_LEASE, &revoke).await.expect(200);
        let held = client.granted(&Acquire::new("job")).await;
        let catches_up = async {
            sleep(millis(50)).await;
            drop(slow);
        };
        let behind = cluster.at(lagging);
        let (repeated, ()) = tokio::join!(behind.acquire(&held.request), catches_up);
        assert_eq!(repeated.expect(200)["token"], held.token);
    });
}
