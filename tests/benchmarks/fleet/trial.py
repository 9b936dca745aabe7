"""Runs one fleet on a new cluster: first at rest, then through failures of the leader."""

from __future__ import annotations

import contextlib
import json
import math
import os
import resource
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from client_program import cpu_time_of
from cluster import PATIENCE
from cpu_limit import cpu_limit
from measured_cluster import MeasuredCluster, System

FAULTS = {"restart": signal.SIGTERM, "kill": signal.SIGKILL, "freeze": signal.SIGSTOP}
# One renewal period.
WINDOW_SECONDS = 5
# Longer than the TTL, and than the three renewals after which a client moves to the leader.
SETTLE_WINDOWS = 5
# During a failover, a client can have connections to several nodes.
DESCRIPTORS_PER_CLIENT = 5


class Fleet(NamedTuple):
    holders: int
    standbys: int


class Limits(NamedTuple):
    cores_per_node: float
    starts_per_second: int


class Load(NamedTuple):
    """CPU use is in percent of one core."""

    nodes: dict[str, float]
    generator: float
    new_connections: int
    open_connections: int


def tcp_counter(name: str) -> int:
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line[:4] == "Tcp:")
    return int(values[names.index(name)])


class Trial:
    """`stack` stops the cluster and the clients."""

    def __init__(self, stack: contextlib.ExitStack, system: System, fleet: Fleet, parent: Path, limits: Limits) -> None:
        self.fleet, self.cluster = fleet, stack.enter_context(MeasuredCluster(parent))
        self.cluster.begin(system, limits.cores_per_node)
        endpoints = self.cluster.environment["PALISADE_ENDPOINTS"]
        parts = math.ceil(DESCRIPTORS_PER_CLIENT * sum(fleet) / resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        command = [*stack.enter_context(cpu_limit(os.cpu_count() or 1)), str(system.generator)]
        command += [f"-endpoints={endpoints}", f"-holders={fleet.holders}", f"-standbys={fleet.standbys}"]
        command += [f"-ca={self.cluster.ca}", f"-token-file={self.cluster.token_file}"]
        command += [f"-rate={limits.starts_per_second}", f"-parts={parts}"]
        # A garbage collection stalls all clients together, which separate processes would not do.
        environment = {"PATH": os.environ["PATH"], "GOGC": "300"}
        environment["GOMAXPROCS"] = str(math.ceil((os.cpu_count() or 1) / parts))
        log, pipe = stack.enter_context((parent / "generator.log").open("a")), subprocess.PIPE
        self._generators: list[subprocess.Popen[str]] = []
        for part in range(parts):
            own = [*command, f"-part={part}"]
            process = subprocess.Popen(own, stdin=pipe, stdout=pipe, stderr=log, text=True, env=environment)
            self._generators.append(stack.enter_context(process))
            stack.callback(process.kill)
        # A generator responds when it has started all its clients.
        self.counts()
        time.sleep(SETTLE_WINDOWS * WINDOW_SECONDS)

    def counts(self) -> Counter[str]:
        counts: Counter[str] = Counter()
        for process in self._generators:
            assert process.stdout
            print(file=process.stdin, flush=True)
            counts.update(json.loads(process.stdout.readline()))
        return counts

    def held_locks(self) -> int:
        counts = self.counts()
        return counts["held"] + counts["taken_over"] + counts["regained"] - counts["lost"]

    def lost_locks(self) -> int:
        """Includes the locks that their holders never got."""
        counts = self.counts()
        return max(counts["lost"], counts["taken_over"], self.fleet.holders - counts["held"])

    def measure(self, windows: int = 1) -> Load:
        nodes = self.cluster.nodes
        pids = [it.process.pid for it in nodes.values()] + [it.pid for it in self._generators]
        before, accepted = [cpu_time_of(it) for it in pids], tcp_counter("PassiveOpens")
        seconds = windows * WINDOW_SECONDS
        time.sleep(seconds)
        cpu = [(cpu_time_of(it) - used) * 100 / seconds for it, used in zip(pids, before, strict=True)]
        # Both ends of each connection are on this machine.
        connections = tcp_counter("PassiveOpens") - accepted, tcp_counter("CurrEstab") // 2
        return Load(dict(zip(nodes, cpu, strict=False)), sum(cpu[len(nodes) :]), *connections)

    def fail_leader(self, fault: str) -> list[Load]:
        """Returns the load in each window after the fault. A killed or frozen node stays down for all of them."""
        leader = self.cluster.leader()
        process = leader.process
        process.send_signal(FAULTS[fault])
        if fault == "restart":
            process.wait(PATIENCE)
            leader.start()
        loads = [self.measure() for _ in range(SETTLE_WINDOWS + 1)]
        if fault == "kill":
            leader.start()
        elif fault == "freeze":
            process.send_signal(signal.SIGCONT)
        return [*loads, self.measure(), self.measure()]
