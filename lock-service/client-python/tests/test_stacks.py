"""The client in real servers, task queues and tools, each in processes of its own. The programs are in stacks/."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import psycopg
from celery import Celery

from cluster import PATIENCE, eventually, get
from palisade.testing import TestNode
from test_locks import revoke

STACKS = Path(__file__).with_name("stacks")
# With a shorter TTL, a loaded machine could lose a lock.
TTL = 4
GUNICORN = "gunicorn --bind fd://{} --timeout 120 --no-control-socket"
UVICORN = "uvicorn api:app --loop uvloop --fd {}"
node: TestNode


def setUpModule():
    global node
    node = TestNode()
    unittest.addModuleCleanup(node.close)


def variables(**more):
    own = {"PALISADE_ENDPOINTS": node.endpoint, "TTL": str(TTL), "C_FORCE_ROOT": "1", "PYTHONPATH": str(STACKS.parent)}
    return {**os.environ, **own, **more}


@contextlib.contextmanager
def running(command, files=(), **more):
    """Runs a server. If the test fails, its error includes what the server has printed."""
    with tempfile.TemporaryFile("w+") as log:
        server = subprocess.Popen(
            command, cwd=STACKS, env=variables(**more), stdout=log, stderr=log, pass_fds=files, start_new_session=True
        )
        try:
            yield
        except Exception as error:
            log.seek(0)
            raise AssertionError(f"{error!r}; {command} has printed:\n{log.read()[-4000:]}") from error
        finally:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()


@contextlib.contextmanager
def web_server(command, **more):
    """Yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, files = f"http://127.0.0.1:{listener.getsockname()[1]}", [listener.fileno()]
        with running([sys.executable, "-m", *command.format(*files).split()], files, **more):
            eventually("it is ready", lambda: get(f"{url}/ready") == {})
            yield url


def ask_twice(url):
    """Sends two requests at once that want the same lock."""
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda _: get(url, 2 * PATIENCE), range(2)))


def ask_web_server(name, command):
    with web_server(command) as url:
        return ask_twice(f"{url}/{name}")


@contextlib.contextmanager
def postgresql():
    """Yields a connection. Its host is the directory of the server's socket."""

    def connect():
        with contextlib.suppress(psycopg.OperationalError):
            return psycopg.connect(host=folder, user="test", dbname="postgres", autocommit=True)

    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    with tempfile.TemporaryDirectory() as folder:
        as_owner = []
        if os.getuid() == 0:  # PostgreSQL does not run as root.
            as_owner = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
            shutil.chown(folder, "postgres")
        create = [programs / "initdb", "--auth=trust", "--username=test", "--no-sync", "--encoding=UTF8", "--no-locale"]
        subprocess.run(
            [*as_owner, *create, folder], cwd=folder, stdout=subprocess.DEVNULL, check=True, timeout=PATIENCE
        )
        with subprocess.Popen(
            [*as_owner, programs / "postgres", "-D", folder, "-h", "", "-k", folder, "--log_min_messages=fatal"],
            cwd=folder,
        ) as server:
            try:
                with eventually("PostgreSQL is ready", connect) as connection:
                    yield connection
            finally:
                server.send_signal(signal.SIGQUIT)


def ask_celery(name, pool):
    """Starts two tasks at once that want the same lock."""
    with tempfile.TemporaryDirectory() as folder:
        redis = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/redis", "--dir", folder]
        worker = [sys.executable, "-m", "celery", "-A", "shop:celery", "worker", "-P", pool, "-c", "2"]
        broker = f"redis+socket://{folder}/redis"
        with running(redis):
            eventually("Redis listens", Path(folder, "redis").exists)
            with running([*worker, "--without-mingle", "--without-gossip"], BROKER=broker):
                with Celery(broker=broker, backend=broker, set_as_current=False) as celery:
                    tasks = [celery.send_task("hold", [name]) for _ in range(2)]
                    return [task.get(timeout=2 * PATIENCE) for task in tasks]


