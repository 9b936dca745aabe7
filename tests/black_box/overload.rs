//! Tests overload: excess requests are rejected at once, holders keep their locks, and memory stays bounded.
//!
//! Every fsync takes longer by [`SYNC_MS`], and few proposals may be in flight, so that a few clients are enough.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lock_api::{TIMEOUT_HEADER, path};
use serde_json::json;
use tests::measure::memory_kib;
use tests::raw::{RawConnection, post};
use tests::{Acquire, Cluster, Granted, Http, Scrape, SendAcquire, eventually, new_secret};

const SYNC_MS: u64 = 30;
const IN_FLIGHT: [&str; 2] = ["--max-in-flight-proposals", "8"];
const IN_FLIGHT_BYTES: [&str; 2] = ["--max-in-flight-bytes", "65536"];
const HOLDERS: usize = 6;
const TTL_MS: u64 = 4_000;
const CLIENTS: usize = 60;
/// This timeout is so short that most clients give up before their request is applied, and send a new request.
/// Abandoned requests must not accumulate.
const CLIENT_TIMEOUT_MS: u64 = 60;
/// The pause between a client's requests. Without it, the CPU would be the bottleneck.
const PAUSE: Duration = Duration::from_millis(15);
const VALUE_BYTES: usize = 4_000;
/// The flood lasts at least until `EXCESS` times more requests were sent than accepted, and `TTLS` TTLs have passed.
const EXCESS: u64 = 10;
const TTLS: u32 = 4;
/// A node's memory may grow by this much, plus twice the accepted bytes: these bytes are in the log's tail and in
/// RocksDB's memtable. The flood sends each node more bytes than this sum.
const GROWTH_LIMIT_KIB: u64 = 32 << 10;

#[derive(Debug, Default)]
struct Flood {
    over: AtomicBool,
    offered: AtomicU64,
    overloaded: AtomicU64,
}

