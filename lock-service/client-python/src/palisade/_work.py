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
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any, Generic, TypeVar

T = TypeVar("T")

FUTURES = (asyncio.Future, concurrent.futures.Future)
# How deep the client looks into the collections and futures that a job returns. They may contain themselves.
MAX_DEPTH = 3


class Work(Generic[T]):
    """A coroutine in a task of its own, which cannot hide that its caller was cancelled."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._anyio: Any = sys.modules.get("anyio")
        # Stands for the caller's cancel scopes of anyio, which do not reach another task.
        self._scope = self._anyio.CancelScope() if self._anyio and asyncio.iscoroutine(work) else None
        self.task: asyncio.Future[T] = asyncio.ensure_future(self._run_in_scope(work) if self._scope else work)
        if self._scope:
            self.task.add_done_callback(lambda _: work.close())  # The task may be cancelled before it has begun.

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
            await cancel_and_wait({self.task})

    async def _run_in_scope(self, work: Coroutine[Any, Any, T]) -> T:
        assert self._scope is not None
        with self._scope:
            return await work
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


def check_ended(result: object) -> None:
    """Raises `TypeError` if a job has returned its work instead of doing it, and the error of a future that has failed.

    Either is a failure of the job, so nobody takes over. Futures end first, so that they do not outlast the lock.
    """
    parts = list(_parts_of(result))
    try:
        _check_parts(parts, is_blocking=True)
    finally:
        concurrent.futures.wait(_cancel_pool_futures(parts))


async def check_ended_in_loop(result: object) -> None:
    """Like `check_ended`, and also ends the tasks of the running loop."""
    parts, loop = list(_parts_of(result)), asyncio.get_running_loop()
    try:
        _check_parts(parts, is_blocking=False)
    finally:
        running = _cancel_pool_futures(parts)
        await cancel_and_wait({it for it in parts if isinstance(it, asyncio.Future) and it.get_loop() is loop})
        await asyncio.gather(*map(asyncio.wrap_future, running), return_exceptions=True)


def _cancel_pool_futures(parts: list[object]) -> list[concurrent.futures.Future[Any]]:
    """Returns those that already run."""
    return [it for it in parts if isinstance(it, concurrent.futures.Future) and not (it.done() or it.cancel())]


def _parts_of(result: object, depth: int = MAX_DEPTH) -> Iterator[object]:
    if depth < 0 or result is None or isinstance(result, (str, bytes, int, float)):
        return
    if isinstance(result, (list, tuple, set, dict)):
        for part in (*result, *result.values()) if isinstance(result, dict) else result:
            yield from _parts_of(part, depth - 1)
    elif isinstance(result, FUTURES) and result.done() and not result.cancelled() and result.exception() is None:
        yield from _parts_of(result.result(), depth - 1)
    else:
        yield result


def _check_parts(parts: list[object], is_blocking: bool) -> None:
    for part in parts:
        if isinstance(part, FUTURES) and part.done() and not part.cancelled() and (error := part.exception()):
            raise error
        if _is_running(part) or _is_lazy(part, is_blocking):
            raise TypeError(f"the work has returned {part!r} instead of waiting for it")


def _is_running(result: Any) -> bool:
    # Only a program that has imported these modules can return their objects.
    processes, pools = sys.modules.get("multiprocessing.process"), sys.modules.get("multiprocessing.pool")
    if isinstance(result, threading.Thread) or (processes and isinstance(result, processes.BaseProcess)):
        return bool(result.is_alive())
    if pools and isinstance(result, pools.AsyncResult):
        return not result.ready()
    if isinstance(result, subprocess.Popen):
        return result.poll() is None
    if isinstance(result, asyncio.subprocess.Process):
        return result.returncode is None
    return isinstance(result, FUTURES)


def _is_lazy(result: object, is_blocking: bool) -> bool:
    # Files and the cursors of databases are iterators too, but they are true results.
    if inspect.isgenerator(result) or (isinstance(result, (Iterator, AsyncIterator)) and not hasattr(result, "close")):
        return True
    # Asynchronous libraries have awaitable objects that are true results, such as connections and rows.
    return isinstance(result, Coroutine) or (is_blocking and inspect.isawaitable(result))
