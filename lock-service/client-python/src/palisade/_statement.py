"""The place at which the application uses a lock object: a `with` statement, or a call of `acquire`.

The thread or task alone does not tell who will release a lock. A thread of a pool enters a context manager for one
request, and then serves the next request, while another thread will leave the context manager.
"""

from __future__ import annotations

import dis
import inspect
import sys
from types import FrameType

_AWAITING = ("GET_AWAITABLE", "BEFORE_ASYNC_WITH")


class Statement:
    def __init__(self, frame: FrameType) -> None:
        # A reference to the frame would keep its variables alive, and the lock object with them.
        self._frame_id, self._code = id(frame), frame.f_code
        self._offset, self._line = frame.f_lasti, frame.f_lineno

    @staticmethod
    def of_caller() -> Statement:
        """The place from which the calling function was called. A thread's or greenlet's first function has none."""
        frame = sys._getframe(1)
        return Statement(frame.f_back or frame)

    def awaits_result(self) -> bool:
        """For a call: whether `await` or `async with` follows, which would fail only after the lock is acquired.

        An `__await__` that raises would be simpler, but frameworks await every result that has one.
        """
        if not self.is_in_coroutine:
            return False
        later = (it for it in dis.get_instructions(self._code) if it.offset > self._offset and it.opname != "COPY")
        step = next(later, None)
        return step is not None and (step.opname in _AWAITING or step.argrepr == "__aexit__")

    def has_in_header(self, call: Statement) -> bool:
        """For a `with`: whether the call ran before it, but is not on an earlier line, and so is part of its header."""
        is_same_frame = self._frame_id == call._frame_id and self._code is call._code
        return is_same_frame and call._offset < self._offset and call._line >= self._line

    @property
    def is_in_coroutine(self) -> bool:
        return bool(self._code.co_flags & inspect.CO_COROUTINE)

    def is_on_stack(self) -> bool:
        """Whether the statement's function has called the caller. A generator that has yielded is on no stack."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and not (id(frame) == self._frame_id and frame.f_code is self._code):
            frame = frame.f_back
        return frame is not None
