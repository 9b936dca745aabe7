//! When nodes die, holders and waiters notice a delay and nothing else.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::{Acquire, Cluster, Granted, Http, Scrape, eventually, holder, others, until};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Cluster time has whole milliseconds, and several timestamps are rounded.
const ROUNDING_MS: u64 = 5;

/// Sends the request to one node after the other, in the background. Returns once `other` shows it in the queue.
async fn queue_up(request: &Acquire, nodes: Vec<Http>, other: &Http) -> JoinHandle<Granted> {
    let asking = request.clone();
    let waiting = tokio::spawn(async move { asking.granted_by_any(&nodes).await });
    request.seen_queued(other).await;
    waiting
}

#[tokio::test]
async fn waiters_are_granted_once_when_the_leader_dies() {
    let mut cluster = Cluster::start().await;
    // When the leader dies, relative to the release of the lock.
    for death in ["before", "amid", "after"] {
        let leader = cluster.leader().await;
        let [through, other] = others(leader).map(|node| cluster.http(node));
        let grants = async || {
            Scrape::of(&other)
                .await
                .get("palisade_grants_total", &[])
                .unwrap()
        };
        let earlier_grants = grants().await;
        let held = Acquire::new("job").granted(&through).await;
        // The first waiter waits in a single request. The second waiter polls.
        let parked = Acquire::new("job").wait_ms(120_000);
        let parked_waits = parked.spawn(&through);
        parked.seen_queued(&other).await;
        let polling = Acquire::new("job").wait_ms(120_000);
        let impatient = vec![through.with_timeout_ms(200)];
        let polls = queue_up(&polling, impatient, &other).await;

        let release = async {
            eventually("the release goes through", async || {
                let reply = held.release(&through).await;
                (reply.body["retryable"] != true).then(|| reply.expect(200))
            })
            .await
        };
        match death {
            "before" => {
                cluster.kill9(leader);
                release.await;
            }
            // `join!` polls the release first, so the request is on its way.
            "amid" => {
                tokio::join!(release, async { cluster.kill9(leader) });
            }
            _ => {
                release.await;
                cluster.kill9(leader);
            }
        }
        let first = parked_waits.await.unwrap().expect(200);
        let first = first["token"].as_u64().unwrap();
        assert!(first > held.token);
        // A repeat on the other node, as after a lost answer, returns the same grant.
        let nodes = [other.clone()];
        let again = parked.granted_by_any(&nodes).await;
        assert_eq!(again.token, first);
        assert!(!polls.is_finished(), "two hold at once");
        again.release(&through).await.expect(200);
        let second = polls.await.unwrap().token;
        let again = polling.granted_by_any(&nodes).await;
        assert_eq!(again.token, second);
        assert!(second > first);
        again.release(&other).await.expect(200);
        assert_eq!(
            grants().await - earlier_grants,
            3.0,
            "there was another grant"
        );
        assert_eq!(other.state().await.concat(), [Value::Null; 0]);
        cluster.restart_all_and_wait().await;
    }
}

#[tokio::test]
async fn everything_is_as_it_was_after_kill9_of_all_nodes() {
    let mut cluster = Cluster::start().await;
    let gone = Acquire::new("gone").granted(&cluster.http(0)).await;
    gone.release(&cluster.http(0)).await.expect(200);
    let open = json!({"lease": tests::new_secret(), "ttl_ms": 60_000, "owner": "batch"});
    cluster.http(1).post("/v1/leases", &open).await.expect(200);
    let secret = open["lease"].as_str().unwrap();
    for lock in ["a", "b"] {
        let request = Acquire::new(lock).on_lease(secret);
        request.granted(&cluster.http(1)).await;
    }
    let held = Acquire::new("job")
        .with("value", "10.0.0.1:80")
        .with("owner", "billing")
        .granted(&cluster.http(2))
        .await;
    let mut waiting = Vec::new();
    for waiter in 0..4 {
        let request = Acquire::new("job").wait_ms(120_000);
        let nodes = cluster.clients([waiter % 3, (waiter + 1) % 3, (waiter + 2) % 3]);
        waiting.push(queue_up(&request, nodes, &cluster.http(0)).await);
    }
    let before = cluster.http(0).state().await;

    cluster.kill9_all();
    cluster.restart_all_and_wait().await;
    for node in 0..3 {
        assert_eq!(cluster.http(node).state().await, before, "n{}", node + 1);
    }
    let http = cluster.http(1);
    assert_eq!(gone.release(&http).await.expect(200)["was_held"], false);
    held.renew(&http).await.expect(200);
    assert_eq!(held.release(&http).await.expect(200)["was_held"], true);
    let mut last = held.token;
    for waiter in waiting {
        let granted = waiter.await.unwrap();
        assert!(granted.token > last, "{} after {last}", granted.token);
        last = granted.token;
        assert_eq!(granted.release(&http).await.expect(200)["was_held"], true);
    }
}

