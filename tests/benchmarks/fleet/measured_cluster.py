"""Three nodes of Palisade or etcd, with TLS between all parties, and a CPU limit for each node."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from cluster import eventually
from cpu_limit import cpu_limit
from lab.node import Node, Rejected
from lab.secured_cluster import SecuredCluster


@dataclass(frozen=True)
class System:
    name: str
    generator: Path
    # It also creates etcd's certificates.
    palisaded: Path


def etcd_command(node: Node, nodes: list[Node]) -> str:
    peers = {it.name: f"https://{it.host}:7201" for it in nodes}
    arguments = [
        *("etcd", "--name", node.name, "--initial-cluster", ",".join(map("=".join, peers.items()))),
        *("--listen-client-urls", node.url, "--advertise-client-urls", node.url),
        # With a separate port for plain HTTP requests, etcd uses its faster gRPC server.
        *("--listen-client-http-urls", f"https://{node.host}:7102"),
        *("--listen-peer-urls", peers[node.name], "--initial-advertise-peer-urls", peers[node.name]),
        *("--cert-file=http.crt", "--key-file=http.key", "--peer-cert-file=peer.crt", "--peer-key-file=peer.key"),
        # On loopback, all peers connect from the same address.
        *("--peer-trusted-ca-file=peer-ca.crt", "--experimental-peer-skip-client-san-verification"),
    ]
    return " ".join(arguments)


class MeasuredCluster(SecuredCluster):
    def begin(self, system: System, cores: float) -> None:
        self._is_etcd = system.name == "etcd"
        self.environment["PATH"] = f"{system.palisaded.parent}:{self.environment['PATH']}"
        nodes = self.set_up(real_time=True, default_ports=True)
        for node in nodes:
            command = etcd_command(node, nodes) if self._is_etcd else node.command
            node.command = f"{shlex.join(self.enter_context(cpu_limit(cores)))} {command}"
            node.start()
        self.leader()

    def leader(self) -> Node:
        if not self._is_etcd:
            return super().leader()

        def leads(node: Node) -> bool:
            metrics = self.execute(f"curl --cacert '{self.ca}' https://{node.host}:7102/metrics").stdout
            return "\netcd_server_is_leader 1\n" in metrics

        return eventually("etcd has a leader", lambda: list(filter(leads, self.running())))[0]

    def totals(self) -> dict[str, float]:
        """The HTTP requests and log entries since the start. Empty for etcd, or if a node is overloaded."""
        if self._is_etcd:
            return {}
        try:
            metrics = "".join(node.get("/metrics") for node in self.nodes.values())
        except OSError, Rejected:
            return {}

        def values(name: str) -> list[float]:
            return [float(it) for it in re.findall(rf"(?m)^{name}\S* (\S+)", metrics)]

        requests, entries = values("palisade_http_requests_total"), values("raft_last_log_index")
        return {"requests": sum(requests), "log entries": max(entries)}

    def memory_mib(self, name: str) -> float:
        (kib,) = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{self.nodes[name].process.pid}/status").read_text())
        return int(kib) / 1024
