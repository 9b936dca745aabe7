//! Nodes are paused, stop or die while clients wait. What such a node does later must take no lock from its holder, and
//! no place from a client that still waits.

use faults::Rule;
use lock_api::path;
use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, holder, new_secret, others, queue, until};

use crate::locks::{send_and_hold, wait_until_away, wait_until_queued};
use crate::tokens::{add, admin, start_with_administrator};

/// Waits until the node has reported what it has noticed so far: it then reports the end of one more request.
async fn wait_for_reports(cluster: &Cluster, node: usize, http: &Http) {
    let marker = json!({"lock": "job", "wait_ms": 600_000});
    let waiting = queue(&http.lock("job").await).len();
    let asked = cluster.http(node).with_token(crate::tokens::ADMIN);
    let request = tokio::spawn(async move { asked.post(path::ACQUIRE, &marker).await });
    until("the marker waits, or has got the lock", async || {
        request.is_finished() || queue(&http.lock("job").await).len() > waiting
    })
    .await;
    assert!(!request.is_finished(), "two hold the lock");
    request.abort();
    wait_until_queued(http, waiting).await;
}

#[tokio::test]
async fn removed_access_token_ends_no_known_grant() {
    let mut cluster = start_with_administrator(3).await;
    let view = admin(&cluster, 0).cluster().await;
    let is_leader = |node: &usize| view["leader"]["name"] == format!("n{}", node + 1);
    let leader = (0..3).find(is_leader).unwrap();
    let ([paused, other], http) = (others(leader), admin(&cluster, leader));
    http.post(path::TOKENS, &add("app", "lock", None))
        .await
        .expect(200);
    let held = Acquire::new("job").granted(&http).await;
    let request = Acquire::new("job").wait_ms(600_000);
    let old_attempt = request.spawn(&cluster.http(paused).with_token("app"));
    request.seen_queued(&http).await;
    // A read makes the node apply the request, so that the request waits there.
    admin(&cluster, paused).lock("job").await;
    cluster.stop(paused);
    held.release(&http).await.expect(200);
    let granted = request
        .granted(&cluster.http(other).with_token("app"))
        .await;
    http.post(path::REMOVE_TOKEN, &json!({"name": "app"}))
        .await
        .expect(200);
    cluster.cont(paused);
    old_attempt.await.unwrap();
    wait_for_reports(&cluster, paused, &http).await;
    granted.assert_held(&http).await;
}

#[tokio::test]
async fn stopping_node_ends_no_grant_of_a_repeat() {
    let mut cluster = Cluster::builder(3).prepare();
    let links = cluster.link_peers();
    cluster.restart_all_and_wait().await;
    let leader = cluster.leader().await;
    let ([stopping, other], http) = (others(leader), cluster.http(leader));
    let held = Acquire::new("job").granted(&http).await;
    let unnamed = Acquire::new("job")
        .wait_ms(600_000)
        .with("lease", Value::Null)
        .with("request_id", Value::Null);
    let first = unnamed.spawn(&cluster.http(stopping));
    wait_until_queued(&cluster.http(stopping), 1).await;
    // What the followers propose is held back. The leader's own connections to them still work.
    links.set([leader], Rule::Blackhole);
    cluster.terminate(stopping).await;
    let problem = first.await.unwrap().body;
    assert_eq!(problem["outcome"], "unknown", "{problem}");
    let repeat = unnamed
        .with("lease", problem["lease"].clone())
        .with("request_id", problem["request_id"].clone());
    let (_, granted) = tokio::join!(held.release(&http), repeat.granted(&http));
    links.mend();
    wait_for_reports(&cluster, other, &http).await;
    granted.assert_held(&http).await;
}

#[tokio::test]
async fn disconnect_ends_no_grant_that_a_renewal_named() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let ([paused, _], http) = (others(leader), cluster.http(leader));
    let held = Acquire::new("job").granted(&http).await;
    let lease = new_secret();
    let body = json!({"lock": "job", "lease": lease, "wait_ms": 600_000, "ttl_ms": 600_000});
    let connection = send_and_hold(&cluster, paused, &body).await;
    wait_until_queued(&cluster.http(paused), 1).await;
    cluster.stop(paused);
    held.release(&http).await.expect(200);
    drop(connection);
    // If the node has counted as lost meanwhile, the request is skipped, and the test shows nothing more.
    let renewed = http.post(path::RENEW, &json!({"lease": lease})).await;
    cluster.cont(paused);
    if let Some(hold) = renewed.expect(200)["holds"].get(0) {
        wait_for_reports(&cluster, paused, &http).await;
        assert_eq!(holder(&http.lock("job").await)["token"], hold["token"]);
    }
}

/// Gives the lock a shared holder, and queues an exclusive request at `first_at` before a shared one at the leader.
async fn queue_writer_and_reader(cluster: &Cluster, first_at: usize, http: &Http) -> Acquire {
    let shared = || Acquire::new("job").with("mode", "shared").wait_ms(600_000);
    shared().granted(http).await;
    let writer = Acquire::new("job").wait_ms(600_000);
    drop(writer.queue_up(&cluster.http(first_at)).await);
    drop(shared().queue_up(http).await);
    writer
}

#[tokio::test]
async fn lost_node_costs_no_place_at_another_node() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let ([healthy, lost], http) = (others(leader), cluster.http(leader));
    queue_writer_and_reader(&cluster, healthy, &http).await;
    let last = Acquire::new("job").wait_ms(600_000);
    let _connection = send_and_hold(&cluster, lost, last.body()).await;
    last.seen_queued(&http).await;
    cluster.kill9(lost);
    wait_until_away(&http, 1).await;
    assert_eq!(http.lock("job").await["holder_count"], 1);
}

#[tokio::test]
async fn late_copy_of_a_request_costs_no_place() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let ([healthy, late], http) = (others(leader), cluster.http(leader));
    let writer = queue_writer_and_reader(&cluster, healthy, &http).await;
    // The copy has a short timeout, and nobody repeats it.
    let copy = writer.send(&cluster.http(late).with_timeout_ms(500)).await;
    assert_eq!(copy.body["outcome"], "unknown", "{}", copy.body);
    let last = Acquire::new("job").wait_ms(600_000);
    last.send(&cluster.http(late).with_timeout_ms(2_000)).await;
    wait_until_away(&http, 1).await;
    assert_eq!(http.lock("job").await["holder_count"], 1);
}

#[tokio::test]
async fn restarted_node_reports_its_old_attempts() {
    let mut cluster = Cluster::builder(1).init().await;
    let http = cluster.http(0);
    Acquire::new("job").granted(&http).await;
    let dead = Acquire::new("job").wait_ms(600_000);
    let _connection = send_and_hold(&cluster, 0, dead.body()).await;
    dead.seen_queued(&http).await;
    cluster.kill9(0);
    cluster.restart_and_wait(0).await;
    wait_until_away(&cluster.http(0), 1).await;
}
