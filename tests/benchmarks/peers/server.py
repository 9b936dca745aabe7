"""Measures the servers alone, with load generators that need little CPU time. Returns figures for passages.md."""

from __future__ import annotations

import json
import math
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from client_program import cpu_time_of
from cluster import Cluster
from counters import read_counters
from figures import alternate, median, number, ratio, row
from postgres import Servers
from systems import Systems

FEW, MANY = 1, 64
PLACES = ("the leader", "a follower")
WARM_UP_SECONDS = 0.4
# The share of the leader's CPU time that cannot run in parallel: writing the log, consensus and applying. The figure
# comes from a profile of a leader with 64 clients.
SEQUENTIAL = 0.28
# `\gset` ends `pgbench` with an error unless the statement has changed a row.
CYCLE = r"""
UPDATE locks SET token = token + 1, expires = now() + interval '15 s'
    WHERE name = :client_id AND expires < now() RETURNING token \gset
UPDATE locks SET expires = '-infinity' WHERE name = :client_id AND token = :token RETURNING name \gset
"""


class Sample(NamedTuple):
    per_second: float
    p50_ms: float
    p99_ms: float
    # The CPU time for one cycle: of all nodes, and for Palisade of single ones.
    nodes_us: float
    leader_us: float = math.nan
    follower_us: float = math.nan


def measure_server(systems: Systems, beside: Path | None) -> dict[str, str]:
    builds = {"": systems.palisade}
    if beside:
        builds["beside "] = systems.start_palisade(beside)
    rows, at_leader = [], {}
    for clients in (FEW, MANY):
        loads: dict[str, Callable[[], Sample]] = {
            build + place: partial(run_bench, systems.programs, cluster, place, clients, systems.seconds)
            for place in PLACES
            for build, cluster in builds.items()
        }
        loads["postgres"] = partial(run_pgbench, systems.postgres, clients, systems.seconds)
        samples = alternate(systems.rounds, loads)
        at_leader[clients] = samples[PLACES[0]]
        rows += [row(clients, place, *compare(samples[place], samples["postgres"])) for place in PLACES]
        ours, theirs = (median((it.nodes_us for it in samples[name]), 3) for name in (PLACES[0], "postgres"))
        print(f"All nodes' CPU time for a cycle, with {clients} at the leader: {ours} µs, PostgreSQL's {theirs} µs")
        if beside:
            for place in PLACES:
                row(clients, f"{place}, beside {beside}", *compare(samples[place], samples[f"beside {place}"]))
    leader_us = statistics.median(it.leader_us for it in at_leader[MANY])
    follower_us = median(it.follower_us for it in at_leader[MANY])
    print(f"CPU time of a cycle with {MANY} clients: leader {number(leader_us)} µs, each follower {follower_us} µs")
    return {
        "server_rows": "\n".join(rows),
        "server_rate": median(it.per_second for it in at_leader[MANY]),
        # A cycle makes two changes.
        "change_ms": median(it.p50_ms / 2 for it in at_leader[FEW]),
        "leader_us": number(leader_us),
        "follower_us": follower_us,
        "two_core_rate": number(2e6 / leader_us),
        "highest_rate": number(1e6 / SEQUENTIAL / leader_us),
    }


def compare(ours: list[Sample], theirs: list[Sample]) -> list[str]:
    rates = [[it.per_second for it in samples] for samples in (ours, theirs)]
    p99s = [f"{median(it.p99_ms for it in samples)} ms" for samples in (ours, theirs)]
    return [*(f"{median(it, 3)}/s" for it in rates), " and ".join(p99s), ratio(*rates)]


def run_bench(programs: Path, cluster: Cluster, place: str, clients: int, seconds: float) -> Sample:
    """`palisade bench` uses only the endpoints that it is given, and does not look for the leader."""
    leader = cluster.leader()
    endpoint = cluster.urls[(leader + PLACES.index(place)) % len(cluster.urls)]
    command = [str(programs / "palisade"), "bench", "uncontended", "--keep-lease", "--json", f"--clients={clients}"]
    command += [f"--warm-up={WARM_UP_SECONDS * 1000:.0f}ms", f"--duration={seconds * 1000:.0f}ms"]
    before = [cpu_time_of(node.pid) for node in cluster.processes]
    (run,) = json.loads(subprocess.check_output([*command, "--endpoints", endpoint]))["runs"]
    used = [cpu_time_of(node.pid) - earlier for node, earlier in zip(cluster.processes, before, strict=True)]
    assert run["errors"] == 0, f"requests have failed: {run}"
    assert cluster.leader() == leader, "the leader has changed, so repeat the measurement"
    cycle = run["operations"][-1]
    used_us = [time * 1e6 / (cycle["per_second"] * (WARM_UP_SECONDS + seconds)) for time in used]
    leader_us = used_us.pop(leader)
    cpu_us = (leader_us + sum(used_us), leader_us, statistics.mean(used_us))
    return Sample(cycle["per_second"], cycle["p50_ms"], cycle["p99_ms"], *cpu_us)


def run_pgbench(servers: Servers, clients: int, seconds: float) -> Sample:
    command = ["pgbench", "--no-vacuum", "--protocol=prepared", "--file=-", "--log", f"--client={clients}"]
    command += [f"--time={math.ceil(WARM_UP_SECONDS + seconds)}", servers.url]
    with tempfile.TemporaryDirectory() as folder:
        before = read_counters(servers).cpu_seconds
        subprocess.run(command, input=CYCLE, text=True, cwd=folder, stdout=subprocess.DEVNULL, check=True)
        used = read_counters(servers).cpu_seconds - before
        (log,) = Path(folder).iterdir()
        # Each line has the client, the cycle's number, its µs, the script, and its end in seconds and µs.
        lines = [[int(field) for field in line.split()] for line in log.read_text().splitlines()]
    cycles = [(second + micros / 1e6, took / 1000) for _, _, took, _, second, micros in lines]
    # Connecting counts as a part of `--time`, so the cycles run for less than that.
    begin, last = min(cycles)[0] + WARM_UP_SECONDS, max(cycles)[0]
    assert begin < last, "pgbench has used its time to connect, so raise --seconds"
    times_ms = [took for end, took in cycles if end >= begin]
    percentiles = statistics.quantiles(times_ms, n=100, method="inclusive")
    return Sample(len(times_ms) / (last - begin), percentiles[49], percentiles[98], used * 1e6 / len(cycles))
