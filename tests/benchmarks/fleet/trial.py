"""Runs one fleet on a new cluster: first at rest, then through failures of the leader."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from client_program import cpu_time_of
from cluster import PATIENCE
from cpu_limit import cpu_limit
from secured_cluster import URLS, SecuredCluster, System

FAULTS = {"restart": signal.SIGTERM, "kill": signal.SIGKILL, "freeze": signal.SIGSTOP}
# One renewal period.
WINDOW_SECONDS = 5
# Longer than the TTL, and than the three renewals after which a client moves to the leader.
SETTLE_WINDOWS = 5


class Fleet(NamedTuple):
    holders: int
    standbys: int


class Load(NamedTuple):
    """CPU use is in percent of one core."""

    nodes: dict[str, float]
    generator: float
    new_connections: int


def accepted_connections() -> int:
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line[:4] == "Tcp:")
    return int(values[names.index("PassiveOpens")])


class Trial:
    """`stack` stops the cluster and the clients."""

    def __init__(self, stack: contextlib.ExitStack, system: System, fleet: Fleet, parent: Path, cores: float) -> None:
        self.fleet, self.cluster = fleet, SecuredCluster(stack, system, parent / "cluster", cores)
        command = [*stack.enter_context(cpu_limit(os.cpu_count() or 1)), str(system.generator)]
        command += [f"-endpoints={','.join(URLS.values())}", f"-holders={fleet.holders}", f"-standbys={fleet.standbys}"]
        command += [f"-ca={self.cluster.ca}", f"-token-file={self.cluster.token_file}"]
        # A garbage collection stalls all clients together, which separate processes would not do.
        environment = {"PATH": os.environ["PATH"], "GOGC": "800"}
        with (parent / "generator.log").open("w") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, env=environment
            )
        self._generator = stack.enter_context(process)
        stack.callback(process.kill)
        # The generator responds when it has started all clients.
        self.counts()
        time.sleep(SETTLE_WINDOWS * WINDOW_SECONDS)

    def counts(self) -> Counter[str]:
        assert self._generator.stdout
        print(file=self._generator.stdin, flush=True)
        return Counter(json.loads(self._generator.stdout.readline()))

    def lost_locks(self) -> int:
        """Includes the locks that their holders never got."""
        counts = self.counts()
        return max(counts["lost"], counts["taken_over"], self.fleet.holders - counts["held"])

    def measure(self, windows: int = 1) -> Load:
        pids = [it.pid for it in self.cluster.processes.values()] + [self._generator.pid]
        before, connections = [cpu_time_of(it) for it in pids], accepted_connections()
        seconds = windows * WINDOW_SECONDS
        time.sleep(seconds)
        *nodes, generator = ((cpu_time_of(it) - used) * 100 / seconds for it, used in zip(pids, before))
        return Load(dict(zip(self.cluster.processes, nodes)), generator, accepted_connections() - connections)

    def fail_leader(self, fault: str) -> list[Load]:
        """Returns the load in each window after the fault. A killed or frozen node stays down for all of them."""
        leader = self.cluster.leader()
        process = self.cluster.processes[leader]
        process.send_signal(FAULTS[fault])
        if fault == "restart":
            process.wait(PATIENCE)
            self.cluster.start(leader)
        loads = [self.measure() for _ in range(SETTLE_WINDOWS + 1)]
        if fault == "kill":
            self.cluster.start(leader)
        elif fault == "freeze":
            process.send_signal(signal.SIGCONT)
        return [*loads, self.measure(), self.measure()]
