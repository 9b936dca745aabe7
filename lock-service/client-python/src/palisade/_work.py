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
from collections import OrderedDict, defaultdict
from collections.abc import Coroutine, Iterator
from typing import Any

FUTURES = (asyncio.Future, concurrent.futures.Future)
# Subclasses do not count, because iterating over one could fetch pages. The last is the result of `futures.wait`.
CONTAINERS: tuple[type, ...] = (list, tuple, set, dict, defaultdict, OrderedDict, type(concurrent.futures.wait([])))
# Containers may contain themselves.
MAX_DEPTH = 3


class Work[T]:
    """A coroutine in a task of its own, which cannot hide that its caller was cancelled."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        if not inspect.isawaitable(work):
            raise TypeError(
                "work must return a coroutine: use `async def`, as in `await lock.run(work())`, or `Client`"
            )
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


@contextlib.contextmanager
def raise_at_shutdown() -> Iterator[None]:
    """Raises `CancelledError` if the application has cancelled all tasks during a job, even if it spared the caller.

    The work's own task cannot tell this: timeout libraries and task groups cancel it too.
    """
    decoy = asyncio.ensure_future(asyncio.Event().wait())
    try:
        yield
    finally:
        if decoy.cancelled():
            raise asyncio.CancelledError
        decoy.cancel()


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


def refuse_coroutine[T](result: T) -> T:
    """For a blocking function that only wraps a coroutine function."""
    if inspect.iscoroutine(result):
        raise TypeError(f"the work has returned {result!r} instead of running: use `AsyncClient`")
    return result


def check_ended(result: object) -> None:
    """Raises `TypeError` if a job has returned its work instead of doing it, and the error of a future that has failed.

    Either is a failure of the job, so nobody takes over. Futures end first, so that they do not outlast the lock.
    """
    parts = _parts_of(result)
    try:
        _check_parts(parts)
    finally:
        concurrent.futures.wait(_cancel_pool_futures(parts))


async def check_ended_in_loop(result: object) -> None:
    """Like `check_ended`, and also ends the tasks of the running loop."""
    parts, loop = _parts_of(result), asyncio.get_running_loop()
    try:
        _check_parts(parts)
    finally:
        running = _cancel_pool_futures(parts)
        await cancel_and_wait({it for it in parts if isinstance(it, asyncio.Future) and it.get_loop() is loop})
        await asyncio.gather(*map(asyncio.wrap_future, running), return_exceptions=True)


def _cancel_pool_futures(parts: list[object]) -> list[concurrent.futures.Future[Any]]:
    """Returns those that already run."""
    return [it for it in parts if isinstance(it, concurrent.futures.Future) and not (it.done() or it.cancel())]


def _parts_of(result: Any, depth: int = MAX_DEPTH) -> list[object]:
    """The result or its items, with each future that has succeeded replaced by its own result."""
    if depth and type(result) in CONTAINERS:
        items = (*result, *result.values()) if isinstance(result, dict) else result
        return [part for item in items for part in _parts_of(item, depth - 1)]
    return _parts_of(result.result(), depth - 1) if depth and _has_succeeded(result) else [result]


def _has_succeeded(part: object) -> bool:
    return isinstance(part, FUTURES) and part.done() and not part.cancelled() and part.exception() is None


def _check_parts(parts: list[object]) -> None:
    for part in parts:
        if isinstance(part, FUTURES) and part.done() and not part.cancelled() and (error := part.exception()):
            raise error
        if _is_running(part) or _is_lazy(part):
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
    return isinstance(result, FUTURES) and not _has_succeeded(result)


def _is_lazy(result: object) -> bool:
    """Only Python's own types count. A library's finished response can have `__next__` or `__await__` too."""
    if inspect.isgenerator(result):
        return inspect.getgeneratorstate(result) == inspect.GEN_CREATED
    if inspect.isasyncgen(result):
        return result.ag_frame is not None
    return result.cr_frame is not None if inspect.iscoroutine(result) else type(result) in (map, filter)
