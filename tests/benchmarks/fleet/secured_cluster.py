"""Three nodes of Palisade or etcd, with TLS between all parties, and a CPU limit for each node."""

from __future__ import annotations

import contextlib
import re
import ssl
import subprocess
import urllib.request
from dataclasses import dataclass
from http.client import HTTPResponse
from pathlib import Path
from typing import cast

from cluster import PATIENCE, eventually
from cpu_limit import cpu_limit

HOSTS = {f"n{number}": f"127.0.0.{number}" for number in (1, 2, 3)}
URLS = {name: f"https://{host}:7101" for name, host in HOSTS.items()}


@dataclass(frozen=True)
class System:
    name: str
    generator: Path
    # It also creates etcd's certificates.
    palisaded: Path


def etcd_command(name: str) -> list[str]:
    peers = {node: f"https://{host}:7201" for node, host in HOSTS.items()}
    return [
        *("etcd", "--name", name, "--initial-cluster", ",".join(f"{node}={url}" for node, url in peers.items())),
        *("--listen-client-urls", URLS[name], "--advertise-client-urls", URLS[name]),
        # With a separate port for plain HTTP requests, etcd uses its faster gRPC server.
        *("--listen-client-http-urls", f"https://{HOSTS[name]}:7102"),
        *("--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name]),
        *("--cert-file=http.crt", "--key-file=http.key", "--peer-cert-file=peer.crt", "--peer-key-file=peer.key"),
        # On loopback, all peers connect from the same address.
        *("--peer-trusted-ca-file=peer-ca.crt", "--experimental-peer-skip-client-san-verification"),
    ]


class SecuredCluster:
    """`stack` stops the nodes."""

    def __init__(self, stack: contextlib.ExitStack, system: System, directory: Path, cores: float) -> None:
        self._stack, self._system, self._directory = stack, system, directory
        self.ca, self.token_file = directory / "operator/http-ca.crt", directory / "operator/admin.token"
        setup = [str(system.palisaded), "setup", f"--out={directory}", *map("=".join, HOSTS.items())]
        subprocess.run(setup, check=True, stdout=subprocess.DEVNULL)
        self._limits = {name: stack.enter_context(cpu_limit(cores)) for name in HOSTS}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        for name in HOSTS:
            config = directory / name / "palisaded.toml"
            config.write_text(config.read_text().replace("/etc/palisade", str(config.parent)))
            self.start(name)
        self.leader()

    def start(self, name: str) -> None:
        palisade = [str(self._system.palisaded), "serve", "--config=palisaded.toml", "--data-dir=data"]
        command = etcd_command(name) if self._system.name == "etcd" else palisade
        with (self._directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(self._limits[name] + command, cwd=self._directory / name, stdout=log, stderr=log)
        self.processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def leader(self) -> str:
        return eventually("the cluster has a leader", lambda: [name for name in HOSTS if self._is_leader(name)])[0]

    def _is_leader(self, name: str) -> bool:
        url = f"https://{HOSTS[name]}:7102/metrics" if self._system.name == "etcd" else f"{URLS[name]}/healthz"
        with self._open(url) as reply:
            return reply.headers["palisade-leader"] == "self" or b"\netcd_server_is_leader 1\n" in reply.read()

    def requests(self) -> int | None:
        """The HTTP requests that the nodes have served since their start. None for etcd, or if a node is overloaded."""
        if self._system.name == "etcd":
            return None
        headers = {"Authorization": f"Bearer {self.token_file.read_text().strip()}"}
        total = 0
        for url in URLS.values():
            try:
                with self._open(urllib.request.Request(f"{url}/metrics", headers=headers)) as reply:
                    total += sum(map(int, re.findall(rb"^palisade_http_requests_total\S* (\d+)", reply.read(), re.M)))
            except OSError:
                return None
        return total

    def _open(self, request: str | urllib.request.Request) -> HTTPResponse:
        context = ssl.create_default_context(cafile=self.ca)
        return cast(HTTPResponse, urllib.request.urlopen(request, timeout=PATIENCE, context=context))

    def memory_mib(self, name: str) -> float:
        (kib,) = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{self.processes[name].pid}/status").read_text())
        return int(kib) / 1024