/// Tries to acquire a held lock, each time with a new lease.
async fn try_again_and_again(address: SocketAddr, lock: String, flood: Arc<Flood>) {
    let mut connection = RawConnection::open(address).await.unwrap();
    let headers =
        format!("content-type: application/json\r\n{TIMEOUT_HEADER}: {CLIENT_TIMEOUT_MS}\r\n");
    let value = "x".repeat(VALUE_BYTES);
    while !flood.over.load(Ordering::Relaxed) {
        let body = json!({
            "lock": lock, "lease": new_secret(), "request_id": "r", "value": value,
        });
        flood.offered.fetch_add(1, Ordering::Relaxed);
        let request = post(path::ACQUIRE, &headers, body.to_string().as_bytes());
        let reply = connection.call(&request).await.unwrap();
        let body = String::from_utf8_lossy(&reply.body);
        match reply.status {
            // Accepted, and then rejected by the state machine or abandoned.
            409 | 504 => {}
            503 if body.contains("\"overloaded\"") => {
                assert!(body.contains("\"not_applied\""), "{body}");
                flood.overloaded.fetch_add(1, Ordering::Relaxed);
            }
            // There was no leader within the client's timeout.
            503 if body.contains("\"no_leader\"") => {}
            status => panic!("{status} {body}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Renews until the flood is over, and retries at once, as a client does. Returns the number of renewals.
async fn keep(granted: Granted, nodes: Vec<Http>, flood: Arc<Flood>) -> (Granted, u64) {
    let mut renewals = 0;
    for http in nodes.iter().cycle() {
        if flood.over.load(Ordering::Relaxed) {
            break;
        }
        let reply = granted.renew(http).await;
        match reply.status {
            200 => {
                renewals += 1;
                tokio::time::sleep(Duration::from_millis(TTL_MS / 3)).await;
            }
            // A renewal is never rejected as `overloaded`, because the node reserves capacity for renewals.
            503 | 504 => assert_ne!(reply.code(), "overloaded", "{}", reply.body),
            status => panic!("a holder's renewal was answered {status}: {}", reply.body),
        }
    }
    (granted, renewals)
}

#[tokio::test]
async fn overloaded_node_says_when_to_retry() {
    // Nothing is applied without a majority, so two requests use up the node's limit of proposals in flight.
    let mut cluster = Cluster::builder(3)
        .arguments(["--max-in-flight-proposals", "2"])
        .start()
        .await;
    let leader = cluster.leader().await;
    cluster.stop_others(leader);
    let http = cluster.http(leader);
    let waiting: Vec<_> = (0..2).map(|_| Acquire::new("job").spawn(&http)).collect();
    let reply = eventually("the node is full", async || {
        let impatient = http.with_timeout_ms(50);
        let reply = Acquire::new("job").send(&impatient).await;
        (reply.code() == "overloaded").then_some(reply)
    })
    .await;
    assert_eq!(reply.header("retry-after"), Some("1"));
    let problem = reply.expect_problem(503, "overloaded");
    assert_eq!(problem["retryable"], true);
    assert_eq!(problem["outcome"], "not_applied");
    cluster.cont_others(leader);
    for reply in waiting {
        // Which of all these requests the node has accepted is left to chance.
        let reply = reply.await.unwrap();
        assert!([200, 409, 503, 504].contains(&reply.status), "{reply:?}");
    }
}

mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn overload_ends_no_lease() {
        let cluster = Cluster::builder(3)
            .default_timeouts()
            .arguments(IN_FLIGHT)
            .arguments(IN_FLIGHT_BYTES)
            .slow_syncs(Duration::from_millis(SYNC_MS))
            .start()
            .await;
        let nodes = cluster.clients(0..3);
        let flood = Arc::new(Flood::default());
        let mut holders = Vec::new();
        for number in 0..HOLDERS {
            let request = Acquire::new(&format!("held-{number}")).ttl_ms(TTL_MS);
            let granted = request.granted_by_any(&nodes).await;
            holders.push(tokio::spawn(keep(granted, nodes.clone(), flood.clone())));
        }
        let before: Vec<u64> = (0..cluster.len())
            .map(|node| memory_kib(cluster.pid(node), "VmRSS"))
            .collect();
        let committed = async || {
            let mut most = 0.0_f64;
            for http in &nodes {
                let scrape = Scrape::of(http).await;
                most = most.max(scrape.get("raft_committed_index", &[]).unwrap());
            }
            most as u64
        };
        let committed_before = committed().await;

        let began = Instant::now();
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let address = cluster.http_address(client % cluster.len());
                let lock = format!("held-{}", client % HOLDERS);
                tokio::spawn(try_again_and_again(address, lock, flood.clone()))
            })
            .collect();
        let offered_kib = || flood.offered.load(Ordering::Relaxed) * VALUE_BYTES as u64 / 1024;
        let allowed_kib = |taken: u64| GROWTH_LIMIT_KIB + 2 * taken * VALUE_BYTES as u64 / 1024;
        let taken = eventually("far more is offered than taken", async || {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let taken = committed().await - committed_before;
            let offered = flood.offered.load(Ordering::Relaxed);
            let enough = offered > EXCESS * taken
                && offered_kib() > allowed_kib(taken) * cluster.len() as u64
                && began.elapsed() > TTLS * Duration::from_millis(TTL_MS);
            enough.then_some(taken)
        })
        .await;
        flood.over.store(true, Ordering::Relaxed);
        let lasted = began.elapsed();
        for client in clients {
            client.await.unwrap();
        }

        let mut renewals = 0;
        for holder in holders {
            let (granted, own) = holder.await.unwrap();
            assert!(own > 0);
            renewals += own;
            let released = granted.release(&cluster.http(0)).await.expect(200);
            assert_eq!(released["was_held"], true, "the lease has ended");
        }
        assert!(flood.overloaded.load(Ordering::Relaxed) > 0);
        let mut grown = Vec::new();
        for (node, before) in before.into_iter().enumerate() {
            let scrape = Scrape::of(&cluster.http(node)).await;
            let get = |name| scrape.get(name, &[]).unwrap();
            let mean_sync = get("raft_log_sync_seconds_sum") / get("raft_log_sync_seconds_count");
            assert!(
                mean_sync * 1000.0 >= SYNC_MS as f64,
                "the disk is slow: {mean_sync} s"
            );
            let peak = memory_kib(cluster.pid(node), "VmHWM");
            grown.push(peak.saturating_sub(before));
        }
        eprintln!(
            "{taken} entries taken of {} requests with {} MiB in {lasted:?}, {} refused as overloaded; \
             {renewals} renewals of {HOLDERS} leases; memory grew by {grown:?} KiB",
            flood.offered.load(Ordering::Relaxed),
            offered_kib() >> 10,
            flood.overloaded.load(Ordering::Relaxed),
        );
        for growth in grown {
            assert!(growth < allowed_kib(taken), "memory grew by {growth} KiB");
        }
    }
}
