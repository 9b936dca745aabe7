"""The body of a stream of events, for a blocking caller.

A thread reads it for as long as the stream is open. The caller cannot do that itself: if it drops the stream, a
finalizer would close the connection, and finalizers swallow the exceptions of signal handlers.
"""

from __future__ import annotations

import functools
import socket
import time
import weakref
from collections.abc import Callable, Iterator

from ._background import Mailbox, start
from ._delivery import MAX_SILENCE, Delivery, broken_by, wait_for_result
from ._nodes import NoAnswer
from ._sockets import shut_down

# The thread stops receiving while the caller has not taken this many pieces.
MAX_UNREAD = 4
READER_PAUSE = 0.02


class EventBody:
    """If this object is deleted, its connection ends with the next piece."""

    def __init__(self, delivery: Delivery, body: Iterator[bytes], connection: socket.socket | None) -> None:
        self._check_stop, self._connection = delivery.request.check_stop, connection
        self._received: Mailbox[bytes | Exception] = Mailbox()
        self.is_closed = False
        is_wanted, pieces = functools.partial(_is_wanted, weakref.ref(self)), _read(body)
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
        shut_down(self._connection)


def _is_wanted(reference: weakref.ref[EventBody]) -> bool:
    body = reference()
    return body is not None and not body.is_closed


def _read(body: Iterator[bytes]) -> Iterator[bytes | Exception]:
    try:
        yield from filter(None, body)
        yield b""
    except Exception as error:
        yield error if isinstance(error, NoAnswer) else broken_by(error)


def _pass_on(
    pieces: Iterator[bytes | Exception], received: Mailbox[bytes | Exception], is_wanted: Callable[[], bool]
) -> None:
    for piece in pieces:
        received.put(piece)
        while len(received.items) >= MAX_UNREAD and is_wanted():
            time.sleep(READER_PAUSE)
        if not is_wanted():
            return
