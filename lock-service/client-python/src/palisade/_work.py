"""The program's work under a lock: how to stop it, and whether it has really ended."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
import math
import subprocess
import sys
import threading
from collections.abc import Coroutine
from typing import Any, Generic, TypeVar

T = TypeVar("T")

FUTURES = (asyncio.Future, concurrent.futures.Future)


class Work(Generic[T]):
    """A coroutine in a task of its own, which cannot hide that its caller was cancelled."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._anyio: Any = sys.modules.get("anyio")
        # Stands for the caller's cancel scopes of anyio, which do not reach another task.
        self._scope = self._anyio.CancelScope() if self._anyio and asyncio.iscoroutine(work) else None
        self._is_interrupted = False
        self.task: asyncio.Future[T] = asyncio.ensure_future(self._run_in_scope(work) if self._scope else work)
        if self._scope:
            self.task.add_done_callback(lambda _: work.close())  # The task may be cancelled before it has begun.

    @property
    def is_complete(self) -> bool:
        """Whether the work has returned, and not because it was cancelled. Before Python 3.11, that is unknown."""
        task = self.task
        if self._is_interrupted or not task.done() or task.cancelled() or task.exception():
            return False
        return sys.version_info >= (3, 11) and isinstance(task, asyncio.Task) and not task.cancelling()

    async def wait(self) -> None:
        """Passes a cancellation on to the work, and raises it only after the work has ended."""
        try:
            await asyncio.wait({self.task})
        except asyncio.CancelledError:
            if self._scope and self._anyio.current_effective_deadline() == -math.inf:
                # Cancelling the task would break through the shields of anyio, such as that of a call in a thread.
                self._scope.cancel()
                with self._anyio.CancelScope(shield=True):
                    await asyncio.wait({self.task})
            raise
        finally:
            self._is_interrupted |= not self.task.done()
            await cancel_and_wait({self.task})

    async def _run_in_scope(self, work: Coroutine[Any, Any, T]) -> T:
        assert self._scope is not None
        with self._scope:
            result = await work
            if sys.version_info >= (3, 11) and self._scope.cancel_called and (task := asyncio.current_task()):
                self._is_interrupted |= task.cancelling() > 0
            return result
        raise asyncio.CancelledError


async def cancel_and_wait(work: set[asyncio.Future[Any]]) -> None:
    """Cancels the tasks and waits until they have ended.

    It waits even if the caller is cancelled again, because the caller releases the lock afterwards.
    """
    cancelled = None
    while running := {task for task in work if not task.done() and task is not asyncio.current_task()}:
        for task in running:
            task.cancel()
        try:
            # A cancel scope of anyio would cancel the caller, and so the work's clean-up, again and again.
            anyio = sys.modules.get("anyio")
            with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
                await asyncio.wait(running)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


def check_is_blocking(function: object, advice: str) -> None:
    """Refuses a function whose body would run only after the lock has been released."""
    kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    if any(is_kind(function) for is_kind in kinds):
        raise TypeError(f"{getattr(function, '__name__', 'work')} goes on after it has returned: {advice}")


def refuse_coroutine(result: T) -> T:
    """For a blocking function that only wraps a coroutine function."""
    if inspect.iscoroutine(result):
        raise TypeError(f"the work has returned {result!r} instead of running: use `AsyncClient`")
    return result


def find_unfinished(result: object, is_blocking: bool) -> list[object]:
    """Returns what a job has returned instead of doing it, or instead of waiting for it."""
    return [part for part in _parts_of(result) if _is_unfinished(part, is_blocking)]


def find_failure(result: object) -> BaseException | None:
    """Returns the exception of a future that a job has returned.

    Work that the client cannot stop is a failure too, so that nobody takes over while it goes on.
    """
    for part in _parts_of(result):
        may_be_thread = isinstance(part, asyncio.Future) and not isinstance(part, asyncio.Task)
        if (may_be_thread or isinstance(part, (threading.Thread, subprocess.Popen))) and _is_unfinished(part, False):
            return not_done(part)
        if isinstance(part, FUTURES) and not _is_unfinished(part, False) and (error := part.exception()) is not None:
            return error
    return None


def not_done(part: object) -> TypeError:
    return TypeError(f"the work has returned {part!r} instead of waiting for it")


def stop_futures(unfinished: list[object]) -> None:
    """Cancels the futures of pools, and waits for those that already run."""
    for part in [each for each in unfinished if isinstance(each, concurrent.futures.Future) and not each.cancel()]:
        part.exception()


async def stop_futures_and_tasks(unfinished: list[object]) -> None:
    """Like `stop_futures`, and also for those of the running loop."""
    loop = asyncio.get_running_loop()
    tasks = {each for each in unfinished if isinstance(each, asyncio.Future) and each.get_loop() is loop}
    running = [each for each in unfinished if isinstance(each, concurrent.futures.Future) and not each.cancel()]
    await cancel_and_wait(tasks)
    if running:
        await asyncio.wait([asyncio.wrap_future(each) for each in running])


def _parts_of(result: object) -> list[object]:
    parts = list(result) if isinstance(result, (list, tuple, set)) else [result]
    # A future may have ended with a coroutine or a generator as its result.
    ended = [part for part in parts if isinstance(part, FUTURES) and part.done() and not part.cancelled()]
    return parts + [future.result() for future in ended if future.exception() is None]


def _is_unfinished(part: object, is_blocking: bool) -> bool:
    if isinstance(part, FUTURES):
        return not part.done() or part.cancelled()
    if isinstance(part, threading.Thread):
        return part.is_alive()
    if isinstance(part, subprocess.Popen):
        return part.poll() is None
    is_lazy = isinstance(part, (Coroutine, map, filter)) or inspect.isgenerator(part) or inspect.isasyncgen(part)
    # Asynchronous libraries have awaitable objects that are true results, such as connections and rows.
    return is_lazy or (is_blocking and inspect.isawaitable(part))
