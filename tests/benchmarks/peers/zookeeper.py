"""Three servers of ZooKeeper on loopback, with the settings of its `zoo_sample.cfg`, and without its admin server."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cluster import PATIENCE, eventually, free_ports

SETTINGS = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\nclientPortAddress=127.0.0.1\n"
# The jars are in CLASSPATH.
SERVER = ["setpriv", "--pdeathsig=KILL", "java", "org.apache.zookeeper.server.quorum.QuorumPeerMain", "zoo.cfg"]


@dataclass
class Ensemble:
    ports: list[int]
    processes: list[subprocess.Popen[bytes]]

    def statistics(self, node: int) -> dict[str, str]:
        """Is empty while the server has no leader."""
        with socket.create_connection(("127.0.0.1", self.ports[node]), PATIENCE) as connection:
            connection.sendall(b"srvr")
            with connection.makefile() as lines:
                return dict(line.strip().split(": ", 1) for line in lines if ": " in line)


@contextlib.contextmanager
def ensemble(parent: Path) -> Iterator[Ensemble]:
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="palisade-zookeeper-", dir=parent)))
        ports = free_ports(9)
        members = "".join(f"server.{node + 1}=127.0.0.1:{ports[3 + node]}:{ports[6 + node]}\n" for node in range(3))
        servers = Ensemble(ports[:3], [])
        for node, port in enumerate(servers.ports):
            (data := folder / str(node)).mkdir()
            (data / "myid").write_text(str(node + 1))
            (data / "zoo.cfg").write_text(f"{SETTINGS}dataDir={data}\nclientPort={port}\n{members}")
            with (data / "log").open("wb") as log:
                servers.processes.append(stack.enter_context(subprocess.Popen(SERVER, cwd=data, stderr=log)))
            stack.callback(servers.processes[-1].kill)

        def are_ready() -> bool:
            for node, process in enumerate(servers.processes):
                assert process.poll() is None, (folder / str(node) / "log").read_text()
            return all("Mode" in servers.statistics(node) for node in range(3))

        eventually("ZooKeeper has a leader", are_ready)
        yield servers
