//! `palisade bench` measures a cluster and leaves nothing behind.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tests::{Cluster, PATIENCE, palisade_command, run_to_end, until};
use tokio::time::{sleep, timeout};

#[tokio::test]
async fn bench_releases_its_locks_in_each_mode() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let plot = folder.path().join("bench.svg");
    let plotted = format!("uncontended --plot {}", plot.display());
    for (mode, operation) in [
        (&*plotted, "cycle"),
        ("uncontended --keep-lease --rate 50", "cycle"),
        ("contended", "cycle"),
        ("read", "read"),
        ("renew --batch 3", "renew"),
        ("watch --rate 20", "event"),
    ] {
        let time = "--clients 1,3 --duration 1s --warm-up 200ms";
        let line = format!("bench --json {mode} {time}");
        let (results, _) = cluster.run_palisade(&line, 0).await;
        let results: Value = serde_json::from_str(&results).unwrap();
        assert_eq!(mode.split(' ').next(), results["mode"].as_str());
        let runs = results["runs"].as_array().unwrap();
        assert_eq!(runs.len(), 2, "{results:#}");
        for run in runs {
            let whole = run["operations"].as_array().unwrap().last().unwrap();
            assert_eq!(whole["name"], operation, "{results:#}");
            assert!(whole["count"].as_u64().unwrap() > 0, "{results:#}");
            assert!(whole["p50_ms"].as_f64() <= whole["p99_ms"].as_f64());
            assert_eq!(run["errors"], 0, "{results:#}");
        }
        let left = cluster.http(0).state().await.concat();
        assert_eq!(left, [Value::Null; 0], "{mode}");
    }
    let plot = std::fs::read_to_string(plot).unwrap();
    assert!(plot.starts_with("<svg") && plot.contains("cycles per second"));
}

#[tokio::test]
async fn bench_prints_its_results_after_ctrl_c() {
    let cluster = Cluster::pooled().await;
    let line = "bench --json read --clients 3 --duration 10m --warm-up 0";
    let bench = cluster.palisade(line).spawn().unwrap();
    let all_hold = async || cluster.http(0).list("locks").await.len() == 3;
    until("all clients hold their locks", all_hold).await;
    // Give the clients time for some reads, so that the results count them.
    sleep(Duration::from_millis(200)).await;
    tests::send_signal(bench.id().unwrap(), Signal::SIGINT);
    let output = timeout(PATIENCE, bench.wait_with_output())
        .await
        .expect("it ends")
        .unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    let results: Value = serde_json::from_slice(&output.stdout).unwrap();
    let count = &results["runs"][0]["operations"][0]["count"];
    assert!(count.as_u64().unwrap() > 0, "{results:#}");
    assert_eq!(cluster.http(0).state().await.concat(), [Value::Null; 0]);
}

#[tokio::test]
async fn bench_needs_the_name_of_a_cluster() {
    let mut command = palisade_command();
    let bench = command.arg("bench").env_remove("PALISADE_ENDPOINTS");
    let (_, said) = run_to_end(bench, 2).await;
    assert!(said.contains("--endpoints"), "{said}");
}
