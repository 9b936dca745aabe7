"""A table of leases in PostgreSQL, on three servers of which two sync each change."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cluster import eventually, free_ports

# The locks are named 0 to 63.
TABLE = """CREATE TABLE locks (name text PRIMARY KEY, token bigint, expires timestamptz);
    INSERT INTO locks SELECT generate_series(0, 63), 0, '-infinity'"""
# For a contended lock, an advisory lock is the queue. It is not replicated, so the row still has the lease and the
# fencing token. The next waiter wakes before the release is committed, and then waits for the row.
FUNCTIONS = """CREATE FUNCTION wait_for(wanted text) RETURNS SETOF bigint LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_advisory_lock(hashtext(wanted));
        PERFORM FROM locks WHERE name = wanted FOR UPDATE;
        RETURN QUERY UPDATE locks SET token = token + 1, expires = now() + interval '15 s'
            WHERE name = wanted AND expires < now() RETURNING token;
    END $$;
    CREATE FUNCTION hand_off(held text, own bigint) RETURNS SETOF bigint LANGUAGE plpgsql AS $$ BEGIN
        RETURN QUERY UPDATE locks SET expires = '-infinity' WHERE name = held AND token = own RETURNING token;
        PERFORM pg_advisory_unlock(hashtext(held));
    END $$"""
IS_ROOT = os.geteuid() == 0
# PostgreSQL refuses to run as root. SIGQUIT ends it and its children at once.
AS_OWNER = ["setpriv", "--pdeathsig=QUIT", *(["--reuid=postgres", "--regid=postgres", "--clear-groups"] * IS_ROOT)]


@dataclass
class Servers:
    # Of the primary.
    url: str
    processes: list[subprocess.Popen[bytes]]


@contextlib.contextmanager
def table_of_leases(parent: Path) -> Iterator[Servers]:
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="palisade-postgres-", dir=parent)))
        if IS_ROOT:
            shutil.chown(folder, "postgres")
        ports = free_ports(3)
        url = f"postgresql://test@127.0.0.1:{ports[0]}/postgres"
        processes = []

        def start(port: int, create: list[str], *options: str) -> None:
            subprocess.run([*AS_OWNER, *create, f"--pgdata={port}"], cwd=folder, stdout=subprocess.DEVNULL, check=True)
            command = [*AS_OWNER, "postgres", "-D", str(port), "-h", "127.0.0.1", "-p", str(port), "-k", "", *options]
            log = folder / f"{port}.log"
            with log.open("w") as output:
                server = stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=output))
            stack.callback(server.send_signal, signal.SIGQUIT)
            processes.append(server)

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
        query(url, FUNCTIONS)
        yield Servers(url, processes)


def query(url: str, sql: str) -> str:
    options = ["--no-psqlrc", "--no-align", "--tuples-only", "--command", sql]
    return subprocess.check_output(["psql", *options, url], text=True).strip()
