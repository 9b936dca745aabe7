"""A table of leases in PostgreSQL, on three servers of which two sync each change."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cluster import eventually, free_ports

# The locks are named 0 to 63.
TABLE = """CREATE TABLE locks (name text PRIMARY KEY, token bigint, expires timestamptz);
    INSERT INTO locks SELECT generate_series(0, 63), 0, '-infinity'"""
IS_ROOT = os.geteuid() == 0
# PostgreSQL refuses to run as root. SIGQUIT ends it and its children at once.
AS_OWNER = ["setpriv", "--pdeathsig=QUIT", *(["--reuid=postgres", "--regid=postgres", "--clear-groups"] * IS_ROOT)]


@contextlib.contextmanager
def table_of_leases(parent: Path) -> Iterator[str]:
    """Yields the URL of the primary."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="palisade-postgres-", dir=parent)))
        if IS_ROOT:
            shutil.chown(folder, "postgres")
        ports = free_ports(3)
        url = f"postgresql://test@127.0.0.1:{ports[0]}/postgres"

        def start(port: int, create: list[str], *options: str) -> None:
            subprocess.run([*AS_OWNER, *create, f"--pgdata={port}"], cwd=folder, stdout=subprocess.DEVNULL, check=True)
            command = [*AS_OWNER, "postgres", "-D", str(port), "-h", "127.0.0.1", "-p", str(port), "-k", "", *options]
            log = folder / f"{port}.log"
            with log.open("w") as output:
                server = stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=output))
            stack.callback(server.send_signal, signal.SIGQUIT)

            def is_ready() -> bool:
                assert server.poll() is None, log.read_text()
                return subprocess.run(["pg_isready", "--quiet", "--host=127.0.0.1", f"--port={port}"]).returncode == 0

            eventually("PostgreSQL answers", is_ready)

        create = ["initdb", "--auth=trust", "--username=test", "--encoding=UTF8", "--no-locale"]
        start(ports[0], create, "--synchronous_standby_names=ANY 1 (*)")
        for port in ports[1:]:
            start(port, ["pg_basebackup", "--dbname", url, "--write-recovery-conf", "--checkpoint=fast"])
        count = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        eventually("both standbys follow", lambda: query(url, count) == "2")
        query(url, TABLE)
        yield url


def query(url: str, sql: str) -> str:
    options = ["--no-psqlrc", "--no-align", "--tuples-only", "--command", sql]
    return subprocess.check_output(["psql", *options, url], text=True).strip()
