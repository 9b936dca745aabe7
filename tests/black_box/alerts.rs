//! Tests the alerts and the dashboard in `lock-service/deploy`. The tests record the metrics of a real cluster during outages.
//! Then promtool evaluates the alert rules as if each outage lasted for half an hour. `tests/alerts` has the cases
//! that change over time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tests::{
    Acquire, Authority, Cluster, Scrape, SendAcquire, eventually, free_in_a_row, run_to_end,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::in_repository;

const RULES: &str = "lock-service/deploy/prometheus/alerts.yaml";
const DASHBOARD: &str = include_str!("../../lock-service/deploy/grafana/palisade.json");
/// Only nodes that serve HTTPS export this metric, and the nodes of these tests do not.
const HTTPS_ONLY: &str = "palisade_certificate_expiry_timestamp_seconds";
/// Only `/metrics/jobs` has this metric. Its alert needs days of samples, which `job_alert.yaml` has.
const JOBS_ONLY: &str = "palisade_job_due_timestamp_seconds";
/// A healthy cluster has no series of this metric.
const FINDINGS: &str = "palisade_verdict_findings";
/// This metric exists only while a clone runs, as in the tests of `clones`.
const CLONE: &str = "palisade_rejected_clone";
const DAY: f64 = 86_400.0;

#[derive(Clone)]
struct Recording {
    /// The value of each series that the alert rules or the dashboard use. The key includes `job` and `instance`.
    series: BTreeMap<String, f64>,
    /// The speed of the nodes' clocks, relative to the clock of Prometheus. 1.0 is the same speed.
    clock_rate: f64,
}

impl Recording {
    /// Records the current metrics of all running nodes, and the metric `up` that Prometheus adds for each node.
    async fn of(cluster: &Cluster) -> Self {
        let rules = std::fs::read_to_string(in_repository(RULES)).unwrap();
        let used: BTreeSet<&str> = metrics_in(&rules)
            .into_iter()
            .chain(metrics_in(DASHBOARD))
            .collect();
        let mut series = BTreeMap::new();
        for node in 0..cluster.len() {
            let target = format!("job=\"palisade\",instance=\"n{}\"", node + 1);
            let runs = cluster.running().contains(&node);
            for job in ["palisade", "palisade-schedules"] {
                let up = format!("up{{job=\"{job}\",instance=\"n{}\"}}", node + 1);
                series.insert(up, f64::from(runs));
            }
            if !runs {
                continue;
            }
            for (name, value) in Scrape::of(&cluster.http(node)).await.series {
                let (name, labels) = name.split_once('{').unwrap_or((&name, "}"));
                if used.contains(name) && !value.is_nan() {
                    series.insert(format!("{name}{{{target},{labels}"), value);
                }
            }
        }
        let clock_rate = 1.0;
        Self { series, clock_rate }
    }

    /// Records the metrics repeatedly, and returns the first recording for which `shows` is true.
    async fn when(what: &str, cluster: &Cluster, shows: impl Fn(&Self) -> bool) -> Self {
        eventually(what, async || Some(Self::of(cluster).await).filter(&shows)).await
    }

    fn values(&self, metric: &str) -> impl Iterator<Item = f64> {
        self.series
            .iter()
            .filter(move |(name, _)| metric_of(name) == metric)
            .map(|(_, value)| *value)
    }

    /// Returns a copy in which `change` is applied to every series of `metric`.
    fn with(&self, metric: &str, change: impl Fn(f64) -> f64) -> Self {
        assert!(self.values(metric).count() > 0, "no node exports {metric}");
        let mut changed = self.clone();
        for (name, value) in &mut changed.series {
            if metric_of(name) == metric {
                *value = change(*value);
            }
        }
        changed
    }

