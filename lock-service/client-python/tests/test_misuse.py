"""The idioms of other lock libraries, and wrong arguments. Each works, or fails and leaves no lock behind."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import unittest
from typing import Any

import palisade
import test_testing
from cluster import PATIENCE, eventually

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
        second = self.lock().acquire()
        with second:
            with self.assertRaisesRegex(RuntimeError, "for one use"), second:
                self.fail("it is not reentrant")
            self.assertTrue(second.held)
        self.assertRaisesRegex(palisade.LockLost, "not reentrant", second.release)
        async with await self.async_lock().acquire() as third:
            self.assertTrue(third.held)
        self.assert_becomes_free()

    async def test_with_does_not_run_its_block_if_the_acquired_lock_is_lost(self) -> None:
        lock = self.lock(maximum_hold=0.01).acquire()
        eventually("it is lost", lambda: not lock.held)
        with self.assertRaises(palisade.LockLost), lock:
            self.fail("it is lost")
        lock = await self.async_lock(maximum_hold=0.01).acquire()
        eventually("it is lost", lambda: not lock.held)
        with self.assertRaises(palisade.LockLost):
            async with lock:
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
        self.assertRaisesRegex(RuntimeError, "not reentrant", enter)
        await asyncio.to_thread(self.assertRaisesRegex, RuntimeError, "for one use", enter)
        lock.check()
        lock.release()

        lock = self.async_lock()
        if await lock.acquire():
            with self.assertRaisesRegex(RuntimeError, "not reentrant"):
                async with lock:
                    self.fail("it is not reentrant")
        lock.check()
        await lock.release()

    async def test_lock_of_a_rejected_with_is_released_when_its_object_is_dropped(self) -> None:
        with self.assertRaisesRegex(RuntimeError, "without acquire"), contextlib.ExitStack() as stack:
            stack.enter_context(self.lock().acquire())
        self.assert_becomes_free()
        with self.assertRaisesRegex(TypeError, "async with"), await self.async_lock().acquire():
            self.fail("it needs async with")
        self.assert_becomes_free()
        with self.assertRaisesRegex(RuntimeError, "without acquire"):
            async with await asyncio.wait_for(self.async_lock().acquire(), PATIENCE):
                self.fail("another function has acquired it")
        await asyncio.to_thread(self.assert_becomes_free)

    async def test_blocking_lock_cannot_be_awaited(self) -> None:
        with self.assertRaisesRegex(TypeError, "AsyncClient"):
            await self.lock().acquire()
        with self.assertRaisesRegex(TypeError, "AsyncClient"):
            async with self.lock().acquire():
                self.fail("it blocks")
        (await asyncio.sleep(0, self.lock().acquire())).release()
        (await asyncio.to_thread(self.lock().acquire)).release()
        self.assertEqual(self.client.holders(self.name), [])

    async def test_acquire_with_arguments_names_the_right_form(self) -> None:
        for arguments, named in (([False], {}), ([], {"blocking": False}), ([], {"timeout": 5})):
            self.assertRaisesRegex(TypeError, "timeout=0.*LockHeld", self.lock().acquire, *arguments, **named)
            with self.assertRaisesRegex(TypeError, "timeout=0.*LockHeld"):
                await self.async_lock().acquire(*arguments, **named)
        self.assertEqual(self.client.holders(self.name), [])

    async def test_client_is_a_context_manager_that_releases_no_lock(self) -> None:
        with self.client as client:
            lock = client.lock(self.name, ttl=3600).acquire()
        async with self.async_client as async_client:
            self.assertEqual(await async_client.fence(self.name, lock.token), "current")
        lock.release()
