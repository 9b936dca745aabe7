"""Elections, and whatever else calls the program's functions while a lock is held."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio

import palisade
from cluster import PATIENCE, eventually, get
from palisade.testing import FakeCluster, TestNode

node: TestNode


def setUpModule() -> None:
    global node
    node = TestNode()
    unittest.addModuleCleanup(node.close)


def _client() -> palisade.Client:
    return palisade.Client(node.endpoint, timeout=PATIENCE)


class Elections(unittest.TestCase):
    def setUp(self) -> None:
        self.client, self.other = _client(), _client()
        self.name = self.id().rpartition(".")[2]

    def test_lead_ends_if_clean_up_masks_an_exit_after_a_loss(self) -> None:
        cluster, exits = FakeCluster(), [SystemExit()]

        def work(leadership: palisade.Lock) -> None:
            if exits:
                cluster.lose(self.name)
                eventually("the loss is noticed", lambda: not leadership.held)
                try:
                    raise exits.pop()
                finally:
                    raise OSError("cannot clean up")

        with self.assertRaisesRegex(OSError, "cannot clean up"):
            cluster.client().lead(self.name, work)

    def test_an_exception_of_the_lost_callback_is_logged(self) -> None:
        cluster = FakeCluster()
        lock = cluster.client().lock(self.name, lost=lambda _: 1 / 0)
        with self.assertLogs("palisade", "ERROR") as logs, self.assertRaises(palisade.LockLost), lock:
            cluster.lose(self.name)
            eventually("the exception is logged", lambda: "ZeroDivisionError" in "".join(logs.output))

    def test_stop_ends_a_standby(self) -> None:
        stop = threading.Event()
        results: list[object] = []
        with self.other.lock(self.name):
            standby = threading.Thread(
                target=lambda: results.append(self.client.lead(self.name, lambda _: "led", stop=stop))
            )
            standby.start()
            eventually("it waits", lambda: _queue(self.name))
            stop.set()
            standby.join(PATIENCE)
            self.assertEqual((results, _queue(self.name)), ([None], 0))
            with self.assertRaises(palisade.Stopped):
                self.client.lock(self.name, stop=stop).acquire()

    def test_on_leader_needs_no_thread_between_its_calls(self) -> None:
        """Otherwise, Python warns if the leader forks."""
        leaders: list[object] = []

        def lead(_: palisade.Lock) -> None:
            eventually("it has returned", lambda: "palisade-leader" not in str(threading.enumerate()))

        with self.other.lock(self.name):
            leader = threading.Thread(target=lambda: self.client.lead(self.name, lead, on_leader=leaders.append))
            leader.start()
            eventually("the first is known", lambda: leaders)
        leader.join(5)
        self.assertFalse(leader.is_alive())

    def test_on_leader_is_not_called_after_lead_has_returned(self) -> None:
        leaders: list[object] = []
        stop = threading.Event()

        def on_leader(leader: object) -> None:
            leaders.append(leader)
            stop.set()

        with self.other.lock(self.name):
            self.client.lead(self.name, lambda _: None, on_leader=on_leader, stop=stop)
        time.sleep(0.5)  # A call that must not happen cannot be waited for.
        self.assertEqual(len(leaders), 1)


class Work(unittest.TestCase):
    def setUp(self) -> None:
        self.client, self.other = _client(), _client()
        self.name = self.id().rpartition(".")[2]

    def test_with_lock_names_the_lock_by_the_arguments(self) -> None:
        @self.client.with_lock(lambda customer, **_: f"{self.name}/{customer}")
        def bill(customer: str, *, lock: palisade.Lock) -> tuple[str, int]:
            return customer, len(self.other.holders(f"{self.name}/{customer}")) and lock.token

        customer, token = bill("a")
        self.assertEqual(customer, "a")
        self.assertGreater(token, 0)

    def test_with_lock_fills_a_parameter_before_the_others(self) -> None:
        @self.client.with_lock(self.name)
        def bill(lock: palisade.Lock, customer: str) -> tuple[bool, str]:
            return lock.held, customer

        self.assertEqual([bill("a"), bill(customer="b")], [(True, "a"), (True, "b")])

    def test_with_lock_skips_work_that_somebody_else_does(self) -> None:
        @self.client.with_lock(self.name, skip=True)
        def work() -> str:
            return "done"

        self.assertEqual(work(), "done")
        with self.other.lock(self.name):
            self.assertIsNone(work())

    def test_with_lock_reports_a_held_lock_of_the_work(self) -> None:
        @self.client.with_lock(self.name, skip=True)
        def work() -> None:
            self.client.lock(f"{self.name}/other", timeout=0).acquire()

        with self.other.lock(f"{self.name}/other"), self.assertRaises(palisade.LockHeld):
            work()

    def test_a_thread_is_told_that_it_waits_for_itself(self) -> None:
        with self.client.lock(self.name), self.assertRaises(palisade.LockHeld) as held:
            self.client.lock(self.name).acquire()
        self.assertEqual(held.exception.code, "already_held")

    def test_a_thread_is_told_that_it_waits_for_its_own_permits(self) -> None:
        with self.client.lock(self.name, permits=2, limit=3), self.client.lock(self.name, limit=3):
            with self.assertRaises(palisade.LockHeld) as held:
                self.client.lock(self.name, limit=3, timeout=5).acquire()
        self.assertEqual(held.exception.code, "already_held")

    def test_a_thread_is_told_that_it_stops_the_coroutine_that_holds_the_lock(self) -> None:
        async def hold() -> None:
            with self.client.lock(self.name):
                await asyncio.create_task(ask())

        async def ask() -> None:
            self.client.lock(self.name, timeout=5).acquire()

        with self.assertRaises(palisade.LockHeld) as held:
            asyncio.run(hold())
        self.assertEqual(held.exception.code, "already_held")

    def test_a_thread_of_a_pool_waits_for_the_lock_of_its_last_job(self) -> None:
        @contextlib.contextmanager
        def dependency() -> Any:
            with self.client.lock(self.name):
                yield

        for create in (dependency, lambda: self.client.lock(self.name)):
            with ThreadPoolExecutor(1) as pool:
                first, second = create(), create()
                pool.submit(first.__enter__).result()
                entered = pool.submit(second.__enter__)
                eventually("it waits", lambda entered=entered: entered.done() or _queue(self.name))
                first.__exit__(None, None, None)
                entered.result()
                second.__exit__(None, None, None)

    def test_a_dispatcher_waits_for_a_lock_that_it_has_passed_on(self) -> None:
        def job() -> None:
            eventually("the dispatcher waits", lambda: _queue(self.name))
            first.release()

        first = self.client.lock(one_of=[self.name]).acquire()
        threading.Thread(target=job, daemon=True).start()
        self.client.lock(one_of=[self.name]).acquire().release()

    def test_another_thread_can_release_permits(self) -> None:
        first = self.client.lock(self.name, limit=1).acquire()
        release = threading.Timer(0.5, first.release)
        release.start()
        self.client.lock(self.name, limit=1).acquire().release()
        release.join()


class AsyncWork(unittest.IsolatedAsyncioTestCase):
    async def test_asyncio_has_the_same(self) -> None:
        client, other = (palisade.AsyncClient(node.endpoint, timeout=PATIENCE) for _ in range(2))
        name = self.id()
        leaders: list[Any] = []

        @client.with_lock(name, skip=True)
        async def work(lock: palisade.AsyncLock) -> int:
            with self.assertRaisesRegex(palisade.LockHeld, "already holds"):
                await client.lock(name).acquire()
            return lock.token

        async def lead(leadership: palisade.AsyncLock) -> str:
            return "led"

        async with other.lock(name, value="first"):
            self.assertIsNone(await work())
            leader = asyncio.ensure_future(client.lead(name, lead, on_leader=leaders.append))
            while not leaders:
                await asyncio.sleep(0.01)
        self.assertEqual(await leader, "led")
        self.assertGreater(await work(), 0)
        self.assertEqual([leader["value"] for leader in leaders if leader], ["first"])
        await client.close()

    async def test_with_lock_lets_shielded_clean_up_finish(self) -> None:
        client, steps = palisade.AsyncClient(node.endpoint, timeout=PATIENCE), []

        async def work(is_shielded_already: bool) -> None:
            try:
                scope.cancel()
                if not is_shielded_already:
                    await anyio.sleep(PATIENCE)
            finally:
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(0.1)
                    steps.append(len(await client.holders(self.id())))

        async def run_work() -> None:
            async with client.lock(self.id()) as lock:
                await lock.run(work(False))

        decorated = client.with_lock(self.id())(work)
        calls = [run_work, lambda: decorated(False), lambda: decorated(True)]
        for call in calls:
            with anyio.CancelScope() as scope:
                await call()
        self.assertEqual(steps, [1] * len(calls))

    async def test_with_lock_turns_only_a_loss_into_lock_lost(self) -> None:
        fake = FakeCluster()

        @fake.async_client().with_lock("a")
        async def work(interrupt: Any) -> None:
            interrupt()
            await asyncio.sleep(PATIENCE)

        with self.assertRaises(palisade.LockLost):
            await work(lambda: fake.lose("a"))
        with anyio.move_on_after(0.01):  # It would not catch its own cancellation if that of the loss still counted.
            await asyncio.sleep(PATIENCE)
        task = asyncio.ensure_future(work(lambda: (fake.lose("a"), task.cancel())))
        with self.assertRaises(asyncio.CancelledError):
            await task


def _queue(name: str) -> int:
    return len(get(f"{node.endpoint}/v1/locks?name={name}")["queue"])


if __name__ == "__main__":
    unittest.main()
