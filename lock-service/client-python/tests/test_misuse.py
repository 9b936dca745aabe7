"""The idioms of other lock libraries, and wrong arguments. Each works, or fails and leaves no lock behind."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import inspect
import math
import threading
import unittest
import uuid
from datetime import date, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any
from unittest import mock

import palisade
import test_testing
from cluster import PATIENCE, eventually
from test_retries import Nodes

setUpModule = test_testing.setUpModule


class Idioms(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.name = self.id()
        self.client = test_testing.node.client(timeout=PATIENCE)
        self.async_client = test_testing.node.async_client(timeout=PATIENCE)

    def lock(self, **options: Any) -> Any:
        return self.client.lock(self.name, ttl=3600, timeout=PATIENCE, **options)

    def async_lock(self, **options: Any) -> Any:
        return self.async_client.lock(self.name, ttl=3600, timeout=PATIENCE, **options)

    def assert_becomes_free(self) -> None:
        gc.collect()
        eventually("the lock is free", lambda: not self.client.holders(self.name))

    async def test_with_releases_the_result_of_acquire(self) -> None:
        with self.lock().acquire() as first:
            self.assertEqual(self.client.fence(self.name, first.token), "current")
        with self.lock(
            value="the header has several lines",
        ).acquire() as second:
            with self.assertRaisesRegex(RuntimeError, "single-use"), second:
                self.fail("it is not reentrant")
            self.assertTrue(second.held)
        async with await self.async_lock().acquire() as third:
            self.assertTrue(third.held)
        async with await asyncio.wait_for(self.async_lock().acquire(), PATIENCE) as fourth:
            self.assertTrue(fourth.held)
        self.assert_becomes_free()

    async def test_with_does_not_run_its_block_if_the_acquired_lock_is_lost(self) -> None:
        def lost(lock: Any) -> Any:
            eventually("it is lost", lambda: not lock.held)
            return lock

        with self.assertRaises(palisade.LockLost), lost(self.lock(maximum_hold=0.01).acquire()):
            self.fail("it is lost")
        with self.assertRaises(palisade.LockLost):
            async with lost(await self.async_lock(maximum_hold=0.01).acquire()):
                self.fail("it is lost")

    async def test_reentrant_with_fails_and_leaves_the_lock_to_its_holder(self) -> None:
        def enter() -> None:
            with lock:
                self.fail("it is not reentrant")

        lock = self.lock()
        lock.acquire()
        with self.assertRaisesRegex(RuntimeError, "not reentrant"), lock:
            self.fail("it is not reentrant")
        lock.check()
        lock.release()

        lock = self.lock().acquire()
        with self.assertRaisesRegex(RuntimeError, "not reentrant"), lock:
            self.fail("it is not reentrant")
        self.assertRaisesRegex(RuntimeError, "not reentrant", enter)
        await asyncio.to_thread(self.assertRaisesRegex, RuntimeError, "single-use", enter)
        lock.check()
        lock.release()

        lock = self.async_lock()
        if await lock.acquire():
            with self.assertRaisesRegex(RuntimeError, "not reentrant"):
                async with lock:
                    self.fail("it is not reentrant")
        lock.check()
        await lock.release()

    async def test_task_whose_with_was_rejected_cannot_release_the_lock_of_a_finished_task(self) -> None:
        async def misuse() -> None:
            try:
                async with lock:
                    self.fail("it is not reentrant")
            finally:
                await lock.release()

        lock = await asyncio.ensure_future(self.async_lock().acquire())
        with self.assertRaisesRegex(RuntimeError, "another thread or task holds"):
            await asyncio.ensure_future(misuse())
        lock.check()
        await lock.release()

    async def test_lock_of_a_rejected_with_is_released_when_its_object_is_dropped(self) -> None:
        with self.assertRaisesRegex(RuntimeError, "without acquire"), contextlib.ExitStack() as stack:
            stack.enter_context(self.lock().acquire())
        self.assert_becomes_free()
        with self.assertRaisesRegex(TypeError, "async with"), await self.async_lock().acquire():
            self.fail("it needs async with")
        self.assert_becomes_free()

    async def test_blocking_lock_cannot_be_awaited(self) -> None:
        with self.assertRaisesRegex(TypeError, "AsyncClient"):
            await self.lock().acquire()
        with self.assertRaisesRegex(TypeError, "AsyncClient"):
            async with self.lock().acquire():
                self.fail("it blocks")
        self.assertEqual(self.client.holders(self.name), [])
        with self.lock().acquire() as lock:
            self.assertFalse(inspect.isawaitable(lock))
        (await asyncio.to_thread(self.lock().acquire)).release()

    async def test_acquire_with_arguments_names_the_right_form(self) -> None:
        for arguments, named in (([False], {}), ([], {"blocking": False}), ([], {"timeout": 5})):
            self.assertRaisesRegex(TypeError, "timeout=0.*LockHeld", self.lock().acquire, *arguments, **named)
            with self.assertRaisesRegex(TypeError, "timeout=0.*LockHeld"):
                self.async_lock().acquire(*arguments, **named)
        self.assertEqual(self.client.holders(self.name), [])

    async def test_client_is_a_context_manager_that_releases_no_lock(self) -> None:
        with self.client as client:
            lock = client.lock(self.name, ttl=3600).acquire()
        async with self.async_client as async_client:
            self.assertEqual(await async_client.fence(self.name, lock.token), "current")
        lock.release()

    async def test_other_foreign_forms_name_the_right_one(self) -> None:
        self.assertRaisesRegex(TypeError, "http://HOST:PORT", palisade.Client, host="localhost", port=6379)
        self.assertRaisesRegex(TypeError, "timeout=SECONDS.*ttl", self.lock, blocking_timeout=5)
        self.assertRaisesRegex(TypeError, "timeout=0", self.lock, blocking=False)
        self.assertRaisesRegex(TypeError, "ttl=15", self.client.lock, "a", 30)
        self.assertRaisesRegex(TypeError, "either", self.client.watch, "a", prefix="b")
        for client in (self.client, self.async_client):
            self.assertRaisesRegex(TypeError, '@client.with_lock."NAME"', client.with_lock(print), "Ada", cents=5)
        with self.assertRaisesRegex(TypeError, "await lock.run"):
            await self.async_lock().run(coroutine_function)

    async def test_asynchronous_client_rejects_work_that_gives_no_coroutine(self) -> None:
        for call in (self.async_client.lead, self.async_client.record):
            with self.assertRaisesRegex(TypeError, "async def.*`Client`"):
                await call(self.name, id)
        self.assert_becomes_free()

    async def test_mock_of_an_asynchronous_lock_can_be_awaited(self) -> None:
        for lock in (mock.create_autospec(palisade.AsyncLock, instance=True), mock.Mock(spec=palisade.AsyncLock)):
            await lock.acquire()
            lock.acquire.assert_awaited_once()

    async def test_timeout_of_minus_one_tries_once_and_warns(self) -> None:
        with self.assertLogs("palisade") as logs, self.client.lock(self.name, timeout=-1, minimum_hold=-0.0001):
            eventually("it warns", lambda: "timeout=None" in str(logs.output))

    async def test_unusual_arguments_that_have_a_clear_meaning_stay_valid(self) -> None:
        @functools.wraps(lambda lock, database: None)
        def injecting(lock: object) -> None:
            pass

        for options in (
            {"timeout": -0.5, "shared": 1, "through_outages": None, "minimum_hold": None},
            {"timeout": math.inf, "maximum_hold": math.inf, "stop_time": 0, "stop": asyncio.Event()},
            {"timeout": False, "ttl": Fraction(121, 2), "minimum_hold": Decimal(0)},
            *({"lost": it} for it in (print, [].append, mock.Mock(), functools.partial(max, 1), injecting)),
        ):
            with self.subTest(options), self.client.lock(self.name, **options) as lock:
                self.assertEqual(self.client.fence(self.name, str(lock.token)), "current")
        self.assertTrue(self.client.once(self.name, "2027-01-01", injecting))
        self.assertEqual(self.client.history(self.name, date(2027, 1, 1))["run"]["state"], "succeeded")
        self.assertEqual(self.client.holders(uuid.uuid4()) + self.client.holders(42), [])


async def coroutine_function(_: object = None) -> None:
    pass


class AsyncCallable:
    async def __call__(self, _: object) -> None:
        pass


COROUTINE = coroutine_function()
COROUTINE.close()
VALUES = {
    "none": None,
    "true": True,
    "string": "false",
    "bytes": b"a",
    "integer": 60,
    "negative": -1,
    "nan": math.nan,
    "timedelta": timedelta(seconds=60),
    "list": [60],
    "dict": {60: 60},
    "object": object(),
    "event": threading.Event(),
    "function": lambda _: None,
    "nullary": lambda: None,
    "generator": lambda _: (yield),
    "async": coroutine_function,
    "async-object": AsyncCallable(),
    "coroutine": COROUTINE,
}
TEXTS = "string bytes integer negative nan timedelta"
# The values that each parameter accepts, or leaves to the cluster. It must reject all others. A new one needs a row.
ACCEPTED = {
    "urls Client.token AsyncClient.token ca certificate key path_prefix owner value traceparent": "none string",
    "proxy headers transport one_of metadata next_due": "none",
    "name others run": "string",
    "ttl stop_time max_attempts Client.timeout AsyncClient.timeout": "integer",
    "timeout": "none integer negative",
    "minimum_hold maximum_hold": "none integer",
    "permits limit": "none true integer negative",
    "shared through_outages retry_failed skip": "none true",
    "observer lost on_leader": "none function",
    "work": "function",
    "stop": "none event",
    "holders.name fence.name history.name": TEXTS,
    "watch.name prefix after history.run": f"none {TEXTS}",
    "fence.token": "integer negative bytes",
    "with_lock.name": "string function nullary generator async async-object",
}
REQUIRED = {"name": "a", "run": "v7", "work": id}


class WrongKinds(unittest.IsolatedAsyncioTestCase):
    async def test_each_public_parameter_rejects_wrong_values_before_any_request(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (403, {"code": "forbidden"}))
        accepted = {name: values.split() for names, values in ACCEPTED.items() for name in names.split()}
        for kind in (palisade.Client, palisade.AsyncClient):
            client = kind(nodes.urls)
            if kind is palisade.AsyncClient:
                accepted["work"] += ["async", "async-object"]
            for function in (kind, *(getattr(client, name) for name in dir(client) if not name.startswith("_"))):
                names = set(inspect.signature(kind.__init__ if function is kind else function).parameters) - {"self"}
                if "options" in names:
                    names = (names | set(inspect.signature(client.lock).parameters)) - {"options", "others"}
                valid = {
                    name: it for name, it in {**REQUIRED, "urls": nodes.urls, "token": "1"}.items() if name in names
                }
                for name in names:
                    for label in VALUES.keys() - (accepted.get(f"{function.__name__}.{name}") or accepted[name]):
                        with self.subTest(f"{kind.__name__}: {function.__name__}({name}={label})"):
                            with self.assertRaisesRegex((TypeError, ValueError), "name" if name == "others" else name):
                                await self.call(function, {**valid, name: VALUES[label]})
        self.assertEqual(nodes.requests, [])

    async def call(self, function: Any, named: dict[str, Any]) -> None:
        if "one_of" in named and function.__name__ in ("lock", "with_lock"):
            del named["name"]
        result = function("a", named["others"]) if "others" in named else function(**named)
        if function.__name__ == "with_lock":
            result = result(coroutine_function if isinstance(function.__self__, palisade.AsyncClient) else lambda: 0)()
        if inspect.iscoroutine(result):
            await result
