"""Measures what programs get from real clients: hand-offs and failovers. Returns figures for passages.md."""

from __future__ import annotations

import os
import random
import signal
import statistics
import time
from functools import partial

from cluster import Cluster
from etcd_cluster import EtcdCluster
from figures import alternate, median, number, ratio, row
from systems import Systems, expect_ok
from workloads import WORKLOADS, run_cycles

POLL_MS = 100
# The holds of a round are spread evenly over POLL_MS, from these lengths on. etcd is slower after the short ones.
SHORTEST_HOLDS_MS, HOLDS = (20, 200), 7
ETCD_ATTEMPT_MS = 500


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
    lock = {"name": "0", "poll_ms": POLL_MS}
    times = []
    with systems.open(library) as holder, systems.open(library) as waiter:
        for program in (holder, waiter):
            run_cycles(program, WORKLOADS["free"], 50)  # Opens the connections.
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
        run_cycles(program, WORKLOADS["free"], random.randrange(1_000, 1_500))
        leader = cluster.leader()
        began = time.monotonic()
        if fault == signal.SIGKILL:
            cluster.kill(leader)
        else:
            cluster.processes[leader].send_signal(fault)
            os.waitpid(cluster.processes[leader].pid, os.WUNTRACED)
        expect_ok(program.ask("lock", name=f"failover/{began}", attempt_ms=ETCD_ATTEMPT_MS))
        seconds = time.monotonic() - began
    if fault == signal.SIGKILL:
        cluster.restart(leader)
    else:
        cluster.processes[leader].send_signal(signal.SIGCONT)
        cluster.wait_ready(leader)
    return seconds
