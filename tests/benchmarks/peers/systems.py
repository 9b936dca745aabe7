"""The systems under measurement, and the programs that use them."""

from __future__ import annotations

import contextlib
import functools
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from client_program import ROOT, Program
from cluster import Cluster
from etcd_cluster import EtcdCluster, build_etcd_client
from postgres import table_of_leases

LIBRARIES = ROOT / "tests/clients/lock-libraries"


@dataclass
class Systems:
    """Starts each system when it is first needed. `stack` stops them."""

    stack: contextlib.ExitStack
    folder: Path
    # The servers make their data folders in this one.
    parent: Path
    programs: Path
    # The command of the program for each of Palisade's clients.
    clients: dict[str, str]
    rounds: int
    seconds: float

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
    def postgres(self) -> str:
        return self.stack.enter_context(table_of_leases(self.parent))

    @functools.cached_property
    def etcd_client(self) -> str:
        return build_etcd_client(self.folder)

    @contextlib.contextmanager
    def open(self, library: str) -> Iterator[Program]:
        """Runs a program that uses this library, and gives it all endpoints."""
        if library == "etcd":
            command, endpoints = self.etcd_client, self.etcd.urls
        elif library == "psycopg":
            command, endpoints = f"{sys.executable} {LIBRARIES}/psycopg_table.py", [self.postgres]
        elif library == "pg":
            command, endpoints = f"node {LIBRARIES}/pg-table.cjs", [self.postgres]
        else:
            command, endpoints = self.clients[library], self.palisade.urls
        with contextlib.closing(Program(command)) as program:
            try:
                expect_ok(program.ask("open", endpoints=",".join(endpoints)))
                yield program
            finally:
                program.end()


def expect_ok(answer: dict[str, Any]) -> Any:
    assert "ok" in answer, f"a request has failed: {answer}"
    return answer["ok"]
