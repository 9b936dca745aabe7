"""Clusters of real `palisaded` processes on loopback, for these tests."""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable, TypeVar

T = TypeVar("T")
PALISADED = os.environ.get("PALISADED") or shutil.which("palisaded") or "palisaded"
# Only a test that has failed waits this long.
PATIENCE = 60.0


def eventually(promise: str, condition: Callable[[], T]) -> T:
    """Waits until `condition` returns a true value, and returns this value. Ignores network errors."""
    until = time.monotonic() + PATIENCE
    while True:
        try:
            if found := condition():
                return found
        except OSError:
            pass
        if time.monotonic() > until:
            raise AssertionError(f"never came true: {promise}")
        time.sleep(0.02)


def free_ports(count: int) -> list[int]:
    """Ports that outgoing connections do not use, so they stay free until the nodes listen."""
    found: list[int] = []
    while len(found) < count:
        port = random.randrange(10_000, 32_000)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in found:
            found.append(port)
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

    With `apart`, each node is on its own host (a network namespace), whose cable can be pulled. The test process must
    then be in its own network and mount namespace.
    """

    def __init__(self, nodes: int = 3, apart: bool = False) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="palisade-python-"))
        ports = free_ports(2 * nodes)
        hosts = [f"10.9.0.{node + 1}" if apart else "127.0.0.1" for node in range(nodes)]
        http = [f"{host}:{port}" for host, port in zip(hosts, ports)]
        peers = [f"{host}:{port}" for host, port in zip(hosts, ports[nodes:])]
        self.urls = [f"http://{address}" for address in http]
        self._commands = [
            [PALISADED, "serve", "--stop-with-stdin", "--name", f"n{node}", "--data-dir", str(self.folder / f"n{node}")]
            + ["--listen-http", http[node], "--listen-peer", peers[node], "--initial-peers", ",".join(peers)]
            for node in range(nodes)
        ]
        if apart:
            lay_cables(hosts)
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
        with open(self.folder / f"n{node}.log", "ab") as log:
            return subprocess.Popen(
                self._commands[node], stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment
            )

    def wait_ready(self, node: int) -> None:
        def ready() -> bool:
            if self.processes[node].poll() is not None:
                raise AssertionError((self.folder / f"n{node}.log").read_text())
            return get(f"{self.urls[node]}/readyz") is not None

        eventually(f"node {node} is ready", ready)

    def leader(self) -> int:
        """Waits until a running node is the leader, and returns its number."""

        def find() -> list[int]:
            running = [url for url, process in zip(self.urls, self.processes) if process.poll() is None]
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
    """Makes a host for each address, and connects it to this host through a switch."""
    commands = [
        "mount -t tmpfs none /run",  # where `ip netns` keeps its files
        "ip link add switch type bridge",
        "ip addr add 10.9.0.254/24 dev switch",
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


def get(url: str) -> Any:
    """Reads JSON, with a client that is not the one under test."""
    with urllib.request.urlopen(url, timeout=2) as answer:
        return json.loads(answer.read() or "null")
