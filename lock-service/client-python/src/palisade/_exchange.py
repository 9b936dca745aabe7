"""One HTTP request and its response, without any IO, for threads and asyncio alike. httptools parses the response."""

from __future__ import annotations

import zlib
from collections.abc import Callable

import httptools

from ._background import now
from ._delivery import (
    CLOSED,
    MAX_ANSWER,
    MAX_SILENCE,
    NOT_HTTP,
    TOO_LONG,
    Delivery,
    Response,
    Target,
    broken_by,
    no_answer,
)
from ._nodes import NoAnswer, NotConnected

# For how long after its time limit a request still reads what has already arrived. If other threads compute, this
# thread waits for the interpreter at each step, which is not the node's fault.
LONGEST_OVERTIME = 2.0
# How many bytes may arrive before the next piece of a body, such as headers.
MAX_HEAD = 1 << 20
READ_SIZE = 1 << 16


# Callers must not keep the results of these two in a variable, because a dump of a waiting thread would show secrets.


def encode_request(delivery: Delivery, target: Target) -> bytes:
    """The head and the body together, so that they go out in one packet."""
    path, headers, proxy = delivery.path, delivery.headers, delivery.route.proxy
    if proxy and delivery.scheme == "http":
        path, headers = f"http://{delivery.authority(target)}{path}", {**headers, **proxy.login}
    if delivery.content is None:
        return _encode_head(delivery.method, path, headers)
    headers = {**headers, "content-length": str(len(delivery.content))}
    return _encode_head(delivery.method, path, headers) + delivery.content


def encode_tunnel_request(delivery: Delivery, target: Target, login: dict[str, str]) -> bytes:
    node = delivery.authority(target)
    return _encode_head("CONNECT", node, {"host": node, **login})


def _encode_head(method: str, path: str, headers: dict[str, str]) -> bytes:
    """The settings and arguments that get here have been checked, and contain no line ends."""
    return "\r\n".join([f"{method} {path} HTTP/1.1", *map(": ".join, headers.items()), "\r\n"]).encode()


class _Parser:
    """Reads one final response, and skips interim ones. httptools calls the members whose names begin with `on_`."""

    def __init__(self) -> None:
        # 0 until the head is complete.
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self.is_complete = self.is_reusable = False
        self.pieces: list[bytes] = []
        self._fields: dict[bytes, bytes] = {}
        self._head_bytes = 0
        self.on_header, self.on_body = self._fields.__setitem__, self.pieces.append
        self._parser = httptools.HttpResponseParser(self)
        # RFC 9112 lets a client accept a bare LF. Some servers pad the size of a chunk.
        self._parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True, lenient_spaces_after_chunk_size=True)

    def feed(self, data: bytes) -> None:
        """Takes the next bytes of the connection, which are empty at its end. Take the `pieces` after each call."""
        if not data:
            # Only a body without a length ends with its connection.
            if not self.status or b"content-length" in self.headers or b"transfer-encoding" in self.headers:
                raise no_answer(CLOSED)
            self.is_complete = True
            return
        interruption = None
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # httptools wraps what a signal handler raises during a callback.
            interruption = error.__context__ or error
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            interruption = no_answer(NOT_HTTP)
        if interruption is not None:
            raise interruption
        self._head_bytes = 0 if self.pieces else self._head_bytes + len(data)
        if self._head_bytes > MAX_HEAD:
            raise no_answer(TOO_LONG)
        if self.is_complete:
            del self._parser  # It refers to this object, so both would wait for the garbage collector.

    def header(self, name: str) -> str | None:
        value = self.headers.get(name.encode())
        return None if value is None else value.strip().decode("latin-1")

    def on_message_begin(self) -> None:
        if self.status:
            raise no_answer("the connection has delivered a second response")
        self._fields.clear()

    def on_headers_complete(self) -> None:
        if (status := self._parser.get_status_code()) >= 200:
            self.status, self.headers = status, {name.lower(): value for name, value in self._fields.items()}

    def on_message_complete(self) -> None:
        if self.status:
            self.is_complete, self.is_reusable = True, self._parser.should_keep_alive()


class Reading:
    """Until `is_done`, pass the bytes of the connection to `feed`, and empty bytes at its end.

    Wait for them only `until` that time, and call `check` after each `interval` without any.
    """

    def __init__(self, delivery: Delivery, seconds: float) -> None:
        self._delivery, self._parser = delivery, _Parser()
        self.until, self.interval = now() + seconds, delivery.check_interval
        self.check: Callable[[], object] = delivery.check
        self.is_done = False

    def feed(self, data: bytes) -> None:
        raise NotImplementedError


class Tunnel(Reading):
    """The response of a proxy to CONNECT. What follows its head is already the node's."""

    def feed(self, data: bytes) -> None:
        self._parser.feed(data)
        if self._parser.status >= 300:
            raise self._delivery.refused_by_proxy(str(self._parser.status))
        self.is_done = bool(self._parser.status)


class Exchange(Reading):
    """The response of a node. For a stream of events, it is done after the head. `next_events` then continues."""

    def __init__(self, delivery: Delivery) -> None:
        super().__init__(delivery, delivery.limit)
        self._body = bytearray()
        self._unpacker: zlib._Decompress | None = None

    def feed(self, data: bytes) -> None:
        parser, delivery = self._parser, self._delivery
        had_head = parser.status
        parser.feed(data)
        if parser.status and not had_head:
            delivery.record_headers(parser.header)
            # Some gateways compress although the request has not asked for it.
            if (parser.header("content-encoding") or "").lower() in ("gzip", "deflate"):
                self._unpacker = zlib.decompressobj(zlib.MAX_WBITS | 32)
            self.until = now() + delivery.body_limit
        if parser.pieces:
            self._add_to_body(b"".join(parser.pieces))
            parser.pieces.clear()
        self.is_done = parser.is_complete or delivery.is_stream

    def response(self) -> Response:
        return self._delivery.parse(self._parser.status, self._body)

    @property
    def is_reusable(self) -> bool:
        return self._parser.is_reusable and "connection" not in self._delivery.headers

    def next_events(self) -> bytes | None:
        """Returns the next piece of a stream, empty bytes at its end, or None if more must be fed first."""
        if not (self._body or self._parser.is_complete):
            self.until, self.check = now() + MAX_SILENCE, lambda: None
            return None
        piece, self._body = bytes(self._body), bytearray()
        return piece

    def _add_to_body(self, piece: bytes) -> None:
        try:
            self._body += self._unpacker.decompress(piece, MAX_ANSWER + 1) if self._unpacker else piece
        except zlib.error as error:
            raise no_answer(str(error)) from None
        if len(self._body) > MAX_ANSWER:
            raise no_answer(TOO_LONG)


def failure_of(delivery: Delivery, error: Exception, *, is_connected: bool) -> Exception:
    """A request that has got no connection, or no tunnel, was certainly not sent."""
    if is_connected:
        return error if isinstance(error, NoAnswer) else broken_by(error)
    return error if isinstance(error, NotConnected) else delivery.not_connected(error)
