"""The lock objects that programs use. Each is for one use, and a wrong call never frees what it holds.

An exception from a signal handler can end any of these methods at any point. Then the lock is no longer wanted, which
`Lease.is_wanted` says at once, without waiting for anything.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import weakref
from collections.abc import Coroutine
from types import TracebackType
from typing import Any, Callable, TypeVar

from ._background import aside, is_background
from ._errors import LockLost
from ._lease import Lease
from ._sockets import run

T = TypeVar("T")
Lost = Callable[[LockLost], object]


class BaseLock:
    """What `Lock` and `AsyncLock` have in common."""

    def __init__(self, lease: Lease, lost: Lost | None) -> None:
        self._lease, self._lost = lease, lost
        self._is_unused = threading.Lock()  # locked by the first `acquire`, for good
        self._owner: object = None
        self._others: list[object] = []

    def check(self) -> float:
        """Returns for how many seconds the lock is safe to use even if no further renewal succeeds.

        Raises `LockLost` from then on. It reads the clock, so it is right even if the whole process stood still.
        """
        left = self._lease.check()
        if not self._lease.is_wanted:
            raise self._lease.loss_error("it has been released")
        return left

    @property
    def held(self) -> bool:
        """Whether `check` succeeds."""
        try:
            self.check()
        except LockLost:
            return False
        return True

    @property
    def token(self) -> int:
        """The fencing token, of the lock that was named first. Raises `LockLost` like `check`."""
        return next(iter(self.tokens.values()))

    @property
    def tokens(self) -> dict[str, int]:
        """The fencing token of each lock. Raises `LockLost` like `check`."""
        self.check()
        return dict(self._lease.tokens)

    def _claim(self, caller: object) -> None:
        if not self._is_unused.acquire(blocking=False):
            self._others.append(caller)
            raise RuntimeError("a lock object is for one use: call client.lock(...) for each")
        self._owner = self._lease.caller = caller
        self._lease.user = weakref.ref(self)

    def _may_release(self, caller: object) -> None:
        if caller is not self._owner and caller in self._others:
            raise RuntimeError("another thread or task holds this lock; acquire() has failed in this one")


class Lock(BaseLock):
    """A lock for programs with threads. Use it once, best with `with`."""

    def acquire(self) -> Lock:
        """Waits for the lock. Raises `LockHeld` if it does not become free in time."""
        self._claim(threading.current_thread())
        try:
            self._wait()
            for _ in range(9):
                pass  # Python raises a signal handler's exception here at the latest, and not after this method.
            return self
        except BaseException:
            self._lease.is_wanted = False
            self._end()
            raise

    def release(self) -> None:
        """Frees the lock. Raises `LockLost` if it was lost before: somebody else may have had it since."""
        # Nothing is called before `try`, because an exception from a signal handler could keep the lock then.
        if self._others:
            self._may_release(threading.current_thread())
        if not self._lease.tokens:
            self._lease.check()  # says that it has not been acquired
        if self._lease.is_wanted:  # or else it is the second time
            try:
                self._lease.check()
            finally:
                self._lease.is_wanted = False
                self._end()

    def __enter__(self) -> Lock:
        self._lease.is_block = True
        self._claim(threading.current_thread())
        # Not by `acquire`: Python 3.10 can raise a signal handler's exception between its end and ours.
        try:
            self._wait()
            return self
        except BaseException:
            self._lease.is_wanted = False
            self._end()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.release()
        except LockLost:
            if error is None:
                raise

    def _wait(self) -> None:
        if self._lost is not None:
            # In a thread of its own, so that it may block and use the client.
            self._lease.on_loss = functools.partial(aside, "palisade-lost", self._lost)
        run(self._lease.acquire(self._lease.cluster.threads))

    def _end(self) -> None:
        # A finalizer may run in the background thread, which must not wait. It ends the lease anyway.
        if not is_background():
            run(self._lease.end(self._lease.cluster.threads))


class AsyncLock(BaseLock):
    """A lock for asyncio. Use it once, best with `async with`."""

    async def acquire(self) -> AsyncLock:
        """Waits for the lock. Raises `LockHeld` if it does not become free in time."""
        self._claim(asyncio.current_task())
        self._lease.on_loss = functools.partial(_report, asyncio.get_running_loop(), self._lease.work, self._lost)
        try:
            await self._lease.acquire(self._lease.cluster.tasks())
            return self
        except BaseException:
            self._lease.is_wanted = False
            await self._end()
            raise

    async def release(self) -> None:
        """Frees the lock. Raises `LockLost` if it was lost before: somebody else may have had it since."""
        if self._others:
            self._may_release(asyncio.current_task())
        if not self._lease.tokens:
            self._lease.check()
        if self._lease.is_wanted:
            try:
                self._lease.check()
            finally:
                self._lease.is_wanted = False
                await self._end()

    async def __aenter__(self) -> AsyncLock:
        self._lease.is_block = True
        return await self.acquire()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await _stop(self._lease.work)
        finally:
            try:
                await self.release()
            except LockLost:
                if error is None:
                    raise

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Does work while the lock is held. If the lock is lost, cancels the work and raises `LockLost`."""
        task = asyncio.ensure_future(work)
        self._lease.work.add(task)
        if not self.held:
            task.cancel()
        try:
            await asyncio.wait({task})
        finally:
            await _stop({task})
            self._lease.work.discard(task)
        self.check()
        return task.result()

    async def _end(self) -> None:
        await self._lease.end(self._lease.cluster.tasks())


async def _stop(work: set[asyncio.Future[Any]]) -> None:
    """Cancels work and waits for its end, even if the caller is cancelled again: the lock is released afterwards."""
    cancelled = None
    while running := {task for task in work if not task.done() and task is not asyncio.current_task()}:
        for task in running:
            task.cancel()
        try:
            await asyncio.wait(running)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


def _report(loop: asyncio.AbstractEventLoop, work: set[asyncio.Future[Any]], lost: Lost | None, loss: LockLost) -> None:
    """Cancels the work and tells the program, in its own loop."""

    def stop() -> None:
        for task in work:
            task.cancel()
        if lost is not None:
            lost(loss)

    with contextlib.suppress(RuntimeError):  # the loop has been closed
        loop.call_soon_threadsafe(stop)