def run(*command):
    done = subprocess.run(
        [sys.executable, *command], cwd=STACKS, env=variables(), capture_output=True, text=True, timeout=2 * PATIENCE
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


class Servers(unittest.TestCase):
    def check_holds(self, ask, cases, queries=(1, 1)):
        """Each stack must have held the lock twice, one after the other, and each time for longer than its TTL."""
        with ThreadPoolExecutor(len(cases)) as pool:
            results = {name: pool.submit(ask, name, case) for name, case in cases.items()}
        for name, result in results.items():
            with self.subTest(name):
                first, second = sorted(result.result(), key=lambda hold: hold["token"])
                self.assertLess(first["ended"], second["began"])
                for hold in (first, second):
                    self.assertGreater(hold["ended"] - hold["began"], TTL)
                    self.assertEqual(tuple(hold.get("queries", ())), queries)

    def test_lock_works_in_fastapi_with_uvloop(self):
        self.check_holds(ask_web_server, {"fastapi": UVICORN}, queries=())

    def test_fastapi_reports_a_loss_unless_the_route_blocks_and_the_lock_is_in_a_dependency(self):
        statuses = {
            "invoices": 500,
            "invoices-with-a-dependency": 500,
            "blocking": 500,
            "blocking-with-a-dependency": 200,
        }
        with web_server(UVICORN) as url, ThreadPoolExecutor() as pool:
            for route, status in statuses.items():
                response = pool.submit(httpx.post, f"{url}/{route}", timeout=PATIENCE, trust_env=False)
                [holder] = eventually("the route has the lock", lambda: node.client().holders("invoices"))
                revoke(node, holder["lease_id"])
                self.assertEqual(response.result().status_code, status, route)

    def test_atomic_requests_loses_an_update_unless_the_view_commits_before_the_release(self):
        with postgresql() as database, web_server(f"{GUNICORN} bank --threads 2", DATABASE=database.info.host) as url:
            database.execute("CREATE TABLE account (name text, balance int DEFAULT 0, fence bigint DEFAULT 0)")
            for form in ("right", "wrong"):
                database.execute("INSERT INTO account VALUES (%s)", [form])
                self.assertEqual(ask_twice(f"{url}/{form}/{form}"), [{"accepted": True}] * 2)
            self.assertEqual(
                dict(list(database.execute("SELECT name, balance FROM account"))), {"right": 2, "wrong": 1}
            )

    def test_lock_works_in_django_with_gunicorn(self):
        workers = {
            "sync": "--workers 2",
            "preload": "--workers 2 --preload",
            "gthread": "--threads 2",
            "gevent": "--worker-class gevent",
            "preload-gevent": "--worker-class gevent --preload",
        }
        gunicorn = f"{GUNICORN} shop"
        self.check_holds(ask_web_server, {name: f"{gunicorn} {options}" for name, options in workers.items()})

    def test_lock_works_in_django_with_celery(self):
        self.check_holds(ask_celery, {f"celery-{pool}": pool for pool in ("prefork", "threads", "gevent")})


class Tools(unittest.TestCase):
    def test_lock_is_lost_while_a_call_blocks_gevent(self):
        self.assertEqual(run("blocked_gevent.py"), "False\n")

    def test_lock_is_lost_while_a_call_keeps_the_gil_but_not_in_another_process(self):
        self.assertEqual(run("kept_gil.py").split(), ["True", "False"])

    def test_lock_is_renewed_if_gevent_patches_after_the_first_lock(self):
        self.assertEqual(run("late_gevent.py"), "renewed\n")

    def test_500_locks_survive_four_threads_that_compute(self):
        self.assertEqual(run("computing.py"), "500\n")

    def test_lock_ignores_frozen_time(self):
        with ThreadPoolExecutor() as pool:
            printed = list(pool.map(run, ["frozen_time.py"] * 2, ["freezegun", "time-machine"]))
        self.assertEqual(printed, ["renewed\n"] * 2)

    def test_lock_has_spans_for_wait_and_hold(self):
        spans = json.loads(run("traced.py"))
        [caller] = (span["context"]["span_id"] for span in spans if span["name"] == "caller")
        ours = {
            (span["name"], *span["attributes"]["palisade.locks"], span["attributes"]["palisade.outcome"]): span
            for span in spans
            if span["name"].startswith("palisade.")
        }
        waits = [("palisade.wait", name, "acquired") for name in ("threads", "asyncio", "lost")]
        holds = [("palisade.hold", name, "released") for name in ("threads", "asyncio")]
        self.assertEqual(
            {*ours}, {*waits, *holds, ("palisade.wait", "threads", "failed"), ("palisade.hold", "lost", "lost")}
        )
        for (*_, outcome), span in ours.items():
            self.assertEqual(span["parent_id"], caller)
            self.assertEqual(span["status"]["status_code"], "ERROR" if outcome == "lost" else "UNSET")
            self.assertEqual("palisade.fencing_token" in span["attributes"], outcome != "failed")

        def parents(path):
            return {span["parent_id"] for span in spans if path in str(span["attributes"])}

        self.assertEqual(parents("/v1/acquire"), {*(ours[wait]["context"]["span_id"] for wait in waits), f"0x{2:016x}"})
        self.assertEqual(parents("/v1/renew"), {None})


if __name__ == "__main__":
    unittest.main()
