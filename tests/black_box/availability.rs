//! Tests requests while nodes are missing. The answer must report the true outcome: success, failure, or unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::raw::{self, RawConnection};
use tests::{Acquire, Cluster, Http, Reply, eventually, holder, others, until};

/// How much later than its deadline an answer may arrive on a busy machine.
const SLACK: Duration = Duration::from_secs(4);
const TIMEOUT_MS: u64 = 1_500;

async fn assert_in_time(call: impl Future<Output = Reply>) -> Reply {
    let sent = Instant::now();
    let reply = call.await;
    let took = sent.elapsed();
    let limit = Duration::from_millis(TIMEOUT_MS) + SLACK;
    assert!(took < limit, "{took:?}: {}", reply.body);
    reply
}

async fn post(http: &Http, path: &str, body: &Value) -> Reply {
    assert_in_time(http.with_timeout_ms(TIMEOUT_MS).post(path, body)).await
}

async fn get(http: &Http, path: &str) -> Reply {
    assert_in_time(http.with_timeout_ms(TIMEOUT_MS).get(path)).await
}

/// Checks the answer of a node without a quorum, and returns whether the outcome is unknown.
fn is_unknown(reply: &Reply) -> bool {
    let outcome = reply.body["outcome"].as_str().unwrap();
    assert_eq!(reply.body["retryable"], true, "{}", reply.body);
    match (reply.status, reply.code(), outcome) {
        (503, "no_leader", "not_applied") => {
            assert!(reply.header("retry-after").is_some());
            false
        }
        (504, "deadline_exceeded", "unknown") => true,
        _ => panic!("{}", reply.body),
    }
}

#[tokio::test]
async fn leader_without_a_quorum_answers_unknown() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let http = cluster.http(leader);
    let mut acknowledged = cluster.take(leader, "held", 20).await;
    let released = acknowledged.pop().unwrap();
    released.release(&http).await.expect(200);

    cluster.kill9_others(leader);
    // The leader has not noticed yet that the other nodes are gone, and still writes requests to its log.
    let renewal = json!({"lease": acknowledged[0].request.lease()});
    let release = json!({
        "lease": acknowledged[1].request.lease(), "token": acknowledged[1].token,
    });
    let open = Acquire::new("open");
    let anonymous = json!({"lock": "anonymous"});
    let (opened, anonymous, renewed, also_released) = tokio::join!(
        post(&http, "/v1/acquire", open.body()),
        post(&http, "/v1/acquire", &anonymous),
        post(&http, "/v1/renew", &renewal),
        post(&http, "/v1/release", &release),
    );
    assert!(is_unknown(&opened), "nothing was proposed: {}", opened.body);
    assert_eq!(opened.body["lease"], open.lease());
    assert_eq!(opened.body["request_id"], open.request_id());
    is_unknown(&renewed);
    is_unknown(&also_released);
    if is_unknown(&anonymous) {
        assert!(anonymous.body["lease"].is_string() && anonymous.body["request_id"].is_string());
    }

    // Once the leader has noticed, it rejects everything.
    let never = eventually("it refuses", async || {
        let request = Acquire::new("never");
        let reply = post(&http, "/v1/acquire", request.body()).await;
        (!is_unknown(&reply)).then_some(request)
    })
    .await;
    let held = acknowledged[2].request.lock();
    let path = format!("/v1/locks?name={held}");
    let fence = format!("/v1/fence?lock={held}&token=1");
    for path in [&path, "/readyz", "/v1/leases", &fence] {
        get(&http, path).await.expect_problem(503, "no_leader");
    }
    assert_eq!(get(&http, "/healthz").await.status, 200);
    until("it shows that it is alone", async || {
        let view = get(&http, "/v1/cluster").await.expect(200);
        let members = view["members"].as_array().unwrap();
        members
            .iter()
            .filter(|member| member["reachable"] == true)
            .count()
            == 1
            && view["leader"].is_null()
    })
    .await;
    let refused = post(&http, "/v1/cluster/transfer", &json!({})).await;
    refused.expect_problem(503, "no_leader");
    let stale = get(&http, &format!("{path}&consistency=stale"))
        .await
        .expect(200);
    assert_eq!(holder(&stale)["token"], acknowledged[2].token);
    assert!(stale["stale_by_ms"].as_u64().is_some(), "{stale}");

    cluster.restart_all_and_wait().await;
    let is_free = async |http: &Http, lock: &str| http.lock(lock).await["holders"] == json!([]);
    for node in 0..3 {
        let http = cluster.http(node);
        assert!(is_free(&http, released.request.lock()).await);
        assert!(is_free(&http, never.lock()).await);
        for (number, granted) in acknowledged.iter().enumerate() {
            // The release of the second lock had an unknown outcome, so that lock may be free.
            if number != 1 || !is_free(&http, granted.request.lock()).await {
                granted.assert_held(&http).await;
            }
        }
    }
    // Repeating the request resolves its unknown outcome. In both cases, there is exactly one grant.
    let granted = open.granted(&cluster.http((leader + 1) % 3)).await;
    for node in 0..3 {
        granted.assert_held(&cluster.http(node)).await;
    }
    acknowledged[1].release(&http).await.expect(200);
    assert!(is_free(&http, acknowledged[1].request.lock()).await);
}

