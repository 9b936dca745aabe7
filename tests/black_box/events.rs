//! `GET /v1/events`: ordered and complete on any node.

use serde_json::json;
use tests::{
    Acquire, Cluster, EventStream, Scrape, SendAcquire, SentEvent, new_secret, position, until,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

fn assert_in_order(events: &[SentEvent]) {
    for pair in events.windows(2) {
        let [one, next] = [0, 1].map(|at| position(&pair[at].data["position"]));
        assert!(one < next, "{pair:?}");
    }
}

/// Acquires and releases a lock, which makes two events.
async fn lock_once(cluster: &Cluster, node: usize, lock: &str) {
    let granted = Acquire::new(lock).granted(&cluster.http(node)).await;
    granted.release(&cluster.http(node)).await.expect(200);
}

async fn watch(cluster: &Cluster, node: usize, query: &str) -> EventStream {
    resume(cluster, node, query, None).await
}

async fn resume(cluster: &Cluster, node: usize, query: &str, last_id: Option<&str>) -> EventStream {
    let http = cluster.http(node);
    http.watch(query, last_id).await.unwrap()
}

#[tokio::test]
async fn watch_reports_every_kind_of_event() {
    let cluster = Cluster::pooled().await;
    let (http, other) = (cluster.http(0), cluster.http(1));
    let mut stream = watch(&cluster, 2, "lock=job").await;
    let held = Acquire::new("job").granted(&http).await;
    let waiting = Acquire::new("job").wait_ms(60_000);
    let answer = waiting.spawn(&other);
    waiting.seen_queued(&http).await;
    waiting.cancel(&other).await.expect(200);
    answer.await.unwrap().expect_problem(409, "wait_timeout");
    let body = json!({"lease": held.request.lease(), "token": held.token, "value": "here"});
    other.post("/v1/update", &body).await.expect(200);
    let body = json!({
        "lock": "job", "token": held.token, "lease_id": held.request.lease_id(), "now": true,
    });
    let forced = http.post("/v1/locks/force-release", &body).await;
    forced.expect(200);
    let short = Acquire::new("job").ttl_ms(2_000).granted(&http).await;
    let events = stream.take(7).await;
    let expected = [
        ("granted", None),
        ("queued", None),
        ("wait_ended", Some("cancelled")),
        ("updated", None),
        ("forced", Some("lease_forced")),
        ("granted", None),
        ("expired", None),
    ];
    let found: Vec<_> = events
        .iter()
        .map(|event| (event.name.as_str(), event.data["reason"].as_str()))
        .collect();
    assert_eq!(found, expected);
    assert_eq!(events[6].data["token"], short.token);
    assert!(events.iter().all(|event| event.data["unix_ms"].is_u64()));
    assert_in_order(&events);
}

#[tokio::test]
async fn watch_resumes_on_any_node_after_its_last_event() {
    let cluster = Cluster::pooled().await;
    let mut whole = watch(&cluster, 0, "prefix=").await;
    let start = whole.next().await.unwrap();
    assert_eq!(start.name, "heartbeat");
    for round in 0..20 {
        lock_once(&cluster, round % 3, "job").await;
    }
    let whole = whole.take(40).await;
    let mut id = start.id;
    let mut pieces = Vec::new();
    for node in (0..3).cycle().take(8) {
        let mut stream = resume(&cluster, node, "lock=job", id.as_deref()).await;
        let piece = stream.take(5).await;
        id = piece.last().unwrap().id.clone();
        pieces.extend(piece);
    }
    assert_eq!(pieces, whole);
    // The query parameter `after` also sets the position. If both are given, the header takes precedence.
    let tenth = whole[9].data["position"].as_str().unwrap();
    let after = format!("lock=job&after={tenth}");
    let mut stream = watch(&cluster, 1, &after).await;
    assert_eq!(stream.take(30).await, whole[10..]);
    let mut stream = resume(&cluster, 1, &after, whole[29].id.as_deref()).await;
    assert_eq!(stream.take(10).await, whole[30..]);
}

#[tokio::test]
async fn watch_resumes_on_a_node_with_a_new_snapshot() {
    // The log is purged in steps of a thousand entries. Each round writes two.
    const ROUNDS: usize = 600;
    let arguments = ["--snapshot-after-entries", "50", "--keep-entries", "1"];
    let mut cluster = Cluster::builder(3).arguments(arguments).start().await;
    let leader = cluster.leader().await;
    let away = cluster.follower().await;
    let mut whole = watch(&cluster, leader, "prefix=").await;
    let start = whole.next().await.unwrap().id;
    lock_once(&cluster, leader, "job").await;
    // A paused node does not delay the other nodes.
    cluster.stop(away);
    for round in 0..ROUNDS {
        lock_once(&cluster, leader, &format!("job-{}", round % 3)).await;
    }
    let is_purged = async || cluster.member(leader).await["purged_index"].as_u64() > Some(100);
    until("the log behind the snapshot is gone", is_purged).await;
    cluster.cont(away);
    cluster.wait_ready().await;
    let mut resumed = resume(&cluster, away, "prefix=", start.as_deref()).await;
    lock_once(&cluster, leader, "job").await;
    let all = 2 * (ROUNDS + 2);
    let whole = whole.take(all).await;
    assert_eq!(resumed.take(all).await, whole);
    cluster.until_logged(away, &["snapshot installed"]).await;
}

#[tokio::test]
async fn watch_names_the_oldest_position() {
    let cluster = Cluster::start().await;
    let http = cluster.http(0);
    let body = json!({"events_max": 10});
    let settings = http.post("/v1/cluster/settings", &body).await.expect(200);
    assert_eq!(settings["settings"]["events_max"], 10);
    for round in 0..15 {
        lock_once(&cluster, round % 3, "job").await;
    }
    let reply = http.watch("lock=job&after=1.0", None).await.unwrap_err();
    let problem = reply.expect_problem(410, "position_gone");
    let oldest = problem["oldest_position"].as_str().unwrap().to_owned();
    let mut stream = http.watch("lock=job", Some(&oldest)).await.unwrap();
    assert_eq!(stream.take(10).await.len(), 10);
    let elsewhere = format!("{}@{}", oldest.split('@').next().unwrap(), "0".repeat(32));
    let reply = http.watch("lock=job", Some(&elsewhere)).await.unwrap_err();
    reply.expect_problem(410, "position_gone");
    for bad in [
        "lock=job&after=x",
        "lock=job&prefix=a",
        "",
        "lock=",
        "prefix=&x=1",
    ] {
        let reply = http.watch(bad, None).await.unwrap_err();
        reply.expect_problem(400, "invalid_request");
    }
}

#[tokio::test]
async fn watch_waits_for_a_node_that_is_behind() {
    let mut cluster = Cluster::start().await;
    let follower = cluster.follower().await;
    let mut stream = watch(&cluster, follower, "prefix=").await;
    let start = stream.next().await.unwrap().id.unwrap();
    let index: u64 = start.split('.').next().unwrap().parse().unwrap();
    // Without a quorum nothing is committed, so no node reaches the later position.
    cluster.kill9_others(follower);
    let http = cluster.http(follower);
    let ahead = format!("/v1/events?lock=job&after={}.0", index + 1_000);
    let reply = http.with_timeout_ms(300).get(&ahead).await;
    reply.expect_problem(503, "no_leader");
    // The node still sends the events that it has applied.
    let mut stream = http.watch("prefix=", Some(&start)).await.unwrap();
    assert_eq!(stream.next().await.unwrap().name, "heartbeat");
}

#[tokio::test]
async fn slow_watch_does_not_delay_others() {
    let cluster = Cluster::builder(3).unchecked().start().await;
    let http = cluster.http(0);
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    let mut deaf = socket.connect(cluster.http_address(0)).await.unwrap();
    let request = b"GET /v1/events?prefix= HTTP/1.1\r\nhost: n\r\n\r\n";
    deaf.write_all(request).await.unwrap();
    until("it watches", async || {
        let watches = Scrape::of(&http).await.get("palisade_watches", &[]);
        watches == Some(1.0)
    })
    .await;
    let mut reader = watch(&cluster, 0, "prefix=").await;
    let reading = tokio::spawn(async move {
        let events = reader.take(80 * 100).await;
        assert_in_order(&events);
    });
    // This is far more than the buffers of a socket hold.
    let name = |number: usize| format!("{number:0>500}");
    for _ in 0..40 {
        let locks = (0..100).map(|number| json!({"name": name(number)}));
        let lease = new_secret();
        let body = json!({"locks": locks.collect::<Vec<_>>(), "lease": lease, "ttl_ms": 600_000});
        http.post("/v1/acquire", &body).await.expect(200);
        let body = json!({"lease": lease});
        http.post("/v1/leases/revoke", &body).await.expect(200);
    }
    reading.await.unwrap();
}
