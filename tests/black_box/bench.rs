//! `palisade bench` measures a cluster and leaves nothing behind.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;
use serde_json::Value;
use tests::{Cluster, Scrape, palisade_command, patiently, run_to_end, until};

/// The requests that all nodes have answered, except those for the metrics.
async fn count_requests(cluster: &Cluster) -> f64 {
    let mut count = 0.0;
    for http in cluster.each() {
        let series = Scrape::of(&http).await.series;
        let counts = series.iter().filter(|(name, _)| {
            name.starts_with("palisade_http_requests_total{")
                && !name.contains(lock_api::path::METRICS)
        });
        count += counts.map(|(_, count)| count).sum::<f64>();
    }
    count
}

/// Checks that there are so many runs, and that each has completed this operation without errors.
fn assert_measured(results: &Value, runs: usize, operation: &str) {
    let found = results["runs"].as_array().unwrap();
    assert_eq!(found.len(), runs, "{results:#}");
    for run in found {
        let whole = run["operations"].as_array().unwrap().last().unwrap();
        assert_eq!(whole["name"], operation, "{results:#}");
        assert!(whole["count"].as_u64().unwrap() > 0, "{results:#}");
        assert!(whole["p50_ms"].as_f64() <= whole["p99_ms"].as_f64());
        assert_eq!(run["errors"], 0, "{results:#}");
    }
}

async fn assert_nothing_is_left(cluster: &Cluster, mode: &str) {
    let left = cluster.http(0).state().await.concat();
    assert_eq!(left, [Value::Null; 0], "{mode}");
}

/// Each mode with its options, and the operation that it measures.
const MODES: [(&str, &str); 6] = [
    ("uncontended", "cycle"),
    ("uncontended --keep-lease --rate 50", "cycle"),
    ("contended", "cycle"),
    ("read", "read"),
    ("renew --batch 3", "renew"),
    ("watch --rate 20", "event"),
];

#[tokio::test]
async fn bench_prints_its_results_and_releases_its_locks_after_ctrl_c() {
    let cluster = Cluster::pooled().await;
    for (mode, operation) in MODES {
        // Far more requests than the clients need to begin.
        let enough = count_requests(&cluster).await + 60.0;
        let line = format!("bench --json {mode} --clients 3 --duration 10m --warm-up 0");
        let bench = cluster.palisade(&line).spawn().unwrap();
        let has_worked = async || count_requests(&cluster).await > enough;
        until("the clients have worked", has_worked).await;
        tests::send_signal(bench.id().unwrap(), Signal::SIGINT);
        let output = patiently("bench ends", bench.wait_with_output())
            .await
            .unwrap();
        assert_eq!(output.status.code(), Some(130), "{output:?}");
        let results: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(mode.split(' ').next(), results["mode"].as_str());
        assert_measured(&results, 1, operation);
        assert_nothing_is_left(&cluster, mode).await;
    }
}

#[tokio::test]
async fn each_measurement_of_bench_has_its_own_locks() {
    let cluster = Cluster::pooled().await;
    let mut stream = cluster.http(0).watch("prefix=bench/", None).await.unwrap();
    let line = "bench renew --batch 1 --clients 1,1 --duration 1s --warm-up 0";
    // The exit status says whether a renewal has ended within this second.
    let mut bench = cluster.palisade(line);
    patiently("bench ends", bench.output()).await.unwrap();
    // Each measurement acquires and releases a lock as a test, and one for its client.
    let events = stream.take(8).await;
    let locks: BTreeSet<_> = events.iter().map(|it| it.data["lock"].as_str()).collect();
    assert_eq!(locks.len(), 4, "{locks:?}");
}

#[tokio::test]
async fn bench_needs_the_name_of_a_cluster() {
    let mut command = palisade_command();
    let bench = command.arg("bench").env_remove("PALISADE_ENDPOINTS");
    let (_, said) = run_to_end(bench, 2).await;
    assert!(said.contains("--endpoints"), "{said}");
}

mod real_time {
    use super::*;

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn bench_measures_each_number_of_clients_for_its_duration() {
        let cluster = Cluster::pooled().await;
        let folder = tempfile::tempdir().unwrap();
        let plot = folder.path().join("bench.svg");
        for (mode, operation) in MODES {
            let time = "--clients 1,3 --duration 1s --warm-up 200ms";
            let line = format!("bench --json {mode} {time} --plot {}", plot.display());
            let (results, _) = cluster.run_palisade(&line, 0).await;
            assert_measured(&serde_json::from_str(&results).unwrap(), 2, operation);
            assert_nothing_is_left(&cluster, mode).await;
            let plot = std::fs::read_to_string(&plot).unwrap();
            assert!(plot.starts_with("<svg") && plot.contains(&format!("{operation}s per second")));
        }
    }
}
