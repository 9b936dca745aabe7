"""The place at which the application uses a lock object: a `with` statement, or a call of `acquire`.

The thread or task alone does not tell who will release a lock. A thread of a pool enters a context manager for one
request, and then serves the next request, while another thread will leave the context manager.
"""

from __future__ import annotations

import dis
import functools
import inspect
import sys
from types import CodeType, FrameType

# The instructions that can come between a call or `await`, and the use of its result.
_CALL_SUFFIX = ("COPY", "EXTENDED_ARG", "YIELD_FROM", "YIELD_VALUE", "RESUME", "JUMP_BACKWARD_NO_INTERRUPT", "END_SEND")
_AWAITING = ("GET_AWAITABLE", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL __aexit__")


class Statement:
    def __init__(self, frame: FrameType) -> None:
        # A reference to the frame would keep its variables alive, and the lock object with them.
        self._frame_id, self._code = id(frame), frame.f_code
        self._offset = frame.f_lasti

    @staticmethod
    def of_caller() -> Statement:
        """The place from which the calling function was called. A thread's or greenlet's first function has none."""
        frame = sys._getframe(1)
        return Statement(frame.f_back or frame)

    def shares_frame_with(self, other: Statement) -> bool:
        return self._frame_id == other._frame_id and self._code is other._code

    @property
    def discards_result(self) -> bool:
        """For a call: whether it is a statement of its own, or only a condition."""
        return _next_operation(self._code, self._offset).startswith(("POP_", "TO_BOOL"))

    @property
    def awaits_result(self) -> bool:
        return self.is_in_coroutine and _next_operation(self._code, self._offset).startswith(_AWAITING)

    @property
    def is_in_coroutine(self) -> bool:
        return bool(self._code.co_flags & inspect.CO_COROUTINE)

    def is_on_stack(self) -> bool:
        """Whether the statement's function has called the caller. A generator that has yielded is on no stack."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and not (id(frame) == self._frame_id and frame.f_code is self._code):
            frame = frame.f_back
        return frame is not None


@functools.lru_cache(maxsize=256)
def _next_operation(code: CodeType, offset: int) -> str:
    later = (each for each in dis.get_instructions(code) if each.offset > offset)
    return next((f"{each.opname} {each.argrepr}" for each in later if each.opname not in _CALL_SUFFIX), "")
