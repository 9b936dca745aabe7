"""An application may learn of a loss only when its release returns, so a release must not wait for the network."""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent import futures
from pathlib import Path
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE, SHORT_TTL, eventually
from palisade import _call, _keeper, _lease, _tasks, _threads
from palisade._request import lease_id
from test_retries import GRANT, OVERLOADED, Nodes, Request

# A release that waits for the network takes this long here, so that a busy machine cannot be mistaken for one.
LONG = 5 * PATIENCE
TTL = 3600
REVOKE = "/v1/leases/revoke"


class Releases(unittest.TestCase):
    def setUp(self) -> None:
        self.recovery = threading.Event()
        self.nodes = Nodes(self, 1, self.answer)
        self.addCleanup(self.recovery.set)
        self.client = palisade.Client(self.nodes.urls, timeout=LONG)
        self.async_client = palisade.AsyncClient(self.nodes.urls, timeout=LONG)
        self.patch(_lease, "LONGEST_RELEASE", LONG)
        self.patch(_call, "ATTEMPT", LONG)

    def patch(self, module: object, name: str, value: object) -> None:
        patch = mock.patch.object(module, name, value)
        patch.start()
        self.addCleanup(patch.stop)

    def answer(self, _: int, path: str, body: Request) -> Any:
        """Grants each lock, and responds to nothing else until the recovery."""
        grant = {**GRANT, "ttl_ms": TTL * 1000, "renew_after_ms": TTL * 1000}
        if path == "/v1/start":
            ids = {"lease_id": lease_id(body["lease"]), "request_id": body["request_id"], "position": "1.0"}
            hold = {"locks": [{"lock": "a", "token": 7}], "attempt": 1 if "once" in body else None}
            return 200, json.dumps({**grant, **ids, **hold, "remaining_ms": grant["ttl_ms"]}).encode()
        if path != "/v1/acquire":
            self.recovery.wait(LONG)
        return 200, grant

    @contextlib.contextmanager
    def assert_prompt(self) -> Iterator[None]:
        """The block must not wait for the nodes, which must still get a revocation."""
        began, earlier = time.monotonic(), len(self.nodes.bodies(REVOKE))
        yield
        self.assertLess(time.monotonic() - began, PATIENCE)
        eventually("the lease is revoked", lambda: len(self.nodes.bodies(REVOKE)) > earlier)

    def test_each_way_to_hold_a_lock_reports_its_loss_at_once(self) -> None:
        def work(lock: Any) -> None:
            eventually("it is lost", lambda: not lock.held)

        async def work_in_task(lock: Any) -> None:
            work(lock)

        def block() -> None:
            with self.client.lock("a", **options) as lock:
                work(lock)

        async def block_in_task() -> None:
            async with self.async_client.lock("a", **options) as lock:
                work(lock)

        # If the keeper noticed the loss before the work does, it would cancel the work, and wait for the stop time.
        self.patch(_lease.Lease, "poll", lambda *_: math.inf)
        # The long stop time keeps the client from revoking the lease by itself.
        options: Any = {"ttl": TTL, "maximum_hold": 0.01, "stop_time": 2 * LONG}
        calls: dict[str, Callable[[], object]] = {
            "with": block,
            "with_lock": self.client.with_lock("a", **options)(work),
            "once": lambda: self.client.once("a", "v7", work, **options),
            "record": lambda: self.client.record("a", work, **options),
            "async with": lambda: asyncio.run(block_in_task()),
            "async with_lock": lambda: asyncio.run(self.async_client.with_lock("a", **options)(work_in_task)()),
            "async once": lambda: asyncio.run(self.async_client.once("a", "v7", work_in_task, **options)),
        }
        for name, call in calls.items():
            with self.subTest(name), self.assert_prompt():
                self.assertRaisesRegex(palisade.LockLost, "maximum hold", call)

    def test_release_of_a_held_lock_waits_for_its_confirmation(self) -> None:
        lock = self.client.lock("a", ttl=TTL).acquire()
        with futures.ThreadPoolExecutor() as pool:
            release = pool.submit(lock.release)
            eventually("it is sent", lambda: self.nodes.bodies(REVOKE))
            self.assertRaises(TimeoutError, release.result, 0.2)
            self.recovery.set()
            release.result(PATIENCE)

    def test_release_gives_up_by_the_deadline_even_if_other_releases_have_all_turns(self) -> None:
        async def release_in_task() -> None:
            async with self.async_client.lock("a", ttl=TTL) as lock:
                sent = len(self.nodes.bodies(REVOKE))
                other = asyncio.ensure_future((await self.async_client.lock("b", ttl=TTL).acquire()).release())
                await asyncio.to_thread(eventually, "it has the turn", lambda: self.nodes.bodies(REVOKE)[sent:])
                lock._lease.deadline = _lease.now() + SHORT_TTL
            other.cancel()

        for module in (_tasks, _threads):
            self.patch(module, "PARALLEL_REQUESTS", 1)
        self.client = palisade.Client(self.nodes.urls, timeout=LONG)
        with self.assert_prompt(), self.client.lock("a", ttl=TTL) as lock:
            threading.Thread(target=lambda: self.client.lock("b", ttl=TTL).acquire().release(), daemon=True).start()
            eventually("it has the turn", lambda: self.nodes.bodies(REVOKE))
            lock._lease.deadline = _lease.now() + SHORT_TTL
        with self.assert_prompt():
            asyncio.run(release_in_task())
        eventually("all four are revoked", lambda: len({it["lease"] for it in self.nodes.bodies(REVOKE)}) == 4)


class Ends(unittest.TestCase):
    def test_close_waits_while_releases_finish_and_logs_those_that_are_left(self) -> None:
        clock, counts = [0.0], iter([5, 4, 4, 3, 9, 3, 2])
        with (
            mock.patch.object(_keeper, "now", lambda: clock[0]),
            mock.patch.object(_keeper, "_unwanted_leases", lambda: [mock.Mock(stopped_at=0.0)] * next(counts)),
            self.assertLogs("palisade") as logs,
        ):
            for _ in _keeper.pauses_until_finished():
                clock[0] += 0.6 * _keeper.LONGEST_END
        self.assertEqual(list(counts), [2])
        self.assertIn("3 releases are not confirmed", "".join(logs.output))

    def test_child_of_multiprocessing_finishes_its_releases(self) -> None:
        def answer(_: int, path: str, body: Request) -> Any:
            return (503, {**OVERLOADED, "retry_after_ms": 500}) if len(nodes.bodies(REVOKE)) == 1 else (200, GRANT)

        program = Path(__file__).with_name("programs") / "release_in_child.py"
        for method in ("fork", "forkserver"):
            nodes = Nodes(self, 1, answer)
            subprocess.run([sys.executable, program, nodes.urls[0], method], check=True, timeout=PATIENCE)
            self.assertEqual(len(nodes.bodies(REVOKE)), 2, method)
