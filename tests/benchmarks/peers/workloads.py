"""Measures each workload through each interface, beside a peer. Returns figures for passages.md."""

from __future__ import annotations

import contextlib
import math
import statistics
import time
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple

from client_program import Program, cpu_time_of
from counters import cpu_time_with_children, read_counters
from figures import alternate, median, number, ratio, row
from libraries import LIBRARIES
from systems import Systems, expect_ok

# Each of Palisade's interfaces, and its peer.
PEERS = {
    "python": "psycopg",
    "asyncio": "psycopg-asyncio",
    "typescript": "pg",
    "go": "etcd",
    "java": "curator",
    "rust": "etcd",
    "cli": "etcdctl",
    "redis": "psycopg",
}
COLUMNS = (
    *("interface", "peer", "workload", "cycles a second", "ratio"),
    *("requests", "log entries", "client's CPU, µs", "nodes' CPU, µs"),
)
# Before a contended lock is measured, its holds add up to this time, so that too many holders would overlap.
CHECK_MS = 1_000
# A JVM compiles its code in the first rounds.
JVM_WARM_UP_ROUNDS = 6


class Workload(NamedTuple):
    kind: str
    # The lock of each thread or task.
    names: list[str]
    # The permits of a semaphore, or how many locks or holders a read finds.
    limit: int = 1
    # How many locks are held before the measurement.
    held: int = 0


def own(workers: int, prefix: str = "") -> list[str]:
    return [f"{prefix}{worker}" for worker in range(workers)]


WORKLOADS = {
    "free": Workload("lock", own(1)),
    "own-16": Workload("lock", own(16)),
    "own-64": Workload("lock", own(64)),
    "hot-8": Workload("lock", ["0"] * 8),
    "hot-64": Workload("lock", ["0"] * 64),
    "semaphore": Workload("semaphore", ["semaphore"] * 16, limit=4),
    "once": Workload("once", own(16, "job/")),
    "read-100": Workload("read", own(16, "held/100/"), held=100),
    "list-100": Workload("list", ["held/100/"], limit=100, held=100),
    "read-100000": Workload("read", own(16, "held/100000/"), held=100_000),
    "list-100000": Workload("list", ["held/100000/"], limit=100_000, held=100_000),
}
ROWS = [f"{interface}/{workload}" for interface in PEERS for workload in WORKLOADS]


class Sample(NamedTuple):
    per_second: float
    # The rest is for one cycle.
    requests: float
    entries: float
    client_us: float
    nodes_us: float


def select_rows(patterns: Sequence[str]) -> list[str]:
    return [name for name in ROWS if any(fnmatchcase(name, pattern) for pattern in patterns)]


def measure_workloads(systems: Systems, rows: Sequence[str]) -> dict[str, str]:
    row(*COLUMNS)
    lines = {}
    # Locks that stay held can slow a system down. So all rows with fewer of them come first.
    for held in sorted({it.held for it in WORKLOADS.values()}):
        for interface, peer in PEERS.items():
            names = [name for name, it in WORKLOADS.items() if it.held == held and f"{interface}/{name}" in rows]
            with contextlib.ExitStack() as stack:
                programs = {it: stack.enter_context(systems.open(it)) for it in (interface, peer) if names}
                for name in names:
                    cells = compare(systems, programs, WORKLOADS[name], is_first=name == names[0])
                    lines[f"{interface}/{name}"] = row(LIBRARIES[interface].title, LIBRARIES[peer].title, name, *cells)
    return {"workload_rows": "\n".join(lines[name] for name in rows)}


def compare(systems: Systems, programs: dict[str, Program], workload: Workload, is_first: bool) -> list[str]:
    """Returns the cells from the rates on. Each has Palisade's figure, and then the peer's."""
    loads: dict[str, Callable[[], Sample]] = {}
    for library, program in programs.items():
        if workload.kind in LIBRARIES[library].kinds:
            systems.fill(LIBRARIES[library].system, workload.held)
            for _ in range(JVM_WARM_UP_ROUNDS if is_first and "java" in programs else 1):
                run_cycles(program, workload, round(systems.seconds * 1000))
            if len(set(workload.names)) < len(workload.names):
                run_cycles(program, workload, 0, hold_ms=CHECK_MS * workload.limit // len(workload.names))
            loads[library] = partial(take_sample, systems, library, program, workload)
    samples = alternate(systems.rounds, loads)
    rates = {library: [it.per_second for it in its] for library, its in samples.items()}
    cells = [" / ".join(median(rates[it], 3) if it in rates else "no equivalent" for it in programs)]
    cells.append(ratio(*rates.values()) if len(rates) == len(programs) else "–")
    for field in Sample._fields[1:]:
        costs = [
            statistics.median([getattr(it, field) for it in samples.get(name, [])] or [math.nan]) for name in programs
        ]
        cells.append(" / ".join(map(format_cost, costs)))
    return cells


def format_cost(cost: float) -> str:
    return "–" if math.isnan(cost) else f"{cost:.2f}" if cost < 10 else number(cost, 3)


def run_cycles(program: Program, workload: Workload, ms: int, hold_ms: int = 0) -> int:
    """Returns the number of cycles. Fails if a lock has had too many holders."""
    request = {"kind": workload.kind, "names": workload.names, "count": workload.limit, "ms": ms, "hold_ms": hold_ms}
    result = expect_ok(program.ask("cycles", **request))
    allowed = workload.limit * len(set(workload.names))
    assert result["most_holders"] <= allowed, (
        f"{program.command}: {result['most_holders']} holders, of at most {allowed}"
    )
    return int(result["cycles"])


def take_sample(systems: Systems, library: str, program: Program, workload: Workload) -> Sample:
    def client_seconds() -> float:
        pid = program.process.pid
        # The Python program that starts the commands is no part of them.
        return cpu_time_with_children([pid]) - (cpu_time_of(pid) if library in ("cli", "etcdctl") else 0)

    system = systems.servers_of(library)
    before, client_before, began = read_counters(system), client_seconds(), time.monotonic()
    cycles = run_cycles(program, workload, round(systems.seconds * 1000))
    seconds, client = time.monotonic() - began, client_seconds() - client_before
    requests, entries, nodes = (new - old for new, old in zip(read_counters(system), before, strict=True))
    return Sample(cycles / seconds, *(total / cycles for total in (requests, entries, client * 1e6, nodes * 1e6)))
