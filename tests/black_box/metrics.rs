//! `/metrics`: format, values, and no secrets or names.

use std::fs::File;
use std::net::TcpStream;

use lock_api::path;
use tests::{Acquire, Cluster, Scrape, SendAcquire, eventually, others, run_to_end, until};

use crate::redis;

const LOCK: &str = "a-name-that-nobody-else-may-see";
const OWNER: &str = "an-owner-that-nobody-else-may-see";

#[tokio::test]
async fn metrics_change_and_contain_no_names() {
    let cluster = Cluster::builder(3)
        .arguments(["--snapshot-after-entries", "20", "--keep-entries", "5"])
        .start()
        .await;
    let before = Scrape::of(&cluster.http(0)).await;
    let acquire = || Acquire::new(LOCK).with("owner", OWNER).with("value", OWNER);
    let mut secrets = Vec::new();
    for round in 0..30 {
        let http = cluster.http(round % 3);
        let granted = acquire().granted(&http).await;
        acquire().send(&http).await.expect_problem(409, "lock_held");
        granted.renew(&http).await.expect(200);
        granted.release(&http).await.expect(200);
        secrets.push(granted.request.lease().to_owned());
    }

    // Then every node has applied all requests.
    cluster.wait_ready().await;
    for node in 0..cluster.len() {
        let http = cluster.http(node);
        for unknown in ["/v1/nothing", "/another"] {
            http.get(unknown).await;
        }
        let scrape = eventually("the gauges are as fresh as the counters", async || {
            let leader = cluster.leader().await;
            let scrape = Scrape::of(&http).await;
            let built = scrape.get("raft_snapshot_last_bytes", &[("phase", "build")]);
            let leads = scrape.get("raft_is_leader", &[]) == Some(f64::from(node == leader));
            let applied = scrape.get("raft_applied_index", &[]) >= Some(120.0);
            (built > Some(0.0) && leads && applied).then_some(scrape)
        })
        .await;
        let get = |name: &str, labels: &[(&str, &str)]| {
            let found = scrape.get(name, labels);
            found.unwrap_or_else(|| panic!("no {name}{labels:?} in\n{}", scrape.text))
        };
        let requests = |route, status| {
            let labels = [("route", route), ("status", status)];
            get("palisade_http_requests_total", &labels)
        };
        assert_eq!(requests(path::ACQUIRE, "200"), 10.0);
        assert_eq!(requests(path::ACQUIRE, "409"), 10.0);
        assert_eq!(requests("none", "404"), 2.0);
        let refusals = get("palisade_refusals_total", &[("code", "lock_held")]);
        assert_eq!(refusals, 10.0);
        // Every node applies every grant.
        assert_eq!(get("palisade_grants_total", &[]), 30.0);
        assert!(get("raft_proposals_total", &[("outcome", "applied")]) >= 40.0);
        assert!(get("raft_apply_seconds_count", &[]) >= 120.0);
        assert!(get("raft_log_sync_seconds_count", &[]) > 0.0);
        assert!(get("raft_log_sync_entries_sum", &[]) >= 120.0);
        assert!(get("raft_log_sync_bytes_sum", &[]) > 1000.0);
        assert!(get("raft_snapshot_index", &[]) >= 20.0);
        assert!(get("raft_committed_index", &[]) >= get("raft_applied_index", &[]));
        assert!(get("raft_last_log_index", &[]) >= get("raft_committed_index", &[]));

        for hidden in secrets.iter().map(String::as_str).chain([LOCK, OWNER]) {
            let text = &scrape.text;
            assert!(!text.contains(hidden), "{hidden} is in\n{text}");
        }
        let file = cluster.folder().join("metrics");
        std::fs::write(&file, &scrape.text).unwrap();
        let mut command = tokio::process::Command::new("promtool");
        let promtool = command.args(["check", "metrics"]);
        run_to_end(promtool.stdin(File::open(file).unwrap()), 0).await;
    }
    let applied = ("raft_proposals_total", [("outcome", "applied")]);
    let after = Scrape::of(&cluster.http(0)).await;
    assert!(after.get(applied.0, &applied.1) > before.get(applied.0, &applied.1));
}

#[tokio::test]
async fn metrics_of_the_leader_have_the_lag_of_each_peer() {
    const LAG: &str = "raft_peer_lag_entries";
    const SILENCE: &str = "raft_peer_acknowledged_seconds";
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let [lost, kept] = others(leader);
    let http = cluster.http(leader);
    let of = async |metric: &str, node: usize| {
        let by_peer = Scrape::of(&http).await.by_label(metric, "peer");
        by_peer.get(&format!("n{}", node + 1)).copied()
    };
    until("no peer lags", async || {
        of(LAG, lost).await == Some(0.0) && of(LAG, kept).await == Some(0.0)
    })
    .await;

    cluster.kill9(lost);
    cluster.take(leader, "while-one-is-gone", 20).await;
    until("the peer that is gone lags", async || {
        let failures = "raft_connection_failures_total";
        let failures = Scrape::of(&http).await.by_label(failures, "peer_id");
        of(LAG, lost).await >= Some(20.0)
            && of(SILENCE, lost).await >= Some(1.0)
            && of(SILENCE, kept).await < Some(1.0)
            && failures.values().any(|failures| *failures > 0.0)
    })
    .await;

    cluster.restart(lost);
    until("it catches up", async || of(LAG, lost).await == Some(0.0)).await;
}

#[tokio::test]
async fn metrics_count_the_client_connections_of_each_port() {
    let (cluster, first) = redis::start(Cluster::builder(1)).await;
    let http = cluster.http(0);
    let count = async |port| {
        let scrape = Scrape::of(&http).await;
        scrape.get("palisade_client_connections", &[("port", port)])
    };
    // The scrapes and the start of the cluster use some connections to the HTTP port.
    for (port, address, others) in [
        ("redis", redis::address(first, 0), 0.0),
        ("http", cluster.http_address(0), 5.0),
    ] {
        let until_counted = async |opened: f64| {
            until(&format!("{port} has {opened} connections"), async || {
                let expected = opened..=opened + others;
                count(port).await.is_some_and(|it| expected.contains(&it))
            })
            .await;
        };
        until_counted(0.0).await;
        let open = Vec::from_iter((0..20).map(|_| TcpStream::connect(address).unwrap()));
        until_counted(20.0).await;
        drop(open);
        until_counted(0.0).await;
    }
}
