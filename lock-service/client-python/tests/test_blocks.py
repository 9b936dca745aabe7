"""The body of `async with` is cancelled when its lock is lost."""

from __future__ import annotations

import asyncio
import contextlib
import unittest
from collections.abc import AsyncIterator

import palisade
from cluster import PATIENCE, eventually
from palisade.testing import FakeCluster


class Blocks(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.cluster, self.steps = FakeCluster(), list[str]()
        self.client = self.cluster.async_client(timeout=PATIENCE)

    async def lose(self, *names: str) -> None:
        """Its clean-up needs the loop, and so shows a second cancellation."""
        for name in names:
            self.cluster.lose(name)
        try:
            await asyncio.sleep(PATIENCE)
            self.fail("it was not cancelled")
        finally:
            await asyncio.sleep(0.05)
            self.steps.append("cleaned up")

    def report_loss(self, *locks: palisade.AsyncLock) -> None:
        """Blocks the loop until the reports are in its queue."""
        for lock in locks:
            self.cluster.lose(lock.name)
        eventually("they are reported", lambda: not any(it._lease.secret in self.leases() for it in locks))

    def leases(self) -> list[str]:
        return list(self.client._cluster.local.keeper.leases)

    @contextlib.asynccontextmanager
    async def assert_lost(self, name: str = "a") -> AsyncIterator[None]:
        with self.assertRaisesRegex(palisade.LockLost, f"^{name}: .*revoked"):
            yield
        await asyncio.sleep(0.01)  # A stray cancellation would arrive here.
        self.assertEqual(asyncio.current_task().cancelling(), 0)

    async def test_each_form_ends_with_lock_lost(self) -> None:
        @contextlib.asynccontextmanager
        async def dependency() -> AsyncIterator[None]:
            async with self.client.lock("a"):
                yield

        async with self.assert_lost(), self.client.lock("a"):
            await self.lose("a")
        async with self.assert_lost(), await asyncio.shield(self.client.lock("a").acquire()):
            await self.lose("a")
        async with self.assert_lost(), dependency():
            await self.lose("a")
        async with self.assert_lost(), contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(self.client.lock("a"))
            await self.lose("a")
        async with self.assert_lost(), self.client.lock("a"), asyncio.TaskGroup() as group:
            group.create_task(self.lose("a"))
        async with self.assert_lost(), self.client.lock("a") as lock:
            await asyncio.gather(lock.run(self.lose("a")))
        async with self.assert_lost(), self.client.lock("a"):
            with contextlib.suppress(asyncio.CancelledError):
                await self.lose("a")
        self.assertEqual(self.steps, ["cleaned up"] * 7)

    async def test_outermost_lost_lock_ends_nested_blocks(self) -> None:
        async with self.assert_lost("a"), self.client.lock("a"), self.client.lock("b"):
            await self.lose("a")
        await asyncio.to_thread(eventually, "the inner lock is freed", lambda: not self.cluster.is_held("b"))
        async with self.client.lock("a"), self.assert_lost("b"), self.client.lock("b"):
            await self.lose("b")
        async with self.assert_lost("a"), self.client.lock("a") as outer, self.client.lock("b") as inner:
            self.report_loss(inner, outer)
            await self.lose()

    async def test_error_of_the_clean_up_comes_first(self) -> None:
        async def fail() -> None:
            try:
                await self.lose("a")
            finally:
                raise KeyError

        with self.assertRaises(ExceptionGroup):
            async with self.client.lock("a"), asyncio.TaskGroup() as group:
                group.create_task(fail())
        await asyncio.sleep(0.01)
        self.assertEqual(asyncio.current_task().cancelling(), 0)

    async def test_cancellation_from_outside_stays_one(self) -> None:
        async def hold() -> None:
            async with self.client.lock("a") as lock:
                self.report_loss(lock)
                asyncio.get_running_loop().call_soon(task.cancel)
                await self.lose()

        task = asyncio.ensure_future(hold())
        with self.assertRaises(asyncio.CancelledError):
            await task

    async def test_late_report_cancels_nothing_after_the_block_or_a_release(self) -> None:
        async with self.assert_lost(), self.client.lock("a") as lock:
            self.report_loss(lock)
        async with self.client.lock("a") as lock:
            self.report_loss(lock)
            async with self.assert_lost():
                await lock.release()

    async def test_body_can_catch_the_lock_lost_of_run(self) -> None:
        async with self.assert_lost(), self.client.lock("a") as lock:
            async with self.assert_lost():
                await lock.run(self.lose("a"))
            self.steps.append("handled")
        self.assertEqual(self.steps, ["cleaned up", "handled"])

    async def test_timeout_around_run_does_not_hide_the_loss(self) -> None:
        async def work() -> None:
            try:
                await self.lose("a")
            finally:
                timeout.reschedule(0)
                await asyncio.sleep(PATIENCE)

        async with self.assert_lost(), self.client.lock("a") as lock:
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(None) as timeout:
                    await lock.run(work())
            await self.lose()

    async def test_task_that_only_ends_the_block_is_not_cancelled(self) -> None:
        async with self.assert_lost(), contextlib.AsyncExitStack() as stack:
            self.report_loss(await asyncio.ensure_future(stack.enter_async_context(self.client.lock("a"))))
            await asyncio.sleep(0.01)
            self.steps.append("went on")
        self.assertEqual(self.steps, ["went on"])


if __name__ == "__main__":
    unittest.main()
