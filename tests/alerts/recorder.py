"""A cluster from `palisaded setup`, and the scrapes that Prometheus would make of it.

libfaketime freezes the wall clock of all processes at the time that the test sets. So due dates, certificates and
backups have real timestamps, which do not depend on the machine's speed. Leases and elections use the real clock.
"""

import os
import signal
import subprocess
import urllib.request
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from pathlib import Path

from cluster import ANY_CERTIFICATE, PALISADED, PATIENCE, eventually
from promtool import Samples, series

START = datetime(2027, 3, 15, tzinfo=timezone.utc)
# The test has its own network namespace, so the default ports are free.
HOSTS = {name: f"127.0.0.{number}" for number, name in enumerate("abcde", 1)}
DUE = "palisade_job_due_timestamp_seconds"
SCRAPE_JOBS = {"palisade": "/metrics", "palisade-schedules": "/metrics/jobs?scheduled=true"}


class Deployment:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.files = directory / "palisade-cluster"
        self.environment = {
            "PATH": f"{directory}:{os.environ['PATH']}",
            "HOME": str(directory),
            "TZ": "UTC",
            "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
            "FAKETIME_TIMESTAMP_FILE": str(directory / "clock"),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            "PALISADE_ENDPOINTS": ",".join(f"https://{host}:7101" for host in HOSTS.values()),
            "PALISADE_CA": str(self.files / "operator/http-ca.crt"),
            "PALISADE_TOKEN_FILE": str(self.files / "operator/admin.token"),
        }
        self.binary = Path(os.environ.get("PALISADE_OLD_BIN_DIR", Path(PALISADED).parent), "palisaded")
        self.processes: list[subprocess.Popen[bytes]] = []
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.members, self.targets = set("abc"), set("abc")
        # All times are in seconds since START.
        self.now = 0
        self.started: dict[str, int] = {}
        self.recording: dict[int, Samples] = {}
        self.advance(0)

    def advance(self, seconds: int) -> None:
        assert seconds >= 0
        self.now += seconds
        (self.directory / "new").write_text(f"{START + timedelta(seconds=self.now):%F %T}")
        (self.directory / "new").rename(self.directory / "clock")

    def spawn(self, script: str) -> subprocess.Popen[bytes]:
        print(f"{timedelta(seconds=self.now)} $ {script}", flush=True)
        command = ["bash", "-c", script]
        process = subprocess.Popen(command, cwd=self.directory, env=self.environment, start_new_session=True)
        self.processes.append(process)
        return process

    def run(self, script: str) -> None:
        assert self.spawn(script).wait(3 * PATIENCE) == 0, script

    def start(self, name: str) -> None:
        options = f"--config palisaded.toml --listen-redis {HOSTS[name]}:7301 --election-timeout-ms 2000"
        self.nodes[name] = self.spawn(f"cd palisade-cluster/{name}; exec '{self.binary}' serve {options} 2>>log")
        self.started[name] = self.now

    def stop(self, name: str) -> None:
        self.nodes[name].terminate()
        assert self.nodes.pop(name).wait(PATIENCE) == 0

    def scrape(self) -> Samples:
        headers = {"authorization": f"Bearer {(self.directory / 'prometheus.token').read_text().strip()}"}
        samples: Samples = {series("up", it, job): it in self.nodes for it in self.targets for job in SCRAPE_JOBS}
        for name in self.targets & self.nodes.keys():
            for job, path in SCRAPE_JOBS.items():
                request = urllib.request.Request(f"https://{HOSTS[name]}:7101{path}", headers=headers)
                with urllib.request.urlopen(request, timeout=PATIENCE, context=ANY_CERTIFICATE) as response:
                    lines = [it.rsplit(" ", 1) for it in response.read().decode().splitlines() if it[:1].isalpha()]
                samples |= {series(metric, name, job): float(value) for metric, value in lines}
            samples[series("palisade_uptime_seconds", name)] = self.now - self.started[name]
        return samples

    def record(self) -> None:
        """Records a scrape once the nodes have caught up with the last step, because it will stand for up to a day."""
        states = {it: "working" if it in self.nodes else "unreachable" for it in self.members}
        expected = [f'palisade_verdict_member{{peer="{peer}",state="{state}"}}' for peer, state in states.items()]
        values = dict.fromkeys([*expected, "palisade_verdict_from_leader", "raft_has_quorum"], 1)
        values["raft_voters"] = len(self.members)
        values["palisade_verdict_may_fail"] = len(self.nodes) - len(self.members) // 2 - 1
        # A busy machine, a step of the clock or a restart causes these findings for a moment.
        values |= {f'palisade_verdict_findings{{topic="{it}"}}': 0 for it in ("slow", "timing", "clock", "network")}
        scraped = self.targets & self.nodes.keys()
        wanted = {series(metric, node): value for metric, value in values.items() for node in scraped}
        differences: list[str] = []

        def is_settled() -> bool:
            samples = self.recording[self.now] = self.scrape()
            differences[:] = [name for name, value in wanted.items() if samples.get(name, 0) != value]
            # A follower may not have applied a job's last result yet.
            due = [(name.partition("lock=")[2], value) for name, value in samples.items() if name.startswith(DUE)]
            differences.extend(f"{DUE} {it}" for it in due if due.count(it) != len(scraped))
            return not differences

        try:
            eventually("the cluster settles", is_settled)
        except AssertionError as error:
            raise AssertionError(f"unexpected values of {differences}") from error

    def stay(self, seconds: int) -> None:
        """Lets the current state last for so long."""
        self.record()
        self.advance(seconds)

    def close(self) -> None:
        for process in self.processes:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait(PATIENCE)
