"""The program's work under a lock: how to stop it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import sys
from collections.abc import Callable, Coroutine, Iterator
from typing import Any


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

    async def wait(self, is_cancelled: Callable[[], bool]) -> None:
        """Passes a cancellation on to the work, and raises it only after the work has ended.

        is_cancelled: says whether the loss of the lock has cancelled both the work and, maybe, this caller.
        """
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
            await cancel_and_wait({self.task}, is_cancelled())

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


async def cancel_and_wait(work: set[asyncio.Future[Any]], is_cancelled: bool = False) -> None:
    """Cancels the tasks and waits until they have ended.

    It waits even if the caller is cancelled again, because the caller releases the lock afterwards.

    is_cancelled: the tasks have just been cancelled, and a second time would interrupt their clean-up.
    """
    cancelled = None
    while running := {task for task in work if not task.done() and task is not asyncio.current_task()}:
        for task in running:
            if not (is_cancelled and isinstance(task, asyncio.Task) and task.cancelling()):
                task.cancel()
        is_cancelled = False
        try:
            # A cancel scope of anyio would cancel the caller, and so the work's clean-up, again and again.
            anyio = sys.modules.get("anyio")
            with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
                await asyncio.wait(running)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled
