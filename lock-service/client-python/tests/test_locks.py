"""What a lock promises, on a real cluster."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import logging
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.request
from pathlib import Path
from unittest import mock

import palisade
from cluster import PALISADED, PATIENCE, SHORT_TTL, Cluster, eventually, get
from palisade import _background, _lease
from palisade.testing import TestNode

node: TestNode


def setUpModule() -> None:
    global node
    node = TestNode()
    unittest.addModuleCleanup(node.close)


def view(name: str) -> dict[str, list[dict[str, object]]]:
    found: dict[str, list[dict[str, object]]] = get(f"{node.endpoint}/v1/locks?name={name}")
    return found


def revoke(node: TestNode, lease_id: object) -> None:
    """Ends a lease as an administrator does."""
    body = json.dumps({"lease_id": lease_id, "now": True}).encode()
    request = urllib.request.Request(f"{node.endpoint}/v1/leases/revoke", body, {"content-type": "application/json"})
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).close()


def program(text: str, *options: str) -> subprocess.Popen[bytes]:
    """Another process that uses the client."""
    source = str(Path(palisade.__file__).parent.parent)
    lines = [
        "import signal, sys",
        # A process that a shell starts in the background ignores SIGINT, so restore the default handler.
        "signal.signal(signal.SIGINT, signal.default_int_handler)",
        f"sys.path.insert(0, {source!r})",
        "import palisade",
        f"client = palisade.Client({node.endpoint!r})",
        text,
    ]
    command = [sys.executable, *options, "-c", "\n".join(lines)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


class Locks(unittest.TestCase):
    def setUp(self) -> None:
        self.client = palisade.Client(node.endpoint, owner="tests", timeout=PATIENCE)
        self.name = self.id().rpartition(".")[2]

    def test_each_lock_of_a_request_has_its_own_mode(self) -> None:
        a, b = f"{self.name}/a", f"{self.name}/b"
        with self.client.lock(a, shared=True), self.client.lock(b, {"name": a, "mode": "shared"}, timeout=0) as both:
            self.assertEqual(list(both.tokens), [b, a])

    def test_a_loss_is_reported_by_the_callback_by_every_use_and_at_the_end(self) -> None:
        reported: list[palisade.LockLost] = []
        with self.assertRaises(palisade.LockLost):
            with self.client.lock(self.name, ttl=SHORT_TTL, lost=reported.append) as lock:
                lease = view(self.name)["holders"][0]["lease_id"]
                revoke(node, lease)
                eventually("the loss is reported", lambda: reported)
                self.assertFalse(lock.held)
                with self.assertRaisesRegex(palisade.LockLost, "its lease expired or was revoked"):
                    _ = lock.token
        with self.assertRaises(ZeroDivisionError):
            with self.client.lock(self.name) as lock:
                lock._lease._loss = "an error of the work comes first"
                _ = 1 / 0

    def test_a_process_that_stood_still_is_refused_at_its_first_use_and_for_good(self) -> None:
        lock = self.client.lock(self.name).acquire()
        later = _background.now() + 20
        with mock.patch.object(_lease, "now", lambda: later):
            with self.assertRaisesRegex(palisade.LockLost, "in time: this process was paused for") as caught:
                lock.check()
        self.assertEqual(pickle.loads(pickle.dumps(caught.exception)).loss_cause, "paused")
        with self.assertRaises(palisade.LockLost):
            _ = lock.token
        with self.assertRaises(palisade.LockLost):
            lock.release()
        eventually("it is freed all the same", lambda: not view(self.name)["holders"])

    def test_a_forked_child_neither_renews_nor_releases_nor_uses_the_locks_of_its_parent(self) -> None:
        lock = self.client.lock(self.name).acquire()
        child = os.fork()
        if child == 0:
            answers = []
            for use in (lock.check, lock.release):
                try:
                    use()
                    answers.append("done")
                except palisade.LockLost as error:
                    answers.append("parent" if "parent process" in str(error) else str(error))
            with self.client.lock(f"{self.name}/child") as own:  # the client itself works in the child
                os._exit(0 if answers == ["parent", "parent"] and own.held else 1)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertGreater(lock.check(), 0)
        self.assertEqual(len(view(self.name)["holders"]), 1)
        lock.release()

    def test_a_fork_after_a_lock_causes_no_warning(self) -> None:
        text = f"import os\nwith client.lock({self.name!r}):\n    pass\nif os.fork():\n    os.wait()"
        printed, _ = program(text, "-W", "always").communicate(timeout=PATIENCE)
        self.assertEqual(printed, b"")

    def test_a_waiter_leaves_the_queue_when_it_is_interrupted_or_at_the_latest_after_its_ttl(self) -> None:
        with self.client.lock(self.name):
            for number, ttl in ((signal.SIGINT, 3600), (signal.SIGKILL, SHORT_TTL)):
                waiter = program(f"client.lock({self.name!r}, ttl={ttl}).acquire()")
                self.addCleanup(waiter.kill)
                eventually("it waits", lambda: view(self.name)["queue"])
                waiter.send_signal(number)
                waiter.communicate(timeout=PATIENCE)
                eventually("it has left the queue", lambda: not view(self.name)["queue"])

    def test_the_end_of_a_program_frees_the_lock_of_a_generator(self) -> None:
        text = f"def work():\n    with client.lock({self.name!r}):\n        yield\nwork = work()\nnext(work)"
        printed, _ = program(text).communicate(timeout=PATIENCE)
        self.assertEqual((printed, view(self.name)["holders"]), (b"", []))

    def test_wrong_arguments_are_refused_before_anything_is_sent(self) -> None:
        self.assertRaises(ValueError, palisade.Client, "")
        with self.assertRaisesRegex(ValueError, "use 2.7 s or more"):
            self.client.lock(self.name, ttl=2)
        for wrong_name in (["a", "b"], 15):
            with self.assertRaisesRegex(TypeError, "not a lock name"):
                self.client.lock("a", wrong_name)  # type: ignore[arg-type]
        with self.assertRaisesRegex(ValueError, "either shared or has permits"):
            self.client.lock(self.name, shared=True, limit=2)
        with self.assertRaisesRegex(ValueError, "no access token"):
            palisade.Client("http://a", token="a\nb")
        lock = self.client.lock(self.name)
        with lock, self.assertRaisesRegex(RuntimeError, "single-use"):
            lock.acquire()

    def test_lock_names_a_time_that_is_not_a_number(self) -> None:
        for option in ("ttl", "timeout", "minimum_hold", "maximum_hold", "stop_time"):
            with self.assertRaisesRegex(TypeError, f"^{option} must be a number of seconds, not '15'"):
                self.client.lock(self.name, **{option: "15"})  # type: ignore[arg-type]

    def test_a_wrong_call_never_frees_a_lock(self) -> None:
        wrong: list[type[BaseException]] = []

        def use_as_if_it_were_free(lock: palisade.Lock) -> None:
            try:
                try:
                    lock.acquire()
                finally:
                    lock.release()
            except RuntimeError as error:
                wrong.append(type(error))

        with self.client.lock(self.name, ttl=SHORT_TTL) as lock:
            for call in (lock.acquire, lock.__enter__):
                with self.assertRaisesRegex(RuntimeError, "single-use"):
                    call()
            other = threading.Thread(target=use_as_if_it_were_free, args=(lock,))
            other.start()
            other.join()
            self.assertEqual(wrong, [RuntimeError])
            first = lock._lease.deadline
            eventually("it is still renewed", lambda: lock._lease.deadline > first)
            self.assertEqual(view(self.name)["holders"][0]["token"], lock.token)
        lock.release()  # a second time
        self.assertEqual(view(self.name)["holders"], [])
        with self.client.lock(self.name) as holder:
            waiter = self.client.lock(self.name)
            thread = threading.Thread(target=waiter.acquire)
            thread.start()
            eventually("it waits", lambda: view(self.name)["queue"])
            with self.assertRaisesRegex(palisade.LockLost, f"{self.name}: .* has not been acquired"):
                waiter.release()
            holder.release()
            thread.join()
            waiter.release()

    def test_a_forgotten_lock_stays_held_and_is_logged(self) -> None:
        with self.assertLogs("palisade", "WARNING") as logs:
            self.client.lock(self.name, ttl=SHORT_TTL).acquire()
            eventually("it is logged", lambda: logs.records)
        self.assertIn(f"{self.name} was leaked without a release", logs.output[0])
        time.sleep(SHORT_TTL + 2)
        self.assertTrue(view(self.name)["holders"])

    def test_a_block_without_its_end_frees_the_lock(self) -> None:
        lock = self.client.lock(self.name, ttl=3600)
        # This is how `with` begins. An interruption can keep Python from calling `__exit__`.
        end = lock.__exit__
        lock.__enter__()
        del lock, end
        eventually("it is free", lambda: not view(self.name)["holders"])

    def test_a_finalizer_in_the_background_thread_frees_a_lock(self) -> None:
        refused: list[str] = []

        def finalize(lock: palisade.Lock) -> None:
            try:
                self.client.holders(self.name)
            except RuntimeError as error:
                refused.append(str(error))
            lock.release()

        lock = self.client.lock(self.name).acquire()
        _background.start(lambda: finalize(lock))
        eventually("it is free", lambda: refused and not view(self.name)["holders"])
        self.assertIn("finalizer", refused[0])

    def test_a_log_handler_that_hangs_stops_no_renewal(self) -> None:
        handler, log = logging.StreamHandler(io.StringIO()), logging.getLogger("palisade")
        log.addHandler(handler)
        self.addCleanup(log.removeHandler, handler)
        reported: list[palisade.LockLost] = []
        with self.client.lock(self.name, ttl=SHORT_TTL) as lock:
            handler.acquire()  # An interrupted caller can leave it like this.
            try:
                other = self.client.lock(f"{self.name}/other", lost=reported.append).acquire()
                revoke(node, view(f"{self.name}/other")["holders"][0]["lease_id"])
                eventually("a loss is reported, and logged", lambda: reported and not other.held)
                first = lock._lease.deadline
                eventually("the lock is renewed", lambda: lock._lease.deadline > first)
            finally:
                handler.release()

    def test_errors_survive_pickling(self) -> None:
        with self.client.lock(self.name), self.assertRaises(palisade.LockHeld) as held:
            self.client.lock(self.name, timeout=0).acquire()
        for error in (held.exception, palisade.Unavailable("why", True), palisade.LockLost("why")):
            copy = pickle.loads(pickle.dumps(error))
            self.assertEqual((type(copy), str(copy), vars(copy)), (type(error), str(error), vars(error)))

    def test_a_watch_ends_when_it_is_closed_or_deleted(self) -> None:
        with self.client.lock(self.name):
            pass
        deleted, closed = (self.client.watch(self.name, after="1.0") for _ in range(2))
        self.assertEqual(next(deleted), next(closed))
        del deleted
        with contextlib.closing(closed):
            pass
        self.assertEqual(list(closed), [])
        self.assertIsNone(closed._connection)

    def test_close_ends_a_watch_of_another_thread(self) -> None:
        events = self.client.watch(self.name)
        reader = threading.Thread(target=lambda: self.assertEqual(list(events), []))
        reader.start()
        eventually("it waits", lambda: events._connection)
        events.close()
        reader.join(5)
        self.assertFalse(reader.is_alive())

    def test_the_name_of_the_host_can_have_any_bytes(self) -> None:
        lines = [
            "import socket, sys",
            r"socket.gethostname = lambda: 'caf\udce9'",
            f"sys.path.insert(0, {str(Path(palisade.__file__).parent.parent)!r})",
            "import palisade",
            f"client = palisade.Client({node.endpoint!r})",
            f"with client.lock({self.name!r}):",
            f"    print(ascii(client.holders({self.name!r})[0]['owner'][:4]))",
        ]
        printed = subprocess.check_output([sys.executable, "-c", "\n".join(lines)])
        self.assertEqual(printed, b"'caf\\ufffd'\n")


class AsyncLocks(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.client = palisade.AsyncClient(node.endpoint, timeout=PATIENCE)
        self.name = self.id().rpartition(".")[2]

    async def test_a_watch_goes_on_after_a_timeout_and_misses_nothing(self) -> None:
        events = self.client.watch(self.name, after="1.0").__aiter__()
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(events.__anext__(), 0.5)
        types: list[str] = []
        async with self.client.lock(self.name):
            pass
        while len(types) < 2:
            with contextlib.suppress(TimeoutError):
                types.append((await asyncio.wait_for(events.__anext__(), 0.002 if len(types) % 2 else 1))["type"])
        self.assertEqual(types, ["granted", "released"])

    async def test_aclose_ends_a_watch_of_another_task(self) -> None:
        events = self.client.watch(self.name)
        reader = asyncio.ensure_future(events.__anext__())
        await asyncio.to_thread(eventually, "it waits", lambda: events._connection)
        await events.aclose()
        with self.assertRaises(StopAsyncIteration):
            await asyncio.wait_for(reader, 5)

    async def test_a_cancelled_waiter_leaves_the_queue(self) -> None:
        async with self.client.lock(self.name):
            waiter = asyncio.ensure_future(self.client.lock(self.name).acquire())
            while not view(self.name)["queue"]:
                await asyncio.sleep(0.02)
            waiter.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await waiter
            self.assertEqual(view(self.name)["queue"], [])

    async def test_a_wrong_call_never_frees_a_lock(self) -> None:
        async def use_as_if_it_were_free() -> None:
            try:
                await lock.acquire()
            finally:
                await lock.release()

        async with self.client.lock(self.name) as lock:
            with self.assertRaisesRegex(RuntimeError, "single-use"):
                await lock.acquire()
            with self.assertRaisesRegex(RuntimeError, "another thread or task holds this lock"):
                await asyncio.ensure_future(use_as_if_it_were_free())
            self.assertEqual(view(self.name)["holders"][0]["token"], lock.token)

    async def test_all_work_has_stopped_before_the_lock_is_released(self) -> None:
        stopped: list[bool] = []

        async def work() -> None:
            for _ in range(3):  # It needs a while to stop.
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.2 if stopped else 60)
                stopped.append(lock.held)

        async def both() -> None:
            async with lock:
                await asyncio.gather(lock.run(work()), lock.run(work()))

        lock = self.client.lock(self.name)
        task = asyncio.ensure_future(both())
        while not lock.held:
            await asyncio.sleep(0.02)
        await asyncio.sleep(0.1)
        for _ in range(2):
            task.cancel()
            await asyncio.sleep(0.05)
        with self.assertRaises(asyncio.CancelledError):
            await task
        self.assertEqual(stopped, [True] * 6)

    async def test_a_blocked_loop_keeps_its_locks(self) -> None:
        async with self.client.lock(self.name, ttl=SHORT_TTL) as lock:
            first = lock._lease.deadline
            eventually("it is renewed while this blocks", lambda: lock._lease.deadline > first)

    async def test_work_is_cancelled_when_the_lock_is_lost(self) -> None:
        reported: list[palisade.LockLost] = []
        stopped: list[bool] = []

        async def work() -> None:
            try:
                await asyncio.sleep(60)
            finally:
                stopped.append(True)

        lock = await self.client.lock(self.name, ttl=SHORT_TTL, lost=reported.append).acquire()
        lease = view(self.name)["holders"][0]["lease_id"]
        revoke(node, lease)
        with self.assertRaises(palisade.LockLost):
            await lock.run(work())
        self.assertEqual((len(reported), stopped), (1, [True]))


class Security(unittest.TestCase):
    def test_https_needs_the_authority_and_a_cluster_with_tokens_one_of_them(self) -> None:
        folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, folder)

        def do(*command: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True)

        # Use openssl's defaults. Python's strict checks would reject such a CA.
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
        do("openssl", "req", "-x509", *key, "-subj", "/CN=API", "-keyout", "ca.key", "-out", "ca.crt")
        do("openssl", "req", *key, "-subj", "/CN=a", "-keyout", "a.key", "-out", "a.csr")
        (folder / "a.ext").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\n")
        issue = ["-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-extfile", "a.ext"]
        do("openssl", "x509", "-req", "-in", "a.csr", *issue, "-out", "a.crt")
        made = do(PALISADED, "token", "--name", "billing", "--role", "lock", "--prefixes", "billing/")
        (folder / "tokens.toml").write_text(made.stdout)
        token = made.stderr.split()[-1]
        files = {"--auth-file": "tokens.toml", "--http-cert": "a.crt", "--http-key": "a.key"}
        options = [word for option, file in files.items() for word in (option, folder / file)]
        with contextlib.closing(Cluster(1, options=options)) as secured:
            url, ca = secured.urls[0].replace("127.0.0.1", "localhost"), str(folder / "ca.crt")
            with palisade.Client(url, token=token, ca=ca, timeout=PATIENCE).lock("billing/a") as lock:
                self.assertGreater(lock.token, 0)
                with self.assertRaisesRegex(palisade.Refused, "forbidden"):
                    palisade.Client(url, token=token, ca=ca).lock("other").acquire()
            with self.assertRaisesRegex(palisade.Refused, "unauthenticated"):
                palisade.Client(url, ca=ca).lock("billing/a").acquire()
            with self.assertRaisesRegex(palisade.Unavailable, "name the CA"):
                palisade.Client(url, timeout=2).lock("billing/a").acquire()
            with self.assertRaisesRegex(palisade.Unavailable, "connection was closed|perhaps the node serves https"):
                palisade.Client(url.replace("https:", "http:"), timeout=2).lock("billing/a").acquire()


if __name__ == "__main__":
    unittest.main()
