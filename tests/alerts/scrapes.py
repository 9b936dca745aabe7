"""Scrapes real nodes as prometheus.yml does, and tells which alerts would fire if their state lasted."""

import time
from collections.abc import Iterable, Sequence
from contextlib import suppress

from lab.node import Node, Rejected
from lab.secured_cluster import SecuredCluster
from lab.shell import retry
from promtool import MINUTE, Samples, firing, metric_of, series

JOBS = {"palisade": "/metrics", "palisade-schedules": "/metrics/jobs?scheduled=true"}
UPTIME, STARTED = "palisade_uptime_seconds", "process_start_time_seconds"


def scrape(nodes: Iterable[Node], token: str) -> Samples:
    samples: Samples = {}
    for node in nodes:
        for job, path in JOBS.items():
            samples[series("up", node.name, job)] = 0
            with suppress(OSError, Rejected):
                lines = [it.rsplit(" ", 1) for it in node.get(path, token).splitlines() if it[:1].isalpha()]
                samples |= {series(metric, node.name, job): float(value) for metric, value in [*lines, ("up", "1")]}
    return samples


def since(origin: float, samples: Samples) -> Samples:
    """Makes the timestamps relative to `origin`, because promtool's time starts at 0."""
    times = ("_timestamp_seconds", STARTED)
    return {name: it - origin if metric_of(name).endswith(times) else it for name, it in samples.items()}


def lasting_alerts(before: Samples, after: Samples, labels: Sequence[str] = ()) -> set[str]:
    """Returns the alerts that fire if the state `after` follows `before`, and lasts for half an hour."""
    interval, now = 5 * MINUTE, time.time()
    scrapes = [since(now, it) for it in [before, *[after] * 7]]
    for number, samples in enumerate(scrapes):
        samples |= {name: number * interval for name in samples if metric_of(name) == UPTIME}
    return firing(scrapes, interval, [range(1, len(scrapes))], labels=labels)[0]


class Monitor:
    """Watches a running cluster. Alerts have the node, state or topic that they are about: `NodeSick c data_lost`."""

    def __init__(self, cluster: SecuredCluster) -> None:
        self.cluster = cluster
        self._token = cluster.add_token("prometheus", "--role read")
        # Some rules need to see a counter increase.
        self._first = self.scrape()

    def scrape(self) -> Samples:
        return scrape(self.cluster.nodes.values(), self._token)

    def alerts(self) -> set[str]:
        return lasting_alerts(self._first, self.scrape(), ["peer", "state", "topic"])

    def wait_for(self, start: str, fires: bool = True) -> None:
        """Waits until an alert that starts with these words fires, or until none does."""

        def check() -> None:
            alerts = self.alerts()
            assert any(it.startswith(start) for it in alerts) == fires, f"{start}: the alerts are {alerts}"

        retry(check)
