"""Sidecars whose hooks own a resource. The resource is a file, and a test can make each hook fail or hang."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cluster import PATIENCE, Cluster, eventually, free_ports, get

FAIL = "exit 3"
HANG = "sleep 600"
# The first process of the candidate's container.
LIVING_APP = "--pid=1"
BLOCK = "until [ -e unblocked ]; do sleep 0.05; done"
# A broken promotion has already taken the resource, and a broken demotion keeps it.
ON_ELECTED = "touch resource; echo elected >>calls; . ./on-elected"
ON_LOST = "echo lost >>calls; . ./on-lost; rm -f resource"
# The shell stays, so that the watchdog survives if only the sidecar is killed.
CONTAINER = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
CONTAINER += ["sh", "-c", '"$@"; echo $? >status; sleep 600', "sh"]


def status_of(url: str, timeout: float = PATIENCE) -> int | None:
    """Returns the HTTP status, or None if the server is unreachable."""
    try:
        with urllib.request.urlopen(url, timeout=timeout) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return None


def ask(url: str, method: str = "GET", headers: dict[str, str] | None = None) -> tuple[int, Any]:
    """Returns the HTTP status and the JSON body."""
    request = urllib.request.Request(url, method=method, headers=headers or {})
    try:
        with urllib.request.urlopen(request, timeout=PATIENCE) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def first_child(pid: int) -> int:
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])


class Candidate:
    def __init__(self, name: str, directory: Path, endpoints: list[str], options: tuple[str, ...]) -> None:
        self.name, self.directory = name, directory
        self.port = free_ports(1)[0]
        self.url = f"http://127.0.0.1:{self.port}"
        self.command = ["palisade", "sidecar", "--endpoints", ",".join(endpoints), "--election", "app", "--id", name]
        self.command += ["--http", f":{self.port}", "--on-elected", ON_ELECTED, "--on-lost", ON_LOST, *options]
        self.containers: list[subprocess.Popen[bytes]] = []
        directory.mkdir()

    def set_hooks(self, on_elected: str = "", on_lost: str = "") -> None:
        for name, script in (("on-elected", on_elected), ("on-lost", on_lost)):
            (self.directory / "new").write_text(script)
            (self.directory / "new").rename(self.directory / name)

    def unblock(self) -> None:
        (self.directory / "unblocked").touch()

    def start(self) -> None:
        (self.directory / "status").unlink(missing_ok=True)
        with (self.directory / "log").open("a") as log:
            self.containers.append(subprocess.Popen(CONTAINER + self.command, cwd=self.directory, stderr=log))
        eventually(f"{self.name} serves HTTP", lambda: status_of(f"{self.url}/healthz") or self.read("status"))
        assert not self.read("status"), self.read("log")

    def pid(self) -> int:
        return first_child(first_child(self.containers[-1].pid))

    def watchdog(self) -> int:
        return first_child(self.pid())

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Signals the sidecar, and returns its exit status."""
        assert not self.read("status"), f"{self.name} has left the election"
        os.kill(self.pid(), number)
        return int(eventually(f"{self.name} exits", lambda: self.read("status")))

    def kill_container(self) -> None:
        while self.containers:
            container = self.containers.pop()
            os.kill(first_child(container.pid), signal.SIGKILL)
            container.wait(PATIENCE)

    def read(self, name: str) -> str:
        path = self.directory / name
        return path.read_text() if path.exists() else ""

    def calls(self) -> list[str]:
        return self.read("calls").split()

    def has_resource(self) -> bool:
        return (self.directory / "resource").exists()

    def is_leader(self) -> bool:
        return status_of(f"{self.url}/is-leader") == 200

    def wait_for_log(self, words: str) -> None:
        eventually(f"{self.name} logs: {words}", lambda: words in self.read("log"))

    def scrape(self) -> str:
        with urllib.request.urlopen(f"{self.url}/metrics", timeout=PATIENCE) as response:
            return str(response.read().decode())

    def metrics(self, name: str) -> dict[str, float]:
        """The series of a metric that are not 0, by the value of their last label."""
        lines = [it for it in self.scrape().splitlines() if it.startswith(f"palisade_sidecar_{name}{{")]
        assert lines, f"there is no metric {name}"
        series = {line.split('"')[-2]: float(line.split()[-1]) for line in lines}
        return {label: value for label, value in series.items() if value}

    def metric(self, name: str) -> float:
        return sum(self.metrics(name).values())


class Election:
    def __init__(self, directory: Path, node_options: Sequence[str | Path] = ()) -> None:
        self.directory = directory
        self.cluster = Cluster(1, options=node_options)
        self.candidates: list[Candidate] = []

    def add(self, *options: str, on_elected: str = "", on_lost: str = "", log: Path | None = None) -> Candidate:
        name = f"candidate{len(self.candidates)}"
        candidate = Candidate(name, self.directory / name, self.cluster.urls, options)
        self.candidates.append(candidate)
        if log:
            (candidate.directory / "log").symlink_to(log)
        candidate.set_hooks(on_elected, on_lost)
        candidate.start()
        return candidate

    def wait_for_leader(self) -> Candidate:
        """Waits until exactly one candidate has the resource, and only that one reports itself as the leader."""

        def find() -> list[Candidate]:
            leaders = [it for it in self.candidates if it.is_leader()]
            owners = [it for it in self.candidates if it.has_resource()]
            return leaders if len(leaders) == 1 and leaders == owners else []

        return eventually("exactly one candidate leads and has the resource", find)[0]

    def wait_for_standby(self) -> None:
        eventually("a standby waits", lambda: get(f"{self.cluster.urls[0]}/v1/locks?name=app")["queue"])

    def close(self) -> None:
        for candidate in self.candidates:
            candidate.kill_container()
            print(f"{candidate.name}: {candidate.calls()}\n{candidate.read('log')}")
        self.cluster.close()
