"""Two programs mail 60 invoices under one lock, while nodes and programs fail."""

from __future__ import annotations

import os
import signal
import sqlite3
import subprocess
import sys
import unittest
from contextlib import closing
from pathlib import Path

import palisade
from cluster import Cluster, eventually, skip


class Office:
    """A table of invoices, and two workers."""

    def __init__(self, cluster: Cluster, name: str, *files: str) -> None:
        self.folder = cluster.folder / name
        self.folder.mkdir()
        for file in files:
            (self.folder / file).touch()
        with closing(sqlite3.connect(self.folder / "invoices.db")) as db, db:
            db.executescript(
                "CREATE TABLE invoice (id INTEGER PRIMARY KEY, mailed INTEGER NOT NULL DEFAULT 0);"
                "CREATE TABLE guard (token INTEGER NOT NULL); INSERT INTO guard VALUES (0);"
            )
            db.executemany("INSERT INTO invoice (id) VALUES (?)", [(number,) for number in range(1, 61)])
        program = [sys.executable, str(Path(__file__).with_name("invoices.py"))]
        environment = {**os.environ, "PYTHONPATH": str(Path(palisade.__file__).parent.parent)}
        self.workers = [
            subprocess.Popen(
                [*program, ",".join(cluster.urls), str(self.folder), name],
                stdout=subprocess.PIPE,
                text=True,
                env=environment,
            )
            for _ in range(2)
        ]

    def mailed(self) -> list[int]:
        """How often each invoice was mailed."""
        with closing(sqlite3.connect(self.folder / "invoices.db", timeout=30)) as db:
            return [row[0] for row in db.execute("SELECT mailed FROM invoice ORDER BY id")]

    def wait_for(self, invoice: int) -> None:
        eventually(f"invoice {invoice} is mailed", lambda: self.mailed()[invoice - 1])

    def resume_frozen(self) -> None:
        for worker in self.workers:
            worker.send_signal(signal.SIGCONT)

    def finish(self) -> str:
        """What both workers printed."""
        return "".join(worker.communicate(timeout=60)[0] for worker in self.workers)

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
            worker.communicate()


class Invoices(unittest.TestCase):
    def test_no_invoice_is_mailed_twice_and_the_loss_is_reported(self) -> None:
        if "PALISADE_OWN_NETWORK" not in os.environ:
            return self.run_in_own_network()
        cluster = Cluster(apart=True, real_time=True)
        self.addCleanup(cluster.close)
        office = Office(cluster, "guarded", "pause-10", "freeze-20", "pause-40")
        self.addCleanup(office.close)
        # Run the same without the guard, to show that it is the fencing tokens that help.
        careless = Office(cluster, "careless", "freeze-20")
        self.addCleanup(careless.close)

        office.wait_for(9)
        killed = cluster.leader()
        cluster.kill(killed)
        (office.folder / "pause-10").unlink()

        # One worker is paused while it holds the lock, until the other worker has got the lock and mailed the invoice.
        for each in (office, careless):
            each.wait_for(20)
            each.resume_frozen()

        cluster.restart(killed)
        office.wait_for(39)
        cut_off = cluster.leader()
        cluster.pull_cable(cut_off)
        (office.folder / "pause-40").unlink()
        office.wait_for(50)
        cluster.plug_in(cut_off)

        printed = office.finish()
        self.assertEqual(office.mailed(), [1] * 60)
        self.assertIn("refused 20", printed)
        self.assertIn("the lock is not held: no node confirmed a renewal in time", printed)
        careless.finish()
        self.assertGreaterEqual(careless.mailed()[19], 2)

    def run_in_own_network(self) -> None:
        unshare = ["unshare", "--net", "--mount", "--fork", "--kill-child"]
        if os.geteuid() != 0:
            unshare += ["--user", "--map-root-user"]
        if subprocess.run([*unshare, "true"], capture_output=True).returncode != 0:
            return skip("the test of invoices", "this system allows no network namespaces here")
        environment = {**os.environ, "PALISADE_OWN_NETWORK": "1"}
        program = [*unshare, sys.executable, __file__]
        done = subprocess.run(program, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.assertEqual(done.returncode, 0, done.stdout)


if __name__ == "__main__":
    unittest.main()
