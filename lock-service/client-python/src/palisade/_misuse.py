"""Notices when a program uses the result of `acquire` as if it came from the other client.

Python would raise `TypeError` by itself, but the program may have no reference with which to release the lock.
"""

from __future__ import annotations

from typing import NoReturn

from ._lease import Lease

NOT_ASYNC = "the locks of `Client` work without `await` and `async`: remove them, or use `AsyncClient`"
NOT_BLOCKING = "the locks of `AsyncClient` need `async with`"


class _Unlisted(type):
    """Hides the methods below from `collections.abc`. Frameworks await any result that `inspect.isawaitable`."""

    @property  # type: ignore[misc]
    def __mro__(cls) -> tuple[type, ...]:
        return tuple(it for it in cls.mro() if it.__module__ != __name__)


# Each method deletes `self`, because the error's traceback would keep the lock object alive.


class RejectsAsync(metaclass=_Unlisted):
    _lease: Lease

    def __await__(self) -> NoReturn:
        self._lease.is_misused = True
        del self
        raise TypeError(NOT_ASYNC)

    __aenter__ = __aexit__ = __await__


class RejectsWith(metaclass=_Unlisted):
    _lease: Lease

    def __enter__(self) -> NoReturn:
        self._lease.is_misused = True
        del self
        raise TypeError(NOT_BLOCKING)

    __exit__ = __enter__
