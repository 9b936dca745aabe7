"""Starts etcd on loopback."""

from __future__ import annotations

import subprocess
import urllib.request
from pathlib import Path

from cluster import PATIENCE, eventually, free_ports, get

# Where Debian puts the sources of golang-etcd-server-dev.
GO_SOURCES = Path("/usr/share/gocode")


class EtcdCluster:
    """Nodes with default settings. The methods are those of `cluster.Cluster`."""

    def __init__(self, folder: Path, nodes: int = 3) -> None:
        self.folder = folder
        urls = [f"http://127.0.0.1:{port}" for port in free_ports(2 * nodes)]
        self.urls, self._peers = urls[:nodes], urls[nodes:]
        self.processes: list[subprocess.Popen[bytes]] = []
        try:
            for node in range(nodes):
                self.processes.append(self._start(node))
            for node in range(nodes):
                self.wait_ready(node)
        except BaseException:
            self.close()
            raise

    def _start(self, node: int) -> subprocess.Popen[bytes]:
        url, peer = self.urls[node], self._peers[node]
        command = ["setpriv", "--pdeathsig=KILL", "etcd", "--name", f"etcd{node}"]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--initial-cluster", ",".join(f"etcd{number}={it}" for number, it in enumerate(self._peers))]
        with self.log(node).open("ab") as log:
            return subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)

    def log(self, node: int) -> Path:
        return self.folder / f"etcd{node}.log"

    def wait_ready(self, node: int) -> None:
        def is_ready() -> bool:
            assert self.processes[node].poll() is None, self.log(node).read_text()
            return bool(get(f"{self.urls[node]}/health")["health"] == "true")

        eventually(f"etcd's node {node} is ready", is_ready)

    def leader(self) -> int:
        def leads(url: str) -> bool:
            with urllib.request.urlopen(f"{url}/metrics", timeout=PATIENCE) as metrics:
                return b"\netcd_server_is_leader 1\n" in metrics.read()

        return eventually("etcd has a leader", lambda: [node for node, url in enumerate(self.urls) if leads(url)])[0]

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def restart(self, node: int) -> None:
        self.processes[node] = self._start(node)
        self.wait_ready(node)

    def close(self) -> None:
        for node in range(len(self.processes)):
            self.kill(node)