/// The remaining time of a lease, read at some moment between `not_before` and `not_after`.
#[derive(Clone, Copy, Debug)]
struct Remaining {
    not_before: Instant,
    not_after: Instant,
    remaining_ms: u64,
}

impl Remaining {
    /// Reads the remaining time of the holder's lease. Cluster time advances with log entries, so this writes one
    /// first.
    async fn of(lock: &str, nodes: &[Http]) -> Self {
        let not_before = Instant::now();
        let marker = format!("marker-{:08x}", rand::random::<u32>());
        Acquire::new(&marker).granted_by_any(nodes).await;
        let view = nodes[0].lock(lock).await;
        Self {
            not_before,
            not_after: Instant::now(),
            remaining_ms: holder(&view)["remaining_ms"].as_u64().unwrap(),
        }
    }

    /// Checks that the remaining time has not grown from `self` to `later`, and has shrunk by at most `counted`.
    fn assert_right_before(&self, later: &Self, counted: Duration) {
        let counted_ms = u64::try_from(counted.as_millis()).unwrap() + ROUNDING_MS;
        assert!(
            later.remaining_ms <= self.remaining_ms,
            "time was given back: {self:?} {later:?}"
        );
        assert!(
            later.remaining_ms + counted_ms >= self.remaining_ms,
            "more time was taken than {counted_ms} ms: {self:?} {later:?}"
        );
    }
}

#[tokio::test]
async fn remaining_time_neither_shrinks_nor_comes_back_over_failovers() {
    let mut cluster = Cluster::start().await;
    let all = cluster.clients([0, 1, 2]);
    Acquire::new("job").ttl_ms(120_000).granted(&all[0]).await;
    let mut last = Remaining::of("job", &all).await;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        cluster.kill9(leader);
        let nodes = cluster.clients(others(leader));
        let now = Remaining::of("job", &nodes).await;
        last.assert_right_before(&now, now.not_after - last.not_before);
        cluster.restart_all_and_wait().await;
        last = now;
    }
    let marker_ms = last.remaining_ms - 1_000;
    let advances = async || Remaining::of("job", &all).await.remaining_ms < marker_ms;
    until("cluster time advances", advances).await;
}

/// This TTL is short, because each outage must last longer. It still allows a renewal after a restart on a busy
/// machine.
const OUTAGE_TTL_MS: u64 = 6_000;

#[tokio::test]
async fn time_during_which_nothing_can_be_written_does_not_count() {
    let mut cluster = Cluster::start().await;
    let clients = cluster.clients(0..3);
    // While a leader cannot commit, it advances cluster time by at most one second.
    for (outage, counted_ms) in [
        ("all are down", 0),
        ("no quorum", 1_000),
        ("all hang", 1_000),
    ] {
        println!("{outage}");
        let held = Acquire::new("job")
            .ttl_ms(OUTAGE_TTL_MS)
            .granted(&clients[0])
            .await;
        let leader = cluster.leader().await;
        let before = Remaining::of("job", &clients).await;
        match outage {
            "all are down" => cluster.kill9_all(),
            "no quorum" => cluster.kill9_others(leader),
            _ => {
                cluster.stop_others(leader);
                // The leader writes an entry twice a second, so an entry is uncommitted when the leader is paused.
                sleep(Duration::from_millis(700)).await;
                cluster.stop(leader);
            }
        }
        let down = Instant::now();
        sleep(Duration::from_millis(OUTAGE_TTL_MS + 500)).await;
        let up = Instant::now();
        for node in cluster.running() {
            cluster.cont(node);
        }
        cluster.restart_all_and_wait().await;
        let after = Remaining::of("job", &clients).await;
        let served = (down - before.not_before) + (after.not_after - up);
        before.assert_right_before(&after, served + Duration::from_millis(counted_ms));
        held.renew(&clients[2]).await.expect(200);
        held.release(&clients[1]).await.expect(200);
    }
}
