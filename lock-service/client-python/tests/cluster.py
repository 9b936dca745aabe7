"""How all tests in Python wait, choose ports and seeds, and start a cluster if `TestNode` is not enough. The scripts in
`tests/` use it too."""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

PALISADED = os.environ.get("PALISADED") or shutil.which("palisaded") or "palisaded"
# Only a test that has failed waits this long.
PATIENCE = 60.0
# With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock.
SHORT_TTL = 12
SEED = int(os.environ.get("PALISADE_SEED", "1"))
# These tests ask their own nodes, whose certificates they have just made.
ANY_CERTIFICATE = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
ANY_CERTIFICATE.check_hostname = False
ANY_CERTIFICATE.verify_mode = ssl.CERT_NONE


def seeded_random() -> random.Random:
    print(f"PALISADE_SEED={SEED}")
    return random.Random(SEED)


def skip(what: str, why: str) -> None:
    """Says that a check is left out. In CI and in campaigns, everything must run, so there it fails instead."""
    if os.environ.get("CI") == "true":
        raise AssertionError(f"{what} cannot run: {why}")
    print(f"SKIPPED  {what}: {why}")


def eventually[T](promise: str, condition: Callable[[], T], limit: float = PATIENCE) -> T:
    """Waits until `condition` returns a true value, and returns this value. Ignores network errors."""
    until = time.monotonic() + limit
    while True:
        try:
            if found := condition():
                return found
        except OSError:
            pass
        if time.monotonic() > until:
            raise AssertionError(f"never came true within {limit:g} s: {promise}")
        time.sleep(0.02)


# UDP sockets on the newest ports, so that concurrent test processes choose other ports. The tests in Rust do the same.
reservations: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Ports that are free on all addresses. Outgoing connections do not use them, so they stay free."""
    found: list[int] = []
    while len(found) < count:
        port = random.randrange(10_000, 32_000)
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        with socket.socket() as probe:
            try:
                reservation.bind(("127.0.0.1", port))
                probe.bind(("", port))
            except OSError:
                reservation.close()
                continue
        found.append(port)
        reservations.append(reservation)
    while len(reservations) > 100:
        reservations.pop(0).close()
    return found


@contextlib.contextmanager
def serving(command: list[str], log: Path, port: int) -> Iterator[None]:
    """Runs a server, and waits until it listens on this port of loopback."""
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:

        def is_open() -> bool:
            assert process.poll() is None, f"{command[0]} has ended: {log.read_text()}"
            with socket.create_connection(("127.0.0.1", port)):
                return True

        try:
            eventually(f"{command[0]} listens", is_open)
            yield
        finally:
            process.kill()


class Cluster:
    """A set of `palisaded` processes, which end when the test process ends.

    `options` are for each `palisaded serve`, and `program` is the command before `serve`. With `hosts`, the nodes have
    these addresses and the same ports. With `apart`, each node is on its own host (a network namespace), whose cable
    can be pulled. The test process must then be in its own network and mount namespace.

    The election timeout is so long that a busy machine causes no election. `real_time` keeps the default instead, for
    campaigns that measure what users see.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        options: Sequence[str | Path] = (),
        program: Sequence[str | Path] = (PALISADED,),
        hosts: Sequence[str] = (),
        apart: bool = False,
        real_time: bool = False,
        parent: Path | None = None,
    ) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="palisade-python-", dir=parent))
        ports = free_ports(3) * nodes if hosts else free_ports(3 * nodes)
        self.hosts = list(hosts) or [f"10.9.0.{node + 1}" if apart else "127.0.0.1" for node in range(nodes)]
        self.redis_ports = ports[2::3]
        http, peers, redis = (
            [f"{host}:{port}" for host, port in zip(self.hosts, ports[n::3], strict=True)] for n in range(3)
        )
        self.urls = [f"{'https' if '--http-cert' in options else 'http'}://{address}" for address in http]
        start = ["--alone"] if nodes == 1 else ["--initial-peers", ",".join(peers)]
        timing = [] if real_time else ["--election-timeout-ms", "2000"]
        self._commands = [
            [*program, "serve", "--stop-with-stdin", "--name", f"n{node}", "--data-dir", self.folder / f"n{node}"]
            + ["--listen-http", http[node], "--listen-peer", peers[node], "--listen-redis", redis[node]]
            + [*start, *timing, *options]
            for node in range(nodes)
        ]
        if apart:
            lay_cables(self.hosts)
            self._commands = [
                ["ip", "netns", "exec", f"n{node}", *command, "--insecure"]
                for node, command in enumerate(self._commands)
            ]
        self.processes = [self._start(node) for node in range(nodes)]
        try:
            for node in range(nodes):
                self.wait_ready(node)
        except BaseException:
            self.close()
            raise

    def _start(self, node: int) -> subprocess.Popen[bytes]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PALISADE_")}
        with self.log(node).open("ab") as log:
            return subprocess.Popen(
                self._commands[node], stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment
            )

    def log(self, node: int) -> Path:
        return self.folder / f"n{node}.log"

    def wait_ready(self, node: int) -> None:
        def ready() -> bool:
            if self.processes[node].poll() is not None:
                raise AssertionError(self.log(node).read_text())
            return get(f"{self.urls[node]}/readyz") is not None

        eventually(f"node {node} is ready", ready)

    def leader(self) -> int:
        """Waits until a running node is the leader, and returns its number."""

        def find() -> list[int]:
            running = [url for url, process in zip(self.urls, self.processes, strict=True) if process.poll() is None]
            leader = get(f"{running[0]}/v1/cluster")["leader"]
            node = int(leader["name"][1:]) if leader else None
            return [] if node is None or self.processes[node].poll() is not None else [node]

        return eventually("the cluster has a leader", find)[0]

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].communicate()

    def restart(self, node: int) -> None:
        self.processes[node] = self._start(node)
        self.wait_ready(node)

    def pull_cable(self, node: int) -> None:
        subprocess.run(["ip", "link", "set", f"cable{node}", "down"], check=True)

    def plug_in(self, node: int) -> None:
        subprocess.run(["ip", "link", "set", f"cable{node}", "up"], check=True)

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.communicate()
        shutil.rmtree(self.folder, ignore_errors=True)


def lay_cables(hosts: list[str]) -> None:
    """Makes a host for each address, and connects it through a switch to this host, whose address ends in 254."""
    commands = [
        "mount -t tmpfs none /run",  # where `ip netns` keeps its files
        "ip link add switch type bridge",
        f"ip addr add {hosts[0].rpartition('.')[0]}.254/24 dev switch",
        "ip link set switch up",
    ]
    for node, address in enumerate(hosts):
        commands += [
            f"ip netns add n{node}",
            f"ip link add cable{node} type veth peer name eth0 netns n{node}",
            f"ip link set cable{node} master switch up",
            f"ip -n n{node} addr add {address}/24 dev eth0",
            f"ip -n n{node} link set eth0 up",
            f"ip -n n{node} link set lo up",
        ]
    for command in commands:
        subprocess.run(command.split(), check=True)


def get(url: str, timeout: float = PATIENCE) -> Any:
    """Reads JSON, with a client that is not the one under test."""
    with urllib.request.urlopen(url, timeout=timeout, context=ANY_CERTIFICATE) as answer:
        return json.loads(answer.read() or "null")