    /// Returns a copy in which the first node has one more series.
    fn plus(&self, metric: &str, labels: &str) -> Self {
        let mut changed = self.clone();
        let name = format!(r#"{metric}{{job="palisade",instance="n1",{labels}}}"#);
        changed.series.insert(name, 1.0);
        changed
    }

    fn with_first(&self, metric: &str, value: f64) -> Self {
        let mut changed = self.clone();
        let one = changed
            .series
            .iter_mut()
            .find(|(name, _)| metric_of(name) == metric);
        *one.expect("a node exports it").1 = value;
        changed
    }

    /// Returns the series of two clusters in one Prometheus, which differ in `label`.
    fn beside(&self, other: &Self, label: &str) -> Self {
        let series = [("one", self), ("other", other)].map(|(value, recording)| {
            let labelled = format!("{{{label}=\"{value}\",");
            recording
                .series
                .iter()
                .map(move |(name, value)| (name.replacen('{', &labelled, 1), *value))
        });
        Self {
            series: series.into_iter().flatten().collect(),
            clock_rate: self.clock_rate,
        }
    }

    fn with_clock_rate(&self, clock_rate: f64) -> Self {
        let series = self.series.clone();
        Self { series, clock_rate }
    }

    /// Builds a promtool test case with the name `what`: after half an hour, exactly the `alerts` must fire. `alerts`
    /// is a list of names, separated by spaces and without their prefix `Palisade`.
    fn test(&self, what: &str, alerts: &str) -> Value {
        // In promtool's tests, time begins at 0. So `now` is subtracted from the timestamps below.
        #[expect(clippy::disallowed_methods, reason = "Prometheus uses the wall clock")]
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let series = self.series.iter().map(|(name, value)| {
            let (start, step) = match metric_of(name) {
                "palisade_uptime_seconds" => (*value, 60.0 * self.clock_rate),
                name if name.ends_with("_timestamp_seconds") => (value - now.as_secs_f64(), 0.0),
                _ => (*value, 0.0),
            };
            json!({"series": name, "values": format!("{start}+{step}x30")})
        });
        let fires = |name: &str| {
            let labels = format!("{{alertname=\"Palisade{name}\"}}");
            json!({"labels": labels, "value": 1})
        };
        json!({
            "name": what,
            "interval": "1m",
            "input_series": series.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": "group by (alertname) (ALERTS{alertstate=\"firing\"})",
                "eval_time": "30m",
                "exp_samples": alerts.split_whitespace().map(fires).collect::<Vec<_>>(),
            }],
        })
    }
}

fn metric_of(series: &str) -> &str {
    series.split('{').next().unwrap()
}

async fn evaluate(tests: &[Value], folder: &Path) {
    let file = folder.join("alerts-test.yaml");
    let content = json!({
        "rule_files": [in_repository(RULES)],
        // Each evaluation of each rule costs time. The rules that these tests expect wait for at most 30 minutes.
        "evaluation_interval": "5m",
        "tests": tests,
    });
    // promtool expects YAML, and JSON is valid YAML.
    std::fs::write(&file, content.to_string()).unwrap();
    promtool("test rules", &file).await;
}

/// Runs promtool, which `scripts/set-up test` installs.
async fn promtool(line: &str, file: &Path) {
    let mut promtool = Command::new("promtool");
    run_to_end(promtool.args(line.split(' ')).arg(file), 0).await;
}

#[tokio::test]
async fn alerts_fire_only_for_their_outage() {
    let authority = Authority::create();
    let certificate = authority.issue("all", "IP:127.0.0.1");
    let arguments = certificate.arguments().map(|it| it.into_string().unwrap());
    let redis = format!("127.0.0.1:{}", free_in_a_row(1));
    let listen_redis = redis.clone();
    let mut cluster = Cluster::builder(3)
        .customise(move |files, command| {
            if files.number == 0 {
                command.args(["--listen-redis", &listen_redis]);
            }
        })
        .arguments(arguments)
        .start()
        .await;
    let connect = async || TcpStream::connect(&redis).await.ok();
    let mut redis = eventually("the port for Redis is open", connect).await;
    redis.write_all(b"*1\r\n$4\r\nPING\r\n").await.unwrap();
    redis.read_exact(&mut [0; 7]).await.unwrap();
    let http = cluster.http(0);
    let job = Acquire::new("job").ttl_ms(3_600_000);
    job.granted(&http).await;

    let is_settled = |it: &Recording| {
        let mut informed = it
            .values("palisade_verdict_from_leader")
            .chain(it.values("raft_has_quorum"));
        informed.all(|value| value == 1.0) && it.values(FINDINGS).count() == 0
    };
    let has_spare = |it: &Recording| {
        is_settled(it)
            && it.values("raft_spare_voters").eq([1.0])
            && it.values("palisade_verdict_may_fail").eq([1.0; 3])
    };
    let healthy = Recording::when("one node may fail", &cluster, has_spare).await;
    let rules = std::fs::read_to_string(in_repository(RULES)).unwrap();
    for metric in metrics_in(&rules).into_iter().chain(metrics_in(DASHBOARD)) {
        let exists = healthy.values(metric).next().is_some();
        let is_elsewhere = [HTTPS_ONLY, JOBS_ONLY, FINDINGS, CLONE].contains(&metric);
        assert!(exists || is_elsewhere, "no node exports {metric}");
    }
    let aged = |metric, days: f64| healthy.with(metric, |value| value + days * DAY);
    let clocks = |rate| healthy.with_clock_rate(rate);
    let all = |metric, value: f64| healthy.with(metric, |_| value);
    let table_of = |bytes| {
        all("palisade_table_memory_bytes", bytes)
            .with("palisade_table_memory_limit_bytes", |_| 1_000.0)
    };
    let certificate = "raft_certificate_expiry_timestamp_seconds";
    let mut tests = vec![
        healthy.test("healthy", ""),
        clocks(1.008).test("a fast clock", "ClockRate"),
        clocks(0.992).test("a slow clock", "ClockRate"),
        clocks(1.002).test("clocks within the rules", ""),
        aged(certificate, -340.0).test("25 days before a certificate ends", ""),
        aged(certificate, -355.0).test("10 days before", "PeerCertificateExpires"),
        all("raft_free_space_bytes", 400e6).test("a disk nearly full", "DiskNearlyFull"),
        table_of(600.0).test("room in memory", ""),
        table_of(720.0).test("a leak", "MemoryNearlyFull"),
        table_of(990.0).test("no memory", "MemoryFull MemoryNearlyFull"),
        all("palisade_history_memory_ratio", 0.9).test("many histories", "MemoryNearlyFull"),
        all("palisade_quota_used_ratio", 1.0).test("one access token leaks", "MemoryFull"),
        all("palisade_restore_hold_seconds", 600.0).test("after a restore", "RestoreHold"),
        all("palisade_verdict_can_grant", 0.0).test("no commits", "NoGrants"),
        all("raft_diverged_members", 1.0).test("a node differs", "NodeDiverged"),
        all("palisade_verdict_may_fail", 0.0).test("an unhealthy node", "NoSpareNode"),
        all("palisade_verdict_may_fail", 0.0)
            .with("raft_voters", |_| 1.0)
            .test("a cluster of one node", ""),
        healthy
            .plus("palisade_verdict_member", r#"peer="n2",state="disk_hangs""#)
            .test("a disk hangs", "NodeSick"),
        healthy
            .plus(FINDINGS, r#"topic="clock""#)
            .test("a wrong date", "StatusWarning"),
        healthy
            .plus(FINDINGS, r#"topic="clone""#)
            .plus(CLONE, r#"peer="n2",source="192.0.2.9""#)
            .test("a clone", "NodeCloned"),
        healthy
            .plus(FINDINGS, r#"topic="upgrade""#)
            .test("an upgrade", ""),
        healthy
            .plus(FINDINGS, r#"topic="network""#)
            .with_first("palisade_verdict_from_leader", 0.0)
            .test("a node that assesses alone", ""),
    ];

    cluster.kill9(cluster.leader().await);
    let is_silent =
        |it: &Recording| is_settled(it) && it.values("palisade_verdict_may_fail").eq([0.0; 2]);
    let one_lost = Recording::when("the old leader is silent", &cluster, is_silent).await;
    tests.push(one_lost.test("one node lost", "NodeLost TargetDown"));

    // Kill all nodes except the leader. For a moment, the leader believes that it still leads.
    cluster.kill9_others(cluster.leader().await);
    let is_zero = |recording: &Recording, metric| recording.values(metric).all(|it| it == 0.0);
    // Only a leader counts the spare voters, and the count outlasts the leadership by a moment.
    let is_lost = |it: &Recording| {
        is_zero(it, "raft_has_quorum")
            && is_zero(it, "raft_is_leader")
            && it.values("raft_spare_voters").next().is_none()
    };
    let no_quorum = Recording::when("the survivor has no quorum", &cluster, is_lost).await;
    let expected = "NoQuorum TargetDown";
    tests.push(no_quorum.test("no quorum", expected));
    for label in ["cluster", "namespace", "service"] {
        let both = no_quorum.beside(&healthy, label);
        tests.push(both.test(&format!("no quorum in one {label}"), expected));
    }

    cluster.restart_all_and_wait().await;
    let follower = cluster.follower().await;
    cluster.kill9_others(follower);
    let is_lost = |it: &Recording| {
        is_zero(it, "raft_has_quorum") && is_zero(it, "palisade_verdict_can_grant")
    };
    let follower_is_left = Recording::when("a follower has no quorum", &cluster, is_lost).await;
    tests.push(follower_is_left.test("only a follower is left", expected));

    cluster.kill9_all();
    let all_lost = Recording::of(&cluster).await;
    tests.push(all_lost.test("all nodes lost", "Down TargetDown"));
    let both = all_lost.beside(&healthy, "namespace");
    tests.push(both.test("one of two clusters lost", "Down TargetDown"));
    evaluate(&tests, cluster.folder()).await;
}

#[tokio::test]
async fn alert_fires_for_nodes_that_wait_for_peers() {
    let mut cluster = Cluster::builder(3).prepare();
    cluster.restart(0);
    let http = cluster.http(0);
    eventually("it listens", async || http.try_get("/healthz").await.ok()).await;
    let waiting = Recording::of(&cluster).await;
    let test = waiting.test("a node alone", "NoQuorum TargetDown");
    evaluate(&[test], cluster.folder()).await;
    cluster.kill9(0);
}

#[tokio::test]
async fn alert_fires_for_jobs_that_are_overdue() {
    let folder = in_repository("tests/black_box");
    for file in ["job_alert.yaml", "frequent_job_alert.yaml"] {
        promtool("test rules", &folder.join(file)).await;
    }
}

/// Returns the names of all of a node's metrics that occur in `text`.
fn metrics_in(text: &str) -> Vec<&str> {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let words = text.split(|letter| !is_name(letter));
    let is_metric = |word: &&str| {
        ["raft_", "palisade_", "process_"]
            .iter()
            .any(|it| word.starts_with(it))
    };
    words.filter(is_metric).collect()
}

#[tokio::test]
async fn prometheus_can_evaluate_every_panel_of_the_dashboard() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let targets = dashboard["panels"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|panel| panel["targets"].as_array());
    let rule = |target: &Value| {
        let expression = target["expr"].as_str().unwrap();
        json!({"record": "panel", "expr": expression.replace("$__rate_interval", "5m")})
    };
    let rules: Vec<Value> = targets.flatten().map(rule).collect();
    assert!(rules.len() > 15);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("panels.yaml");
    let groups = json!({"groups": [{"name": "panels", "rules": rules}]});
    std::fs::write(&file, groups.to_string()).unwrap();
    promtool("check rules --lint=none", &file).await;
}

#[test]
fn handbook_describes_all_alerts() {
    let page = include_str!("../../docs/reference/metrics.md");
    let rules = std::fs::read_to_string(in_repository(RULES)).unwrap();
    let lines = rules.lines().map(str::trim);
    for alert in lines.filter_map(|line| line.strip_prefix("- alert: ")) {
        assert!(page.contains(&format!("`{alert}`")), "{alert}");
    }
}
