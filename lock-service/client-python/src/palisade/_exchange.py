"""One request on a blocking connection. `http.client` writes and parses HTTP, and this module adds the deadlines."""

from __future__ import annotations

import http.client
import io
import re
import socket
import ssl
import zlib
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, cast

from ._background import CHECK_INTERVAL, now
from ._delivery import CLOSED, MAX_ANSWER, MAX_SILENCE, NOT_HTTP, TIMED_OUT, Delivery, append_piece, no_answer
from ._secret import find_signal_handler, frames_of

# For how long after its time limit a request still reads what has already arrived. If other threads compute, this
# thread waits for the interpreter at each step, which is not the node's fault.
LONGEST_OVERTIME = 2.0
SOCKET_TIMEOUT = re.compile(r"(The (read|write|handshake) operation )?timed out")
Headers = dict[str, str]


class Exchange:
    """Sends a request, and reads the head of its `response`."""

    def __init__(self, connection: socket.socket, delivery: Delivery, method: str, path: str, headers: Headers) -> None:
        request = _Request(delivery.node.endpoint.host, delivery.node.endpoint.ports[0])
        # No variable keeps the encoded secrets, because a dump of a waiting thread would show it.
        request.request(
            method,
            path,
            delivery.content if method == "POST" else None,
            {name: value.encode() for name, value in headers.items()},
        )
        connection.settimeout(delivery.limit)
        try:
            connection.sendall(request.data)
        except (ConnectionError, ssl.SSLError) as error:
            raise_if_interrupted(error)  # Otherwise read on, because the other side may have said why it has closed.
        request.sock = self._reader = _Reader(connection, now() + delivery.limit, delivery.check)
        self._reader.interval = delivery.check_interval
        try:
            self.response = response = request.getresponse()
            while response.status < 200:  # Of the interim responses, `begin` skips only 100.
                response.headers = cast(Any, None)
                response.begin()
        except http.client.HTTPException as error:
            raise no_answer(CLOSED if isinstance(error, http.client.RemoteDisconnected) else NOT_HTTP) from None
        # HTTP allows spaces after a header's value, but `http.client` then overlooks the chunks.
        if response.length is None and self._header("transfer-encoding") == "chunked":
            response.chunked, response.chunk_left = True, None
            response.will_close = "close" in self._header("connection")

    def _header(self, name: str) -> str:
        return self.response.headers.get(name, "").strip().lower()

    def read_body(self, seconds: float) -> bytearray:
        self._reader.until, body = now() + seconds, bytearray()
        with self.response:
            for piece in self._read_pieces():
                append_piece(body, piece)
        return body

    def read_events(self) -> Iterator[bytes]:
        self._reader.until, self._reader.check = now() + MAX_SILENCE, lambda: None
        with self._reader.connection, self.response:
            for piece in self._read_pieces():
                yield piece
                self._reader.until = now() + MAX_SILENCE

    def _read_pieces(self) -> Iterator[bytes]:
        # Some gateways compress although the request has not allowed it.
        is_packed = self._header("content-encoding") in ("gzip", "deflate")
        packed = zlib.decompressobj(zlib.MAX_WBITS | 32) if is_packed else None
        while piece := self.response.read1(1 << 16):
            yield packed.decompress(piece, MAX_ANSWER + 1) if packed else piece
        if self.response.length:
            raise no_answer(CLOSED)


def _real_connection_class() -> type:
    """While this module is imported, a library such as vcrpy may have replaced the class with its stub."""
    classes = (http.client.HTTPConnection, *object.__subclasses__())
    real = (it for it in classes if isinstance(it, type) and it.__name__ == "HTTPConnection")
    return next((it for it in real if it.__module__ == "http.client"), http.client.HTTPConnection)


if TYPE_CHECKING:
    _Connection = http.client.HTTPConnection
else:
    _Connection = _real_connection_class()


class _Request(_Connection):
    """Collects the head and the body, so that they go out in one packet."""

    data = b""

    def send(self, data: Any) -> None:
        self.data += data

    def close(self) -> None:
        """The connection belongs to the caller, who still reads the body."""


class _Reader(io.RawIOBase):
    """Reads until a deadline, and calls `check` regularly. The timeout of a socket limits only each single read."""

    def __init__(self, connection: socket.socket, until: float, check: Callable[[], object]) -> None:
        self.connection, self.until, self.check, self.interval = connection, until, check, CHECK_INTERVAL

    def makefile(self, _mode: str) -> io.BufferedReader[_Reader]:
        """This is all that an `HTTPResponse` needs of a socket."""
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while (left := self.until - now()) > -LONGEST_OVERTIME:
            self.check()
            self.connection.settimeout(max(min(left, self.interval), 0.001))
            try:
                return self.connection.recv_into(buffer)
            except TimeoutError as error:
                raise_if_interrupted(error)
                if left <= self.interval:
                    break
        raise no_answer(TIMED_OUT)


def raise_if_interrupted(error: BaseException) -> None:
    """Raises the error again if it comes from a signal handler or another greenlet, and only looks like a socket's."""
    if isinstance(error, http.client.IncompleteRead) and error.__context__:  # It stands for any `ValueError`.
        error = error.__context__
    frames = frames_of(error)
    # gevent throws exceptions into a greenlet where it has switched away. It does the same with a socket's timeout.
    is_thrown = any("_greenlet_primitives" in frame.f_code.co_filename for frame in frames)
    if (is_thrown and not SOCKET_TIMEOUT.fullmatch(str(error))) or find_signal_handler(frames) is not None:
        raise error
