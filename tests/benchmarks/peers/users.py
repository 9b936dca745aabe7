"""Measures what programs get from real clients: cycles, hand-offs and failovers. Returns figures for passages.md."""

from __future__ import annotations

import os
import random
import signal
import statistics
import subprocess
import time
from collections.abc import Callable
from functools import partial

from client_program import Program
from cluster import Cluster
from etcd_cluster import EtcdCluster
from figures import alternate, median, number, ratio, row
from systems import Systems, expect_ok

# Our client, the other library, their names on the page, and the numbers of workers.
PAIRS = [
    ("python-sync", "psycopg", "Python, threads", "psycopg and a table", (1, 16)),
    ("typescript", "pg", "TypeScript", "`pg` and a table", (1, 16)),
    ("go", "etcd", "Go", "etcd's `concurrency.Mutex`", (1, 64)),
]
TTL_MS = 15_000
POLL_MS = 100
# The holds of a round are spread evenly over POLL_MS, from these lengths on. etcd is slower after the short ones.
SHORTEST_HOLDS_MS, HOLDS = (20, 200), 7
ETCD_ATTEMPT_MS = 500


def measure_cycles(systems: Systems) -> dict[str, str]:
    def compare(ours: Callable[[], float], theirs: Callable[[], float]) -> tuple[str, str, str]:
        for warm_up in (ours, theirs):
            warm_up()
        rates = alternate(systems.rounds, {"ours": ours, "theirs": theirs})
        return f"{median(rates['ours'], 3)}/s", f"{median(rates['theirs'], 3)}/s", ratio(*rates.values())

    rows = []
    for client, library, our_name, their_name, worker_counts in PAIRS:
        with systems.open(client) as ours, systems.open(library) as theirs:
            for workers in worker_counts:
                cells = compare(*(partial(rate_of_cycles, it, workers, systems.seconds) for it in (ours, theirs)))
                rows.append(row(our_name, their_name, workers, *cells))
    palisade = [str(systems.programs / "palisade"), "lock", "--endpoints", ",".join(systems.palisade.urls)]
    etcdctl = ["etcdctl", "lock", "--endpoints", ",".join(systems.etcd.urls)]
    cells = compare(*(partial(rate_of_runs, [*it, "job", "--", "true"], systems.seconds) for it in (palisade, etcdctl)))
    rows.append(row("`palisade lock job -- true`", "`etcdctl lock job true`", 1, *cells))
    return {"cycle_rows": "\n".join(rows)}


def rate_of_cycles(program: Program, workers: int, seconds: float) -> float:
    began = time.monotonic()
    cycles: int = expect_ok(program.ask("cycles", workers=workers, ms=round(seconds * 1000)))["cycles"]
    return cycles / (time.monotonic() - began)


def rate_of_runs(command: list[str], seconds: float) -> float:
    began, runs = time.monotonic(), 0
    while (elapsed := time.monotonic() - began) < seconds:
        subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
        runs += 1
    return runs / elapsed


def measure_hand_offs(systems: Systems) -> dict[str, str]:
    rows = []
    for shortest in SHORTEST_HOLDS_MS:
        holds_ms = [shortest + POLL_MS * (step + 0.5) / HOLDS for step in range(HOLDS)]
        libraries = {it: partial(time_hand_offs, systems, it, holds_ms) for it in ("go", "etcd", "psycopg")}
        ours, *others = alternate(systems.rounds, libraries).values()
        cells = [cell for theirs in others for cell in (f"{median(theirs)} ms", ratio(theirs, ours))]
        rows.append(row(f"{shortest} to {shortest + POLL_MS} ms", f"{median(ours)} ms", *cells))
    return {"hand_off_rows": "\n".join(rows), "poll_ms": str(POLL_MS)}


def time_hand_offs(systems: Systems, library: str, holds_ms: list[float]) -> float:
    """Two programs pass a lock back and forth. Returns the median time from a release to the grant, in ms."""
    lock = {"name": "0", "ttl_ms": TTL_MS, "poll_ms": POLL_MS}
    times = []
    with systems.open(library) as holder, systems.open(library) as waiter:
        for program in (holder, waiter):
            rate_of_cycles(program, 1, 0.05)  # Opens the connections.
        expect_ok(holder.ask("lock", **lock))
        for hold_ms in holds_ms:
            waiter.send("lock", **lock)
            time.sleep(hold_ms / 1000)
            released = time.monotonic()
            holder.send("unlock")
            expect_ok(waiter.read_answer())
            times.append((time.monotonic() - released) * 1000)
            expect_ok(holder.read_answer())
            holder, waiter = waiter, holder
        expect_ok(holder.ask("unlock"))
    return statistics.median(times)


def measure_failovers(systems: Systems) -> dict[str, str]:
    clusters: dict[str, Cluster | EtcdCluster] = {"go": systems.palisade, "etcd": systems.etcd}
    rows = []
    for name, fault in (("is killed", signal.SIGKILL), ("hangs (SIGSTOP)", signal.SIGSTOP)):
        failovers = {it: partial(time_failover, systems, it, cluster, fault) for it, cluster in clusters.items()}
        times = alternate(systems.rounds, failovers).values()
        rows.append(row(name, *(f"{figure} s" for it in times for figure in (median(it), number(max(it))))))
    return {"failover_rows": "\n".join(rows), "etcd_attempt_s": f"{ETCD_ATTEMPT_MS / 1000:g}"}


def time_failover(systems: Systems, library: str, cluster: Cluster | EtcdCluster, fault: signal.Signals) -> float:
    """Returns the seconds from the leader's fault to the next grant. Then repairs the cluster."""
    with systems.open(library) as program:
        # The length is random, so that faults are not in step with heartbeats.
        rate_of_cycles(program, 1, random.uniform(1, 1.5))
        leader = cluster.leader()
        began = time.monotonic()
        if fault == signal.SIGKILL:
            cluster.kill(leader)
        else:
            cluster.processes[leader].send_signal(fault)
            os.waitpid(cluster.processes[leader].pid, os.WUNTRACED)
        expect_ok(program.ask("lock", name=f"failover/{began}", ttl_ms=TTL_MS, attempt_ms=ETCD_ATTEMPT_MS))
        seconds = time.monotonic() - began
    if fault == signal.SIGKILL:
        cluster.restart(leader)
    else:
        cluster.processes[leader].send_signal(signal.SIGCONT)
        cluster.wait_ready(leader)
    return seconds
