"""Unusual callers, which work, and wrong calls, which get a plain error."""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import functools
import importlib
import inspect
import math
import subprocess
import sys
import sysconfig
import tempfile
import threading
import unittest
import uuid
from datetime import date, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any
from unittest import mock

import palisade
import test_testing
from cluster import PATIENCE, eventually
from test_retries import Nodes

setUpModule = test_testing.setUpModule
PROGRAMS = Path(__file__).with_name("programs")


def enter(lock: palisade.Lock) -> None:
    with lock:
        pass


async def enter_async(lock: palisade.AsyncLock) -> None:
    async with lock:
        pass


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
        eventually("the lock is free", lambda: not self.client.holders(self.name))

    async def test_with_releases_the_result_of_acquire(self) -> None:
        with self.lock().acquire() as first:
            self.assertEqual(self.client.fence(self.name, first.token), "current")
        second = self.lock()
        with contextlib.ExitStack() as stack:
            self.assertIs(stack.enter_context(second.acquire()), second)
            with self.assertRaisesRegex(RuntimeError, "single-use"), second:
                self.fail("it is not reentrant")
            self.assertTrue(second.held)
        async with await self.async_lock().acquire() as third:
            self.assertTrue(third.held)
        async with await asyncio.shield(self.async_lock().acquire()) as fourth:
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

    async def test_with_on_a_held_lock_raises_and_leaves_it_to_its_acquirer(self) -> None:
        def enter_stack(lock: Any) -> None:
            contextlib.ExitStack().enter_context(lock)

        lock = self.lock()
        lock.acquire()
        for form in (enter, enter_stack):
            self.assertRaisesRegex(RuntimeError, "not reentrant", form, lock)
            await asyncio.to_thread(self.assertRaisesRegex, RuntimeError, "not reentrant", form, lock)
        with self.assertRaisesRegex(RuntimeError, "with lock.acquire"), lock:
            self.fail("it is held")
        self.assertEqual(self.client.fence(self.name, lock.token), "current")
        lock.release()
        lock = self.async_lock()
        await lock.acquire()
        for form in (enter_async, contextlib.AsyncExitStack().enter_async_context):
            with self.assertRaisesRegex(RuntimeError, "not reentrant"):
                await form(lock)
        self.assertEqual(self.client.fence(self.name, lock.token), "current")
        await lock.release()
        self.assert_becomes_free()

    async def test_lock_that_another_thread_has_acquired_can_be_released_after_wrong_calls(self) -> None:
        lock = self.lock()
        await asyncio.to_thread(lock.acquire)
        for wrong in (functools.partial(enter, lock), lock.acquire, lock.release):
            self.assertRaises(RuntimeError, wrong)
        lock.check()
        lock.release()
        self.assert_becomes_free()

    async def test_handle_is_the_same_lock_and_serves_one_block(self) -> None:
        for lock in (self.lock(), self.lock()):
            lock.note = "the program's own"
            handle = lock.acquire()
            self.assertIsInstance(handle, palisade.Lock)
            self.assertEqual((handle.token, handle.name, handle.note), (lock.token, self.name, lock.note))
            with handle as entered:
                for again in (handle, entered):
                    self.assertRaisesRegex(RuntimeError, "single-use", enter, again)
                handle.set_value("still held")
            self.assertRaisesRegex(RuntimeError, "single-use", enter, handle)
        released = self.lock().acquire()
        released.release()
        self.assertRaisesRegex(RuntimeError, "single-use", enter, released)

    async def test_release_of_a_handle_fails_if_its_block_has_released_the_lock(self) -> None:
        enter(handle := self.lock().acquire())
        self.assertRaisesRegex(RuntimeError, "not reentrant", handle.release)
        await enter_async(handle := await self.async_lock().acquire())
        with self.assertRaisesRegex(RuntimeError, "not reentrant"):
            await handle.release()

    async def test_release_in_finally_keeps_the_error_of_the_work(self) -> None:
        handle = self.lock().acquire()
        with self.assertRaises(KeyError):
            try:
                with handle:
                    raise KeyError
            finally:
                handle.release()
        handle = await self.async_lock().acquire()
        with self.assertRaises(KeyError):
            try:
                async with handle:
                    raise KeyError
            finally:
                await handle.release()
        self.assert_becomes_free()

    async def test_lock_can_be_released_again_after_the_block_of_its_handle(self) -> None:
        lock = self.lock()
        with lock.acquire():
            pass
        lock.release()
        async with contextlib.AsyncExitStack() as stack:
            lock = await stack.enter_async_context(await self.async_lock().acquire())
        await lock.release()
        self.assert_becomes_free()

    async def test_wrong_statement_frees_a_lock_to_which_the_program_has_no_reference(self) -> None:
        async def awaits() -> None:
            await self.lock().acquire()

        async def enters_async() -> None:
            async with self.lock().acquire():
                pass

        async def enters_blocking() -> None:
            with await self.async_lock().acquire():
                pass

        async def enters_in_another_thread() -> None:
            with await asyncio.to_thread(self.lock().acquire):
                pass

        for mistake in (awaits, enters_async, enters_blocking, enters_in_another_thread):
            with self.subTest(mistake.__name__), self.assertLogs("palisade") as logs:
                with self.assertRaisesRegex((TypeError, RuntimeError), "AsyncClient|single-use"):
                    await mistake()
                await asyncio.to_thread(self.assert_becomes_free)
                eventually("it is logged", lambda logs=logs: f"{self.name} is released" in str(logs.output))

    async def test_wrong_statement_leaves_a_lock_to_which_the_program_has_a_reference(self) -> None:
        lock = self.lock()
        with self.assertRaises(TypeError):
            await lock.acquire()
        lock._lease.poll(0)
        self.assertEqual(self.client.fence(self.name, lock.token), "current")
        lock.release()

    async def test_other_repeated_releases_do_nothing(self) -> None:
        with self.lock().acquire() as early:
            early.release()
        with self.lock() as plain:
            pass
        plain.release()
        with contextlib.ExitStack() as stack:
            pushed = stack.push(self.lock().acquire())
        pushed.release()
        async with self.async_lock() as plain:
            pass
        await plain.release()
        self.assert_becomes_free()

    async def test_with_of_another_thread_or_task_leaves_the_lock_to_its_holder(self) -> None:
        lock = self.lock().acquire()
        await asyncio.to_thread(self.assertRaisesRegex, RuntimeError, "single-use", lock.__enter__)
        lock.release()
        lock = await self.async_lock().acquire()
        with self.assertRaisesRegex(RuntimeError, "single-use"):
            await asyncio.ensure_future(lock.__aenter__())
        lock.check()
        await lock.release()

    async def test_with_of_another_thread_or_task_leaves_the_lock_to_the_block_that_has_it(self) -> None:
        with (handle := self.lock().acquire()):
            await asyncio.to_thread(self.assertRaisesRegex, RuntimeError, "single-use", enter, handle)
            handle.check()
        async with (handle := await self.async_lock().acquire()):
            with self.assertRaisesRegex(RuntimeError, "single-use"):
                await asyncio.ensure_future(enter_async(handle))
            handle.check()

    async def test_each_lock_is_only_its_own_kind_of_context_manager(self) -> None:
        kinds = (contextlib.AbstractContextManager, contextlib.AbstractAsyncContextManager)
        self.assertEqual([isinstance(self.lock(), kind) for kind in kinds], [True, False])
        self.assertEqual([isinstance(self.async_lock(), kind) for kind in kinds], [False, True])
        self.assertTrue(inspect.iscoroutinefunction(self.async_lock().acquire))
        handles = (self.lock(shared=True).acquire(), await self.async_lock(shared=True).acquire())
        self.assertEqual([isinstance(it, kind) for it in handles for kind in kinds], [True, False, False, True])
        self.assertFalse(inspect.isawaitable(handles[0]))
        handles[0].release()
        await handles[1].release()

    async def test_looking_for_exit_does_not_free_a_lock_whose_object_is_dropped(self) -> None:
        lock = self.lock()
        self.assertTrue(hasattr(lock, "__exit__"))
        with self.assertLogs("palisade") as logs:
            lock.acquire()
            del lock
            eventually("it is logged", lambda: "stays held" in str(logs.output))
        self.assertTrue(self.client.holders(self.name))

    async def test_autospec_has_the_real_signatures(self) -> None:
        lock, async_lock = (mock.create_autospec(it, instance=True) for it in (palisade.Lock, palisade.AsyncLock))
        lock.acquire()
        await async_lock.acquire()
        async_lock.acquire.assert_awaited_once()
        self.assertRaises(TypeError, lock.acquire, blocking=False)
        with self.assertRaises(TypeError):
            await async_lock.acquire(blocking=False)
        self.assertRaises(TypeError, mock.create_autospec(palisade.Client)().lock, "a", blocking=False)

    async def test_mocks_with_a_spec_serve_as_callbacks(self) -> None:
        stop = mock.create_autospec(threading.Event, instance=True)
        stop.is_set.return_value = False
        for make in (mock.Mock, mock.MagicMock, mock.create_autospec):
            work = make(spec=lambda _: None)
            self.client.record(self.name, work, lost=make(spec=lambda _: None), stop=stop)
            work.assert_called_once()

    async def test_annotations_may_name_types_that_do_not_exist(self) -> None:
        command = [sys.executable, PROGRAMS / "deferred_annotations.py", test_testing.node.endpoint]
        self.assertEqual(subprocess.check_output(command, text=True, timeout=PATIENCE).split(), ["ran"] * 5)

    def test_compiled_callers_work(self) -> None:
        with tempfile.TemporaryDirectory() as folder, mock.patch.object(sys, "path", [folder, *sys.path]):
            translate = [sys.executable, "-m", "cython", PROGRAMS / "compiled.py", "-o", "compiled.c"]
            build = ["cc", "-shared", "-fPIC", "-I", sysconfig.get_path("include"), "compiled.c", "-o", "compiled.so"]
            for command in (translate, build):
                subprocess.run(command, cwd=folder, check=True, timeout=5 * PATIENCE)
            compiled = importlib.import_module("compiled")
        tokens: list[int] = []
        compiled.hold(self.lock, tokens)
        asyncio.run(compiled.hold_in_task(self.async_lock, tokens))
        _thread.start_new_thread(compiled.hold, (self.lock, tokens))  # This thread has no frame of Python.
        eventually("each block has run", lambda: len(tokens) == 6)
        self.assert_becomes_free()

    async def test_client_is_a_context_manager_that_releases_no_lock(self) -> None:
        with self.client as client:
            lock = client.lock(self.name, ttl=3600).acquire()
        async with self.async_client as async_client:
            self.assertEqual(await async_client.fence(self.name, lock.token), "current")
        lock.release()

    async def test_wrong_calls_name_the_right_form(self) -> None:
        self.assertRaisesRegex(TypeError, "ttl=15", self.client.lock, "a", 30)
        self.assertRaisesRegex(TypeError, "either", self.client.watch, "a", prefix="b")
        for client in (self.client, self.async_client):
            self.assertRaisesRegex(TypeError, '@client.with_lock."NAME"', client.with_lock(print), "Ada")
        with self.assertRaisesRegex(TypeError, "await lock.run"):
            await self.async_lock().run(coroutine_function)

    async def test_asynchronous_client_rejects_work_that_gives_no_coroutine(self) -> None:
        for call in (self.async_client.lead, self.async_client.record):
            with self.assertRaisesRegex(TypeError, "async def.*`Client`"):
                await call(self.name, id)
        self.assert_becomes_free()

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
    "observer lost on_leader": "none function nullary",
    "work": "function nullary",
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
