"""A cluster from `palisaded setup`, and the scrapes that Prometheus would make of it.

libfaketime freezes the wall clock of all processes at the time that the test sets. So due dates, certificates and
backups have real timestamps, which do not depend on the machine's speed. Leases and elections use the real clock.
"""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

from lab.node import Node
from lab.secured_cluster import SecuredCluster
from lab.shell import retry
from promtool import Samples, series
from scrapes import JOBS, STARTED, UPTIME, scrape

START = datetime(2027, 3, 15, tzinfo=UTC)
# The test has its own network namespace, so the default ports are free.
HOSTS = {name: f"127.0.0.{number}" for number, name in enumerate("abcde", 1)}
DUE = "palisade_job_due_timestamp_seconds"


class Deployment(SecuredCluster):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.environment |= self.fake_clock(f"{START:%F %T}") | {"TZ": "UTC"}
        self.environment["PATH"] = f"{directory}:{os.environ['PATH']}"
        self.binary = Path(os.environ.get("PALISADE_OLD_BIN_DIR", ""), "palisaded")
        self.members, self.targets = set("abc"), set("abc")
        # All times are in seconds since START.
        self.now = 0
        # When each running node has started.
        self.started: dict[str, int] = {}
        self.recording: dict[int, Samples] = {}

    def install(self) -> None:
        self.set_up(default_ports=True)
        self.nodes |= {it: Node(self, it, HOSTS[it], self.files / it) for it in "de"}
        self.environment["PALISADE_ENDPOINTS"] = ",".join(node.url for node in self.nodes.values())
        for name in "abc":
            self.boot(name)
        self.retry("palisade token list")
        self.add_token("prometheus", "--role read")

    def advance(self, seconds: int) -> None:
        assert seconds >= 0
        self.now += seconds
        self.write("clock", f"{START + timedelta(seconds=self.now):%F %T}")

    def boot(self, name: str) -> None:
        node = self.nodes[name]
        node.configure(listen_redis=f"{node.host}:7301", election_timeout_ms=2000)
        node.command = f"'{self.binary}' serve --config palisaded.toml"
        node.start()
        self.started[name] = self.now

    def stop(self, name: str) -> None:
        assert self.nodes[name].stop() == 0
        del self.started[name]

    def scrape(self) -> Samples:
        samples = scrape([self.nodes[it] for it in self.targets], self.read_token("prometheus"))
        for node in self.targets & self.started.keys():
            samples[series(UPTIME, node)] = self.now - self.started[node]
            if series(STARTED, node) in samples:
                samples[series(STARTED, node)] = START.timestamp() + self.started[node]
        return samples

    def record(self) -> None:
        """Records a scrape once the nodes have caught up with the last step, because it will stand for up to a day."""
        states = {it: "working" if it in self.started else "unreachable" for it in self.members}
        expected = [f'palisade_verdict_member{{peer="{peer}",state="{state}"}}' for peer, state in states.items()]
        values = dict.fromkeys([*expected, "palisade_verdict_from_leader", "raft_has_quorum"], 1)
        values["raft_voters"] = len(self.members)
        values["palisade_verdict_may_fail"] = len(self.started) - len(self.members) // 2 - 1
        # A busy machine, a step of the clock or a restart causes these findings for a moment.
        values |= {f'palisade_verdict_findings{{topic="{it}"}}': 0 for it in ("slow", "timing", "clock", "network")}
        scraped = self.targets & self.started.keys()
        wanted = {series(metric, node): value for metric, value in values.items() for node in scraped}
        wanted |= {series("up", node, job): 1 for job in JOBS for node in scraped}

        def check() -> None:
            samples = self.recording[self.now] = self.scrape()
            differences = [name for name, value in wanted.items() if samples.get(name, 0) != value]
            # A follower may not have applied a job's last result yet.
            due = [(name.partition("lock=")[2], value) for name, value in samples.items() if name.startswith(DUE)]
            differences += [f"{DUE} {it}" for it in due if due.count(it) != len(scraped)]
            assert not differences, f"unexpected values of {differences}"

        retry(check)

    def stay(self, seconds: int) -> None:
        """Lets the current state last for so long."""
        self.record()
        self.advance(seconds)
