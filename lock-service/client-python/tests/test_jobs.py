"""Jobs with Python's own kinds of work, on the fake and a real node. tests/clients/protocol has the rules for runs."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import pickle
import sqlite3
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from datetime import date, datetime
from multiprocessing.pool import ThreadPool
from typing import Any

import anyio

import palisade
import test_testing
from cluster import PATIENCE, SHORT_TTL, eventually, get
from palisade.testing import FakeCluster
from test_retries import Nodes

setUpModule = test_testing.setUpModule


def fail(_: object) -> None:
    raise KeyError("a secret")


def interrupt(_: object) -> None:
    raise KeyboardInterrupt


class Agreement:
    create_cluster: Callable[[], Any]

    def setUp(self) -> None:
        self.cluster, self.name = self.create_cluster(), self.id()
        self.client = self.cluster.client(timeout=PATIENCE)
        self.attempts: list[tuple[int | None, str | None]] = []
        self.pool = ThreadPoolExecutor(8)
        self.addCleanup(self.pool.shutdown)

    def note(self, lock: palisade.Lock | palisade.AsyncLock) -> None:
        self.attempts.append((lock.attempt, lock.previous_attempt))

    def once(self, work: Callable[[palisade.Lock], object], **options: Any) -> bool:
        return self.client.once(self.name, "v7", work, **options)

    def state(self) -> str:
        return self.client.history(self.name, "v7")["run"]["state"]

    def test_interrupted_attempts_are_unfinished_and_limited(self) -> None:
        for _ in range(2):
            self.assertRaises(KeyboardInterrupt, self.once, interrupt, max_attempts=2)
            self.assertEqual(self.state(), "unfinished")
        with self.assertRaises(palisade.RunFailed) as failed:
            self.once(self.note, max_attempts=2)
        self.assertIsInstance(pickle.loads(pickle.dumps(failed.exception)), palisade.RunFailed)
        self.assertTrue(self.once(self.note))
        self.assertEqual(self.attempts, [(3, "unfinished")])

    def test_work_that_has_not_ended_has_failed(self) -> None:
        async def later() -> Any:
            yield

        async def once_in_task(make: Callable[[], object]) -> None:
            async def work(_: object) -> object:
                return make()

            await self.cluster.async_client(timeout=PATIENCE).once(self.name, "v7", work, **again)

        def submit() -> Future[None]:
            future = self.pool.submit(lambda: time.sleep(0.3) or was_held.append(self.cluster.is_held(self.name)))
            eventually("it runs", lambda: future.running() or future.done())
            return future if not future.done() else Future()

        def start_timer() -> threading.Timer:
            timer = threading.Timer(10 * PATIENCE, print)
            timer.start()
            return timer

        was_held: list[bool] = []
        coroutine, pool = asyncio.sleep(0), ThreadPool(1)
        self.addCleanup(pool.close)
        self.addCleanup(coroutine.close)
        again = {"max_attempts": 99, "retry_failed": True}
        for make in (
            lambda: coroutine,
            later,
            Future,
            lambda: [Future()],
            lambda: map(print, "a"),
            start_timer,
            submit,
            lambda: self.pool.map(int, "1"),
            lambda: {Future(): "a"},
            lambda: collections.defaultdict(list, a=[Future()]),
            lambda: [("a", Future())],
            lambda: pool.apply_async(time.sleep, [0.5]),
        ):
            with self.subTest(make):
                self.assertRaises(TypeError, self.once, lambda _, make=make: make(), **again)
                self.assertEqual(self.state(), "failed")
                self.assertRaises(TypeError, asyncio.run, once_in_task(make))
                self.assertEqual(self.state(), "failed")
        self.assertRaises(TypeError, asyncio.run, once_in_task(lambda: asyncio.ensure_future(asyncio.sleep(PATIENCE))))
        self.assertEqual(self.state(), "failed")
        self.assertEqual(was_held, [True, True])

    def test_result_that_only_resembles_unfinished_work_is_a_success(self) -> None:
        class Response:
            __iter__ = __next__ = __aiter__ = __anext__ = __await__ = fail

        class Pages(list[object]):
            __iter__ = fail

        exhausted = (letter for letter in "ab")
        list(exhausted)
        for result in (Response(), [Response()], Pages(), iter([1]), zip("ab"), exhausted):
            self.assertIs(self.client.record(self.name, lambda _, result=result: result), result)
        self.assertIn("lease_id", self.client.history(self.name)["last_success"])

    def test_history_gets_only_the_message_of_a_job_error(self) -> None:
        def work(error: Exception, _: object) -> None:
            raise error

        errors = (KeyError("a secret"), palisade.JobError("3 failed"), palisade.JobError(), palisade.JobError("\udce9"))
        for error, stored in zip(errors, ("KeyError", "3 failed", "JobError", "?"), strict=True):
            self.assertRaises(type(error), self.client.record, self.name, functools.partial(work, error))
            self.assertEqual(self.client.history(self.name)["holds"][0]["message"], stored)

    def test_cursor_of_a_database_is_a_true_result(self) -> None:
        with contextlib.closing(sqlite3.connect(":memory:")) as database:
            self.assertTrue(self.once(lambda _: database.execute("CREATE TABLE bills (customer)")))

    def test_future_that_has_ended_gives_the_result(self) -> None:
        good, bad = self.pool.submit(int), self.pool.submit(fail, None)
        wait([good, bad])
        self.assertRaises(KeyError, self.once, lambda _: bad)
        self.assertEqual(self.state(), "failed")
        self.assertRaises(KeyError, self.once, lambda _: wait([good, bad]), retry_failed=True)
        self.assertTrue(self.once(lambda _: good, retry_failed=True))

    def test_cancel_scope_leaves_the_lock_to_a_thread_whose_work_is_unfinished(self) -> None:
        async def main() -> None:
            client, loop = self.cluster.async_client(timeout=PATIENCE), asyncio.get_running_loop()

            def block() -> None:
                loop.call_soon_threadsafe(scope.cancel)
                time.sleep(0.3)
                was_held.append(self.cluster.is_held(self.name))

            async def work(_: object = None) -> None:
                await anyio.to_thread.run_sync(block)

            for call in (
                client.with_lock(self.name)(work),
                functools.partial(client.lead, self.name, work),
                functools.partial(client.record, self.name, work),
                functools.partial(client.once, self.name, "v7", work),
            ):
                with anyio.CancelScope() as scope:
                    await call()
            await client.close()

        was_held: list[bool] = []
        asyncio.run(main())
        self.assertEqual(was_held, [True] * 4)
        eventually("the result is known", lambda: self.state() == "unfinished")

    def test_work_that_returns_just_before_its_cancellation_is_unfinished(self) -> None:
        async def main() -> None:
            async def work(_: object) -> None:
                task.cancel()

            task = asyncio.ensure_future(self.cluster.async_client(timeout=PATIENCE).once(self.name, "v7", work))
            await task

        self.assertRaises(asyncio.CancelledError, asyncio.run, main())
        eventually("the result is known", lambda: self.state() == "unfinished")

    def test_work_that_hides_its_own_cancellation_is_no_success(self) -> None:
        async def main() -> None:
            async def work(_: object) -> None:
                asyncio.current_task().cancel()  # As at the end of asyncio.run, which cancels all tasks.
                asyncio.get_running_loop().call_soon(task.cancel)
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)

            task = asyncio.ensure_future(self.cluster.async_client(timeout=PATIENCE).once(self.name, "v7", work))
            await task

        self.assertRaises(asyncio.CancelledError, asyncio.run, main())
        eventually("the attempt is over", lambda: self.state() != "running")
        self.assertEqual(self.state(), "unfinished")

    def once_in_loop(self, work: Any) -> bool:
        async def main() -> bool:
            self.caller = asyncio.current_task()
            return await self.cluster.async_client(timeout=PATIENCE).once(self.name, "v7", work, max_attempts=9)

        return asyncio.run(main())

    def test_work_is_unfinished_if_its_task_is_cancelled_but_not_the_caller(self) -> None:
        async def work(then: Callable[[object], object], lock: object) -> None:
            for task in asyncio.all_tasks() - {self.caller}:
                task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            then(lock)

        for then in (id, fail):
            self.assertRaises(asyncio.CancelledError, self.once_in_loop, functools.partial(work, then))
            eventually("the attempt is over", lambda: self.state() != "running")
            self.assertEqual(self.state(), "unfinished")

    def test_work_that_handles_its_own_timeouts_and_failed_children_succeeds(self) -> None:
        async def work(lock: object) -> None:
            with anyio.move_on_after(0.01):
                await asyncio.sleep(PATIENCE)
            with self.assertRaises(TimeoutError):
                await asyncio.wait_for(asyncio.sleep(PATIENCE), 0.01)
            with self.assertRaisesRegex(Exception, "TaskGroup"):
                async with anyio.create_task_group() as group:
                    group.start_soon(asyncio.to_thread, fail, lock)
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await asyncio.sleep(PATIENCE)
            with self.assertRaisesRegex(Exception, "TaskGroup"):
                async with asyncio.TaskGroup() as group:
                    group.create_task(asyncio.to_thread(fail, lock))
            asyncio.get_running_loop().call_later(0.01, asyncio.current_task().cancel)
            with self.assertRaises(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)

        self.assertTrue(self.once_in_loop(work))

    def test_asynchronous_work_has_a_result_unless_it_is_cancelled(self) -> None:
        async def main() -> None:
            client, has_begun = self.cluster.async_client(timeout=PATIENCE), asyncio.Event()

            async def hide_cancellation(_: palisade.AsyncLock) -> None:
                has_begun.set()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(PATIENCE)

            async def lose(lock: palisade.AsyncLock) -> None:
                self.cluster.lose(self.name)
                await hide_cancellation(lock)

            async def work(lock: palisade.AsyncLock) -> str:
                self.note(lock)
                if lock.attempt == 3:
                    fail(lock)
                return "done"

            task = asyncio.ensure_future(client.once(self.name, "v7", hide_cancellation))
            await asyncio.wait_for(has_begun.wait(), PATIENCE)
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task
            with self.assertRaises(palisade.LockLost):
                await client.once(self.name, "v7", lose, ttl=SHORT_TTL)
            with self.assertRaises(KeyError):
                await client.once(self.name, "v7", work)
            for expected in (True, False):
                self.assertIs(await client.once(self.name, "v7", work, max_attempts=4, retry_failed=True), expected)
            self.assertEqual(await client.record(self.name, work), "done")
            self.assertEqual((await client.history(self.name, "v7"))["run"]["attempts"], 4)
            await client.close()

        asyncio.run(main())
        self.assertEqual(self.attempts, [(3, "unfinished"), (4, "failed"), (None, None)])


class Real(Agreement, unittest.TestCase):
    create_cluster = test_testing.RealCluster

    def test_events_have_a_date(self) -> None:
        before = get(f"{test_testing.node.endpoint}/v1/locks?name={self.name}")["position"]
        self.once(self.note)
        with contextlib.closing(self.client.watch(self.name, after=before)) as events:
            self.assertGreater(next(events)["unix_ms"], 0)


class Fake(Agreement, unittest.TestCase):
    create_cluster = FakeCluster


class WithoutJobs(unittest.TestCase):
    def setUp(self) -> None:
        self.nodes = Nodes(self, 1, lambda *_: (404, {"code": "not_found", "detail": "no such route"}))
        self.client = palisade.Client(self.nodes.urls, timeout=PATIENCE)

    def test_wrong_arguments_send_nothing(self) -> None:
        async def coroutine(_: object) -> None:
            pass

        wrong: list[tuple[dict[str, Any], str]] = [
            ({"shared": True}, "leave out shared"),
            ({"permits": 1, "limit": 2}, "leave out permits"),
            ({"one_of": ["b"]}, "leave out one_of"),
            ({"name": ["a", "b"]}, "one lock"),
            ({"run": None}, "run must be a string"),
            ({"run": ""}, "run is empty"),
            ({"max_attempts": 0}, "max_attempts"),
            ({"next_due": datetime(2027, 1, 1)}, "next_due has no time zone"),
            ({"next_due": date(2027, 1, 1)}, "next_due must be a datetime"),
            ({"work": None}, "work must be a function"),
            ({"work": coroutine}, "use `AsyncClient`"),
        ]
        for arguments, message in wrong:
            with self.subTest(arguments), self.assertRaisesRegex((TypeError, ValueError), message):
                self.client.once(**{"name": "a", "run": "v7", "work": fail, **arguments})
        self.assertEqual(self.nodes.requests, [])

    def test_functions_that_would_run_after_the_release_are_refused(self) -> None:
        async def generator(_: object) -> Any:
            yield

        self.assertRaises(TypeError, self.client.with_lock("a"), generator)
        for work in (generator, asyncio.sleep, lambda _: (yield)):
            self.assertRaises(TypeError, self.client.lead, "a", work)
        self.assertRaises(TypeError, asyncio.run, palisade.AsyncClient(self.nodes.urls).once("a", "v7", generator))
        client, coroutine = FakeCluster().client(timeout=PATIENCE), asyncio.sleep(0)
        self.addCleanup(coroutine.close)
        self.assertRaises(TypeError, client.lead, "a", lambda _: coroutine)
        self.assertRaises(TypeError, client.with_lock("a")(lambda: coroutine))


if __name__ == "__main__":
    unittest.main()
