//! Measures what a comparison of large lock tables costs the requests that run meanwhile.

use std::time::{Duration, Instant};

use clap::Args;
use lock_api::path;
use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, SendAcquire};

const LOCKS_PER_REQUEST: usize = 1_000;
const TTL_MS: u64 = 3_600_000;

/// Acquires with and without `members compare`, in alternating rounds, on three nodes on loopback
#[derive(Args)]
pub struct Arguments {
    /// Number of held locks
    #[arg(long, default_value_t = 1_000_000)]
    locks: usize,

    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

pub async fn run(arguments: Arguments) {
    let cluster = Cluster::builder(3)
        .unchecked()
        .default_timeouts()
        .start()
        .await;
    let http = cluster.http(cluster.leader().await).with_timeout_ms(60_000);
    let settings =
        json!({"locks_max": 2 * arguments.locks, "locks_per_lease_max": LOCKS_PER_REQUEST});
    http.post(path::SETTINGS, &settings).await.expect(200);
    for request in 0..arguments.locks / LOCKS_PER_REQUEST {
        let lock = |number| json!({"name": format!("held/{request}/{number}")});
        let locks: Vec<Value> = (0..LOCKS_PER_REQUEST).map(lock).collect();
        let body = json!({"locks": locks, "ttl_ms": TTL_MS});
        http.post(path::ACQUIRE, &body).await.expect(200);
    }
    for round in 1..=arguments.rounds {
        let began = Instant::now();
        let compare = async { drop(http.post(path::COMPARE, &json!({})).await.expect(200)) };
        let with = cycle_during(&http, compare).await;
        let took = began.elapsed();
        let without = cycle_during(&http, tokio::time::sleep(took)).await;
        println!(
            "round {round}: the comparison took {took:.2?}; cycles with it: {with}; without: {without}"
        );
    }
}

/// Acquires and releases a lock until `work` has ended. Describes how long the cycles took.
pub async fn cycle_during(http: &Http, work: impl Future<Output = ()>) -> String {
    let mut times: Vec<Duration> = Vec::new();
    let cycles = async {
        loop {
            let began = Instant::now();
            let request = Acquire::new(&format!("cycle/{:x}", rand::random::<u64>()));
            request.granted(http).await.release(http).await.expect(200);
            times.push(began.elapsed());
        }
    };
    tokio::select! {
        () = work => {}
        () = cycles => {}
    }
    times.sort_unstable();
    match (times.get(times.len() / 2), times.last()) {
        (Some(median), Some(worst)) => {
            format!("{}, median {median:.1?}, worst {worst:.1?}", times.len())
        }
        _ => "none".to_owned(),
    }
}
