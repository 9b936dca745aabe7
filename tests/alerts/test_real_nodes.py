"""The rules and the dashboard fit the metrics that real nodes export, also during outages."""

import json
import re
import subprocess
from collections.abc import Iterator
from math import isnan
from pathlib import Path

import pytest
from cluster import eventually, free_ports
from lab.secured_cluster import SecuredCluster
from lab.shell import ROOT, retry
from promtool import DAY, RULES, metric_of, series
from scrapes import Monitor, lasting_alerts, scrape

DASHBOARD = (ROOT / "lock-service/deploy/grafana/palisade.json").read_text()
# A healthy cluster has no findings, and tests/black_box/clones.rs tests the metric of clones.
ONLY_DURING_FAULTS = {"palisade_verdict_findings", "palisade_rejected_clone"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SecuredCluster]:
    with SecuredCluster(tmp_path) as cluster:
        cluster.set_up()
        yield cluster
        cluster.print_logs()


def watch(cluster: SecuredCluster) -> Monitor:
    cluster.start()
    cluster.run("palisade acquire job --ttl 1h")
    monitor = Monitor(cluster)
    wait_for_exactly(monitor)
    return monitor


def wait_for_exactly(monitor: Monitor, *alerts: str) -> None:
    def check() -> None:
        assert monitor.alerts() == set(alerts)

    retry(check)


def test_nodes_export_all_metrics_of_the_rules_and_the_dashboard(cluster: SecuredCluster) -> None:
    [port] = free_ports(1)
    cluster.nodes["a"].configure(listen_redis=f"127.0.0.1:{port}")
    monitor = watch(cluster)
    cluster.run(f"redis-cli --tls --insecure -p {port} -a $(cat $PALISADE_TOKEN_FILE) ping")
    cluster.run("palisade lock report --schedule @daily --time-zone UTC -- true")
    used = set(re.findall(r"\b(?:raft|palisade|process)_\w*", RULES.read_text() + DASHBOARD))
    exported = {metric_of(name) for name, value in monitor.scrape().items() if not isnan(value)}
    assert used - exported == ONLY_DURING_FAULTS


def test_thresholds_fit_the_units_labels_and_defaults_of_real_nodes(cluster: SecuredCluster) -> None:
    monitor = watch(cluster)
    healthy = eventually("a scrape has no finding", lambda: {} if lasting_alerts(it := monitor.scrape(), it) else it)
    expiry = "raft_certificate_expiry_timestamp_seconds"
    for metric, value, alerts in [
        (expiry, healthy[series(expiry, "a")] - 340 * DAY, set()),
        (expiry, healthy[series(expiry, "a")] - 355 * DAY, {"PeerCertificateExpires"}),
        ("raft_free_space_bytes", 400e6, {"DiskNearlyFull"}),
        ("palisade_quota_used_ratio", 1, {"MemoryFull"}),
    ]:
        changed = healthy | {name: value for name in healthy if metric_of(name) == metric}
        assert lasting_alerts(changed, changed) == alerts


def test_alerts_follow_the_loss_of_one_node_after_another(cluster: SecuredCluster) -> None:
    monitor = watch(cluster)
    lost = cluster.leader()
    lost.kill()
    wait_for_exactly(monitor, f"NodeLost {lost.name}", "TargetDown")
    leader = cluster.leader()
    next(node for node in cluster.running() if node != leader).kill()
    wait_for_exactly(monitor, "NoQuorum", "TargetDown")
    leader.kill()
    wait_for_exactly(monitor, "Down", "TargetDown")


def test_last_follower_reports_the_loss_of_quorum(cluster: SecuredCluster) -> None:
    monitor = watch(cluster)
    cluster.make_leader(cluster.nodes["a"])
    for name in "ab":
        cluster.nodes[name].kill()
    wait_for_exactly(monitor, "NoQuorum", "TargetDown")


def test_new_node_that_waits_for_its_peers_reports_no_quorum(cluster: SecuredCluster) -> None:
    node = cluster.nodes["a"]
    # The cluster cannot store an access token yet.
    token = cluster.run(f"palisaded token --name prometheus --role read 2>&1 >>{node.directory}/tokens.toml").strip()
    node.start()
    retry(lambda: node.get("/healthz"))
    waiting = scrape(cluster.nodes.values(), token)
    assert lasting_alerts(waiting, waiting) == {"NoQuorum", "TargetDown", "JobsNotWatched"}


def test_prometheus_can_evaluate_every_panel_of_the_dashboard(tmp_path: Path) -> None:
    targets = [target for panel in json.loads(DASHBOARD)["panels"] for target in panel.get("targets", [])]
    rules = [{"record": "panel", "expr": it["expr"].replace("$__rate_interval", "5m")} for it in targets]
    assert len(rules) > 15
    (tmp_path / "panels.yaml").write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", "--lint=none", tmp_path / "panels.yaml"], check=True)
