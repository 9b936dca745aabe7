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

from cluster import PATIENCE, Cluster, get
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
            requests = r'palisade_(?:http_requests_total\S*route="/v1/(?!history)|redis_command_seconds_count)\S*'
            # The gauge of the log's length lags behind. A position begins with the index of the last entry.
            position = get(f"{system.urls[0]}/v1/history?lock=none")["position"]
            return Counters(sum(read_metric(system.urls, requests)), int(position.split(".")[0]), cpu_seconds)
        case EtcdCluster():
            messages = sum(read_metric(system.urls, r"grpc_server_msg_received_total\S*"))
            proposals = max(read_metric(system.urls, "etcd_server_proposals_committed_total"))
            return Counters(messages, proposals, cpu_seconds)
        case Ensemble():
            nodes = [system.statistics(node) for node in range(len(system.ports))]
            entries = max(int(it["Zxid"], 16) for it in nodes)
            return Counters(sum(int(it["Received"]) for it in nodes), entries, cpu_seconds)
        case Servers():
            # Each transaction that writes gets an id. Counting statements would need an extension that slows them down.
            return Counters(
                math.nan, int(query(system.url, "SELECT pg_snapshot_xmax(pg_current_snapshot())")), cpu_seconds
            )


def read_metric(urls: list[str], pattern: str) -> list[float]:
    """Returns the values of all matching series on all nodes."""
    text = ""
    for url in urls:
        with urllib.request.urlopen(f"{url}/metrics", timeout=PATIENCE) as metrics:
            text += metrics.read().decode()
    return [float(value) for value in re.findall(rf"(?m)^(?:{pattern}) (\S+)$", text)]
