"""The systems under measurement, and the programs that use them."""

from __future__ import annotations

import contextlib
import functools
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from client_program import Program
from cluster import Cluster
from etcd_cluster import EtcdCluster
from libraries import LIBRARIES, build_worker
from postgres import Servers, table_of_leases
from zookeeper import Ensemble, ensemble

# The library that makes locks held in each system. Only locks from the Redis port are visible to all interfaces.
FILLERS = {"palisade": "redis", "etcd": "etcd", "zookeeper": "curator", "postgres": "psycopg"}


@dataclass
class Systems:
    """Starts each system when it is first needed. `stack` stops them."""

    stack: contextlib.ExitStack
    folder: Path
    # The servers make their data folders in this one.
    parent: Path
    programs: Path
    rounds: int
    seconds: float
    filled: set[tuple[str, int]] = field(default_factory=set)

    def start_palisade(self, programs: Path) -> Cluster:
        # A paused node would not notice that its input has ended.
        program: list[str | Path] = ["setpriv", "--pdeathsig=KILL", programs / "palisaded"]
        cluster = Cluster(real_time=True, program=program, parent=self.parent)
        return self.stack.enter_context(contextlib.closing(cluster))

    @functools.cached_property
    def palisade(self) -> Cluster:
        return self.start_palisade(self.programs)

    @functools.cached_property
    def etcd(self) -> EtcdCluster:
        data = self.stack.enter_context(tempfile.TemporaryDirectory(prefix="palisade-etcd-", dir=self.parent))
        return self.stack.enter_context(contextlib.closing(EtcdCluster(Path(data))))

    @functools.cached_property
    def postgres(self) -> Servers:
        return self.stack.enter_context(table_of_leases(self.parent))

    @functools.cached_property
    def zookeeper(self) -> Ensemble:
        return self.stack.enter_context(ensemble(self.parent))

    def servers_of(self, library: str) -> Cluster | EtcdCluster | Ensemble | Servers:
        servers: Cluster | EtcdCluster | Ensemble | Servers = getattr(self, LIBRARIES[library].system)
        return servers

    def endpoints_for(self, library: str) -> list[str]:
        match self.servers_of(library):
            case Cluster() as cluster if library == "redis":
                # redis-py takes one address.
                return [f"redis://127.0.0.1:{cluster.redis_ports[cluster.leader()]}"]
            case Ensemble(ports):
                return [f"127.0.0.1:{port}" for port in ports]
            case Servers(url):
                return [url]
            case cluster:
                return cluster.urls

    def fill(self, system: str, count: int) -> None:
        """Makes the locks `held/COUNT/0` and so on held, unless they already are."""
        if count and (system, count) not in self.filled:
            with self.open(FILLERS[system]) as program:
                expect_ok(program.ask("fill", names=[f"held/{count}/{number}" for number in range(count)]))
            self.filled.add((system, count))

    @contextlib.contextmanager
    def open(self, library: str) -> Iterator[Program]:
        """Runs the worker of this library."""
        command, endpoints = build_worker(library, self.programs, self.folder), self.endpoints_for(library)
        with contextlib.closing(Program(command)) as program:
            try:
                expect_ok(program.ask("open", endpoints=",".join(endpoints)))
                yield program
            except Exception as error:
                program.end()
                error.add_note(f"the log of the worker for {library}:\n{program.close()[-4000:]}")
                raise
            finally:
                program.end()


def expect_ok(answer: dict[str, Any]) -> Any:
    assert "ok" in answer, f"a request has failed: {answer}"
    return answer["ok"]
