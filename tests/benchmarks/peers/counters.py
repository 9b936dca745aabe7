"""Reads how much work the nodes of each system have done so far."""

from __future__ import annotations

import contextlib
import math
import os
import re
import urllib.request
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from cluster import PATIENCE, Cluster
from etcd_cluster import EtcdCluster
from postgres import Servers, query
from zookeeper import Ensemble


class Counters(NamedTuple):
    requests: float
    entries: float
    cpu_seconds: float


def cpu_time_with_children(pids: Collection[int]) -> float:
    """The seconds that these processes and their children have used, including children that have exited."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            if int(process.name) in pids or int(fields[1]) in pids:
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def read_counters(system: Cluster | EtcdCluster | Ensemble | Servers) -> Counters:
    cpu_seconds = cpu_time_with_children([process.pid for process in system.processes])
    match system:
        case Cluster():
            requests = r'palisade_http_requests_total\S*route="/v1/\S*|palisade_redis_command_seconds_count\S*'
            return Counters(*read_metrics(system.urls, requests, "raft_last_log_index"), cpu_seconds)
        case EtcdCluster():
            counts = read_metrics(
                system.urls, r"grpc_server_msg_received_total\S*", "etcd_server_proposals_committed_total"
            )
            return Counters(*counts, cpu_seconds)
        case Ensemble():
            nodes = [system.statistics(node) for node in range(len(system.ports))]
            entries = max(int(it["Zxid"], 16) for it in nodes)
            return Counters(sum(int(it["Received"]) for it in nodes), entries, cpu_seconds)
        case Servers():
            # Each transaction that writes gets an id. Counting statements would need an extension that slows them down.
            return Counters(
                math.nan, int(query(system.url, "SELECT pg_snapshot_xmax(pg_current_snapshot())")), cpu_seconds
            )


def read_metrics(urls: list[str], requests: str, entries: str) -> tuple[float, float]:
    """Returns the sum of all nodes' requests, and the highest number of entries. The names are patterns."""
    text = ""
    for url in urls:
        with urllib.request.urlopen(f"{url}/metrics", timeout=PATIENCE) as metrics:
            text += metrics.read().decode()

    def values(name: str) -> list[float]:
        return [float(value) for value in re.findall(rf"(?m)^(?:{name}) (\S+)$", text)]

    return sum(values(requests)), max(values(entries))
