"""Work that the client has cancelled or stopped waiting for may run on in a thread, so it gets its stop time."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import unittest
from concurrent.futures import Future
from typing import Any

import palisade
import test_testing
from cluster import PATIENCE, eventually
from palisade import _keeper
from palisade._background import now
from palisade.testing import FakeCluster

setUpModule = test_testing.setUpModule
# Nothing but the client's revocation frees these locks.
OPTIONS: dict[str, Any] = {"ttl": 3600, "stop_time": 600}
EXITS = """
import asyncio, contextlib, sys, palisade
async def main():
    with contextlib.suppress(palisade.LockLost):
        async with palisade.AsyncClient(sys.argv[1]).lock(sys.argv[2], ttl=3600, maximum_hold=0.01, stop_time=3.5):
            await asyncio.Event().wait()
asyncio.run(main())
"""


class CutShort(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.name = self.id()
        self.client = test_testing.node.client(timeout=PATIENCE)
        self.async_client = test_testing.node.async_client(timeout=PATIENCE)

    def lose(self, lock: Any) -> None:
        """The lease lives on in the cluster, as after failed renewals."""
        self.lease, self.token = lock._lease, lock.token
        self.lease.deadline = 0
        self.lease._keeper.check_by(0)

    async def work(self, lock: palisade.AsyncLock) -> None:
        self.lose(lock)
        await asyncio.Event().wait()

    def assert_freed_after_the_stop_time(self) -> None:
        eventually("no revocation is on its way", lambda: not _keeper._ending)
        self.assertEqual(self.client.fence(self.name, self.token), "current")
        self.lease.options.stop_time = 0
        eventually("it is freed", lambda: self.client.fence(self.name, self.token) == "superseded")

    async def test_each_form_raises_at_once_and_frees_the_lock_after_the_stop_time(self) -> None:
        async def block() -> None:
            async with self.async_client.lock(self.name, **OPTIONS) as lock:
                await self.work(lock)

        async def run() -> None:
            lock = await self.async_client.lock(self.name, **OPTIONS).acquire()
            try:
                await lock.run(self.work(lock))
            finally:
                await lock.release()

        def job() -> Any:
            return self.async_client.once(self.name, "v7", self.work, **OPTIONS)

        for form in (block, run, job, self.async_client.with_lock(self.name, **OPTIONS)(self.work)):
            with self.subTest(form.__name__):
                with self.assertRaises(palisade.LockLost):
                    await form()
                self.assert_freed_after_the_stop_time()

    async def test_inner_lock_gets_the_stop_time_if_an_outer_one_is_lost(self) -> None:
        async def work(outer: palisade.AsyncLock) -> None:
            async with self.async_client.lock(self.name, **OPTIONS) as inner:
                self.lose(outer)
                self.lease, self.token = inner._lease, inner.token
                await asyncio.Event().wait()

        for run in (work, lambda outer: outer.run(work(outer))):
            with self.assertRaises(palisade.LockLost):
                async with self.async_client.lock(f"{self.name}/outer", stop_time=0) as outer:
                    await run(outer)
            self.assert_freed_after_the_stop_time()

    async def test_other_cancellation_frees_the_lock_at_once(self) -> None:
        with self.assertRaises(TimeoutError):
            async with asyncio.timeout(None) as timeout, self.async_client.lock(self.name, **OPTIONS):
                timeout.reschedule(0)
                await asyncio.Event().wait()
        self.assertEqual(self.client.holders(self.name), [])

    async def test_next_term_of_a_leader_begins_after_the_stop_time(self) -> None:
        async def lead(lock: palisade.AsyncLock) -> None:
            began.append(now())
            if len(began) == 1:
                await self.work(lock)

        began: list[float] = []
        await self.async_client.lead(self.name, lead, ttl=3600)
        self.assertGreaterEqual(began[1], self.lease._reported_at + 1)

    def test_returned_work_that_still_runs_gets_the_stop_time(self) -> None:
        (endless := Future[None]()).set_running_or_notify_cancel()
        call = self.client.with_lock(self.name, **OPTIONS)(lambda lock: self.lose(lock) or endless)
        self.assertRaises(palisade.LockLost, call)
        self.assert_freed_after_the_stop_time()

    async def test_work_that_has_ended_by_itself_needs_no_stop_time(self) -> None:
        reported = asyncio.Event()
        lock = await self.async_client.lock(self.name, lost=lambda _: reported.set(), **OPTIONS).acquire()
        self.lose(lock)
        await reported.wait()
        with self.assertRaises(palisade.LockLost):
            await lock.release()
        with self.assertRaises(palisade.LockLost):
            async with self.async_client.lock(self.name, timeout=PATIENCE, **OPTIONS) as lock:
                self.lose(lock)
        eventually("it is freed", lambda: not self.client.holders(self.name))

    async def test_close_does_not_wait_for_a_lease_that_is_gone(self) -> None:
        cluster = FakeCluster()
        async with asyncio.timeout(PATIENCE), cluster.async_client() as client:
            with self.assertRaises(palisade.LockLost):
                async with client.lock("a", **OPTIONS):
                    cluster.lose("a")
                    await asyncio.Event().wait()

    async def test_close_and_exit_wait_for_the_stop_time_and_the_revocation(self) -> None:
        with self.assertRaises(palisade.LockLost):
            async with self.async_client.lock(self.name, ttl=3600, stop_time=_keeper.LONGEST_END + 0.5) as lock:
                await self.work(lock)
        await self.async_client.close()
        self.assertEqual(self.client.holders(self.name), [])
        command = [sys.executable, "-c", EXITS, test_testing.node.endpoint, self.name]
        subprocess.run(command, check=True, timeout=PATIENCE)
        self.assertEqual(self.client.holders(self.name), [])


if __name__ == "__main__":
    unittest.main()
