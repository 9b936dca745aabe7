"""Each function that runs work under a lock rejects a result that is unfinished work, and waits for it first."""

from __future__ import annotations

import asyncio
import collections
import subprocess
import sys
import threading
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE, eventually
from palisade import _results
from palisade.testing import FakeCluster

Make = Callable[[], object]


class Unfinished(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = FakeCluster()
        self.client, self.async_client = self.cluster.client(), self.cluster.async_client()
        # The client warns when it begins to wait. The tests go on from there.
        self.on_wait = self.enterContext(mock.patch.object(_results, "warn"))

    def calls(self, make: Make) -> Iterator[Make]:
        async def work(_: object = None) -> object:
            return make()

        async def run() -> object:
            async with self.async_client.lock("a") as lock:
                return await lock.run(work())

        yield self.client.with_lock("a")(make)
        yield lambda: asyncio.run(self.async_client.with_lock("a")(work)())
        yield lambda: asyncio.run(run())
        yield lambda: self.client.lead("a", lambda _: make())
        yield lambda: asyncio.run(self.async_client.lead("a", work))
        yield lambda: self.client.record("a", lambda _: make())
        yield lambda: asyncio.run(self.async_client.record("a", work))

    def test_lock_is_kept_until_running_work_has_ended(self) -> None:
        def finish_soon(end: Make) -> None:
            def finish() -> None:
                was_held.append(self.cluster.is_held("a"))
                end()

            self.on_wait.side_effect = lambda *_: threading.Timer(0.02, finish).start()

        def future() -> object:
            (running := Future[None]()).set_running_or_notify_cancel()
            finish_soon(lambda: running.set_result(None))
            return {"parts": collections.deque([running])}

        def thread() -> object:
            finish_soon((event := threading.Event()).set)
            (running := threading.Thread(target=event.wait, args=[PATIENCE], daemon=True)).start()
            return running

        def process() -> object:
            running = subprocess.Popen([sys.executable, "-Sc", "open(0).read()"], stdin=subprocess.PIPE)
            finish_soon(running.stdin.close)
            return running

        for make in (future, thread, process):
            for number, call in enumerate(self.calls(make)):
                with self.subTest(make.__name__, call=number):
                    was_held: list[bool] = []
                    self.assertRaisesRegex(TypeError, "instead of waiting for it: call its", call)
                    self.assertEqual((was_held, self.cluster.is_held("a")), ([True], False))

    def test_work_that_has_not_begun_is_cancelled(self) -> None:
        futures: list[Future[None]] = []
        for call in self.calls(lambda: futures.append(Future()) or futures):
            self.assertRaises(TypeError, call)
            self.assertTrue(futures.pop().cancelled())

    def test_tasks_are_cancelled(self) -> None:
        def start() -> Any:
            tasks.append(asyncio.ensure_future(asyncio.sleep(PATIENCE)))
            return tasks

        async def start_in_task() -> Any:
            return start()

        async def main() -> None:
            with self.assertRaisesRegex(TypeError, "`await` it"):
                await self.async_client.with_lock("a")(start_in_task)()
            self.assertTrue(tasks.pop().cancelled())
            self.assertRaisesRegex(TypeError, "AsyncClient", self.client.with_lock("a")(start))
            self.assertTrue(tasks.pop().cancelling())

        tasks: list[asyncio.Future[None]] = []
        asyncio.run(main())

    def test_items_of_an_executors_map_are_cancelled_or_awaited(self) -> None:
        def item(_: object) -> None:
            has_begun.set()
            may_end.wait(PATIENCE)
            was_held.append(self.cluster.is_held("a"))

        def start() -> object:
            results = pool.map(item, range(3))
            eventually("the first item runs", has_begun.is_set)
            return results

        has_begun, may_end, was_held = threading.Event(), threading.Event(), list[bool]()
        self.on_wait.side_effect = lambda *_: threading.Timer(0.02, may_end.set).start()
        for call in self.calls(start):
            has_begun.clear()
            may_end.clear()
            with ThreadPoolExecutor(1) as pool:
                self.assertRaisesRegex(TypeError, "list", call)
                may_end.set()
            self.assertEqual(was_held, [True])
            was_held.clear()

    def test_items_of_a_process_pools_map_are_cancelled(self) -> None:
        futures = [Future[None](), Future[None]()]
        with ProcessPoolExecutor(1) as pool, mock.patch.object(pool, "submit", side_effect=futures):
            self.assertRaises(TypeError, self.client.with_lock("a")(lambda: pool.map(print, "ab")))
        self.assertTrue(all(it.cancelled() for it in futures))

    def test_futures_that_the_programs_own_generator_knows_are_left_alone(self) -> None:
        unrelated = Future[None]()
        self.assertRaises(TypeError, self.client.with_lock("a")(lambda: (unrelated for _ in "a")))
        self.assertFalse(unrelated.cancelled())

    def test_each_child_of_gather_cleans_up_under_the_lock(self) -> None:
        async def child(clean_up: float) -> None:
            try:
                await asyncio.sleep(PATIENCE)
            finally:
                await asyncio.sleep(clean_up)
                was_held.append(self.cluster.is_held("a"))

        async def fail() -> None:
            raise KeyError

        @self.async_client.with_lock("a")
        async def work(*children: Any) -> object:
            gathered = asyncio.gather(*children)
            await asyncio.sleep(0.01)
            return gathered

        async def main() -> None:
            for first in (child(0), fail()):
                with self.assertRaisesRegex(TypeError, "`await` it"):
                    await work(first, asyncio.gather(child(0), child(0.1)))

        was_held: list[bool] = []
        asyncio.run(main())
        self.assertEqual(was_held, [True] * 5)

    def test_loss_ends_the_wait(self) -> None:
        (endless := Future[None]()).set_running_or_notify_cancel()
        self.on_wait.side_effect = lambda *_: self.cluster.lose("a")
        *others, _lead, _async_lead, record, async_record = self.calls(lambda: endless)
        for call in (*others, record, async_record):
            self.assertRaises(palisade.LockLost, call)

    def test_finished_work_is_a_result_even_if_it_has_failed_outside_of_a_job(self) -> None:
        good, bad, cancelled = Future[int](), Future[int](), Future[int]()
        good.set_result(1)
        bad.set_exception(KeyError())
        cancelled.cancel()
        for call in self.calls(lambda: [good, iter("a"), threading.current_thread()]):
            self.assertIs(call()[0], good)
        *others, record, async_record = self.calls(lambda: [bad, cancelled])
        for call in others:
            self.assertEqual(call(), [bad, cancelled])
        for call in (record, async_record):
            self.assertRaises(KeyError, call)


if __name__ == "__main__":
    unittest.main()