#[tokio::test]
async fn request_forwarded_to_a_hanging_node_is_unknown() {
    let mut cluster = Cluster::start().await;
    let follower = cluster.follower().await;
    let http = cluster.http(follower);
    cluster.stop_others(follower);
    let request = Acquire::new("job");
    let reply = post(&http, "/v1/acquire", request.body()).await;
    let body = &reply.body;
    assert!(is_unknown(&reply), "it was sent to the leader: {body}");
    cluster.cont_others(follower);
    cluster.wait_ready().await;
    let granted = request.granted(&http).await;
    for node in 0..3 {
        let http = cluster.http(node);
        assert_eq!(request.granted(&http).await.token, granted.token);
        granted.assert_held(&http).await;
    }
}

#[derive(Debug, Default)]
struct Answers {
    succeeded: AtomicU64,
    /// Counts the requests that were refused or have an unknown outcome.
    failed: AtomicU64,
}

/// Acquires and releases a lock on one kept-alive connection until told to stop, whatever the node answers.
async fn lock_repeatedly(
    mut connection: RawConnection,
    lock: String,
    answers: Arc<Answers>,
    stop: Arc<AtomicBool>,
) {
    let headers = "content-type: application/json\r\npalisade-timeout-ms: 1000\r\n";
    let mut request = Acquire::new(&lock);
    while !stop.load(Ordering::SeqCst) {
        let body = request.body().to_string();
        let call = raw::post("/v1/acquire", headers, body.as_bytes());
        let reply = connection.call(&call).await.expect("a living node answers");
        assert!(!reply.closes);
        let body: Value = serde_json::from_slice(&reply.body).unwrap();
        let status = match reply.status {
            200 => {
                answers.succeeded.fetch_add(1, Ordering::SeqCst);
                let release = json!({"lease": request.lease(), "token": body["token"]});
                let call = raw::post("/v1/release", headers, release.to_string().as_bytes());
                let released = connection.call(&call).await.expect("a living node answers");
                released.status
            }
            // An earlier release succeeded without a confirmation.
            409 if body["code"] == "grant_ended" => 200,
            status => status,
        };
        match status {
            200 => request = Acquire::new(&lock),
            503 | 504 => {
                answers.failed.fetch_add(1, Ordering::SeqCst);
            }
            _ => panic!("{status} after {body}"),
        }
    }
}

#[tokio::test]
async fn living_node_answers_every_request() {
    let mut cluster = Cluster::start().await;
    let alive = cluster.leader().await;
    let stop = Arc::new(AtomicBool::new(false));
    let answers = Arc::new(Answers::default());
    let mut clients = Vec::new();
    for client in 0..24 {
        let connection = RawConnection::open(cluster.http_address(alive)).await;
        let lock = format!("job-{client}");
        let knocking = lock_repeatedly(connection.unwrap(), lock, answers.clone(), stop.clone());
        clients.push(tokio::spawn(knocking));
    }
    let until_more = async |count: &AtomicU64, what: &str| {
        let before = count.load(Ordering::SeqCst);
        until(what, async || count.load(Ordering::SeqCst) > before + 24).await;
    };
    for _ in 0..2 {
        until_more(&answers.succeeded, "requests succeed").await;
        cluster.kill9_others(alive);
        until_more(&answers.failed, "requests fail without a quorum").await;
        cluster.restart_all_and_wait().await;
        // Then another node takes over the leadership.
        cluster.stop(alive);
        cluster.leader_among(&others(alive)).await;
        cluster.cont(alive);
        cluster.wait_ready().await;
    }
    until_more(&answers.succeeded, "requests succeed").await;
    stop.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
}

#[tokio::test]
async fn waits_and_watches_end_on_a_node_that_loses_its_leader() {
    let mut cluster = Cluster::start().await;
    let node = cluster.follower().await;
    let http = cluster.http(node);
    let held = Acquire::new("a").granted(&http).await;
    let requests = [(); 2].map(|()| Acquire::new("a").wait_ms(60_000));
    let mut waiting = Vec::new();
    for request in &requests {
        waiting.push(request.spawn(&http));
        request.seen_queued(&http).await;
    }
    let mut events = http.watch("lock=a", None).await.unwrap();
    cluster.stop_others(node);
    for (request, waiting) in requests.iter().zip(waiting) {
        let reply = assert_in_time(async { waiting.await.unwrap() }).await;
        let problem = reply.expect_problem(503, "no_leader");
        assert_eq!(problem["outcome"], "unknown");
        assert_eq!(problem["lease"], request.lease());
    }
    // The stream of events ends at the same time.
    while events.next().await.is_some() {}
    cluster.cont_others(node);
    // The requests keep their places, whichever comes back first.
    let second = requests[1].queue_up(&http).await;
    let first = requests[0].queue_up(&http).await;
    held.release(&http).await.expect(200);
    first.await.unwrap().release(&http).await.expect(200);
    second.await.unwrap();
}

/// The leader may have granted the request, and then the lock lies idle until the client asks another node.
#[tokio::test]
async fn proposal_of_a_wait_ends_soon_without_a_leader() {
    let mut cluster = Cluster::start().await;
    let node = cluster.follower().await;
    let http = cluster.http(node).with_timeout_ms(30_000);
    cluster.stop_others(node);
    // The first request arrives before the node has noticed the loss, and the second one afterwards.
    for _ in 0..2 {
        let request = Acquire::new("a").wait_ms(60_000);
        let reply = assert_in_time(request.send(&http)).await;
        assert_eq!(reply.body["retryable"], true, "{}", reply.body);
        if reply.body["outcome"] == "unknown" {
            assert_eq!(reply.body["lease"], request.lease());
        }
    }
}
