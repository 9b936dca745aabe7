"""Stops the body of an `async with` statement when its lock is lost, in the way of `asyncio.timeout`."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator

from ._errors import LockLost


class LossMessage(str):
    """Marks a cancellation that a loss has caused, so that the locks inside the cancelled work can tell."""


def is_caused_by_loss(error: BaseException | None) -> bool:
    return isinstance(error, asyncio.CancelledError) and any(isinstance(it, LossMessage) for it in error.args)


class Block:
    """Belongs to the task that creates it. Only that task's loop may call the methods."""

    def __init__(self) -> None:
        self._task = asyncio.current_task()
        self._earlier = self._task.cancelling() if self._task else 0
        self._loss: LockLost | None = None
        self._is_spared = self._is_in_run = self.has_cancelled = False

    def cancel(self, loss: LockLost) -> None:
        self._loss = loss
        if self._task and not (self._is_spared or self._is_in_run or self.has_cancelled):
            self.has_cancelled = self._task.cancel(LossMessage(loss))

    def spare(self) -> None:
        """The lock is released, so the report of a loss that is still on its way must cancel nothing."""
        self._is_spared = True

    @contextlib.contextmanager
    def leave_loss_to_run(self) -> Iterator[None]:
        """If the body waits in `lock.run`, that raises `LockLost`, which the body may catch."""
        if self._task is None or asyncio.current_task() is not self._task:
            yield
            return
        self._is_in_run = True
        try:
            yield
        except asyncio.CancelledError:
            if self._loss is not None:  # A timeout in the body may have interrupted `run`, and hide the loss.
                self._task.get_loop().call_soon(self.cancel, self._loss)
            raise
        finally:
            self._is_in_run = False

    def end(self, error: BaseException | None) -> LockLost | None:
        """Takes the cancellation back. Returns the loss if it is the only reason for the `CancelledError` `error`."""
        task, self._task = self._task, None
        if task is None or not self.has_cancelled or task.uncancel() > self._earlier:
            return None
        # An `AsyncExitStack` may be closed by another task, whose cancellation has another reason.
        return self._loss if isinstance(error, asyncio.CancelledError) and task is asyncio.current_task() else None
