"""The `with` statement that holds a lock.

The thread or task alone does not tell who will release a lock. A thread of a pool enters a context manager for one
request, and then serves the next request, while another thread will leave the context manager.
"""

from __future__ import annotations

import inspect
import sys
from types import FrameType


class Statement:
    def __init__(self, frame: FrameType) -> None:
        # A reference to the frame would keep its variables alive, and the lock object with them.
        self._frame_id, self._code = id(frame), frame.f_code

    @staticmethod
    def of_caller() -> Statement:
        """The statement that has called the calling function. A compiled caller has no frame."""
        frame = sys._getframe(1)
        return Statement(frame.f_back or frame)

    @property
    def is_in_coroutine(self) -> bool:
        return bool(self._code.co_flags & inspect.CO_COROUTINE)

    def is_on_stack(self) -> bool:
        """Whether the statement's function has called the caller. A generator that has yielded is on no stack."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and not (id(frame) == self._frame_id and frame.f_code is self._code):
            frame = frame.f_back
        return frame is not None
