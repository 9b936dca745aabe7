//! Measures what requests for one of 1,024 locks cost the requests that run meanwhile.

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use lock_api::path;
use serde_json::{Value, json};
use tests::{Cluster, Http};
use tokio::time::{Instant, sleep, sleep_until};

use crate::comparison::cycle_during;

const LOCKS: usize = 1_024;
const TTL_MS: u64 = 3_600_000;
/// The length of each of the two measurements: while the workers arrive, and afterwards.
const PHASE: Duration = Duration::from_secs(2);

/// Acquires beside workers that wait for one of 1,024 locks or for one certain lock, in alternating rounds, on three
/// nodes on loopback. All but one of the locks are always held
#[derive(Args)]
pub struct Arguments {
    #[arg(long, default_value_t = 1_000)]
    workers: u32,

    /// How long each worker holds its lock, in milliseconds
    #[arg(long, default_value_t = 20)]
    hold_ms: u64,

    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

pub async fn run(arguments: Arguments) {
    let cluster = Cluster::builder(3)
        .unchecked()
        .default_timeouts()
        .start()
        .await;
    let http = cluster.http(cluster.leader().await);
    let names: Vec<String> = (0..LOCKS).map(|number| format!("id/{number}")).collect();
    for some in names[1..].chunks(LOCKS / 2) {
        let locks: Vec<Value> = some.iter().map(|name| json!({"name": name})).collect();
        let body = json!({"locks": locks, "ttl_ms": TTL_MS});
        http.post(path::ACQUIRE, &body).await.expect(200);
    }
    let one_of = json!({"one_of": names, "wait_ms": 30_000});
    let certain = json!({"lock": names[0], "wait_ms": 30_000});
    for round in 1..=arguments.rounds {
        for (name, request) in [("one_of", &one_of), ("one lock", &certain)] {
            let measure = async {
                let arriving = cycle_during(&http, sleep(PHASE)).await;
                (arriving, cycle_during(&http, sleep(PHASE)).await)
            };
            let ((arriving, waiting), ()) =
                tokio::join!(measure, take_turns(&http, request, &arguments));
            println!(
                "round {round}, {name}: cycles while they arrive: {arriving}; while they take turns: {waiting}"
            );
        }
    }
}

/// Lets the workers send `request`, hold what they get, and release it, during both phases.
async fn take_turns(http: &Http, request: &Value, arguments: &Arguments) {
    let (end, hold) = (
        Instant::now() + 2 * PHASE,
        Duration::from_millis(arguments.hold_ms),
    );
    let work = async |worker: u32| {
        // The last one arrives well before the first phase ends.
        sleep(PHASE * 3 / 4 * worker / arguments.workers).await;
        while Instant::now() < end {
            let granted = http.post(path::ACQUIRE, request).await.expect(200);
            sleep_until(end.min(Instant::now() + hold)).await;
            let release = json!({"lease": granted["lease"], "token": granted["token"]});
            http.post(path::RELEASE, &release).await.expect(200);
        }
    };
    join_all((0..arguments.workers).map(work)).await;
}
