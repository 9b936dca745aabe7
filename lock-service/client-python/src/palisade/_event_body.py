"""The body of a stream of events, for a blocking caller.

A thread reads it for as long as the stream is open. The caller cannot do that itself: if it drops the stream, httpx
would close the connection in a finalizer, which swallows the exceptions of signal handlers.
"""

from __future__ import annotations

import functools
import time
import weakref
from collections.abc import Iterator
from typing import Callable

import httpx

from ._attempt import MAX_SILENCE, Attempt, wait_for_result
from ._background import Mailbox, start
from ._httpx import failure_of, shut_down

# The thread stops receiving while the caller has not taken this many pieces.
MAX_UNREAD = 4
READER_PAUSE = 0.02


class EventBody:
    """If this object is deleted, its connection ends with the next piece."""

    def __init__(self, attempt: Attempt, response: httpx.Response) -> None:
        self._check_stop, self._stream = attempt.request.check_stop, response.extensions.get("network_stream")
        self._received: Mailbox[bytes | Exception] = Mailbox()
        self.is_closed = False
        is_wanted, pieces = functools.partial(_is_wanted, weakref.ref(self)), _read(attempt, response)
        has_thread = start(functools.partial(_pass_on, pieces, self._received, is_wanted), is_long=is_wanted)
        self._own_pieces = None if has_thread else pieces

    def read(self) -> bytes:
        """Returns the next piece, or empty bytes at the end."""
        if self._own_pieces is not None:
            self._received.put(next(self._own_pieces))
        return wait_for_result(self._received, MAX_SILENCE, self._check_stop)

    def close(self) -> None:
        """Any thread may call this."""
        self.is_closed = True
        shut_down(self._stream)


def _is_wanted(reference: weakref.ref[EventBody]) -> bool:
    body = reference()
    return body is not None and not body.is_closed


def _read(attempt: Attempt, response: httpx.Response) -> Iterator[bytes | Exception]:
    try:
        yield from filter(None, response.iter_bytes())
        yield b""
    except Exception as error:
        yield failure_of(attempt, error)
    finally:
        response.close()


def _pass_on(
    pieces: Iterator[bytes | Exception], received: Mailbox[bytes | Exception], is_wanted: Callable[[], bool]
) -> None:
    for piece in pieces:
        received.put(piece)
        while len(received.items) >= MAX_UNREAD and is_wanted():
            time.sleep(READER_PAUSE)
        if not is_wanted():
            return
