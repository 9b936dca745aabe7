"""Sends requests with httpx, in the caller's thread.

The pool of httpx is not used. An exception from a signal handler could leave its mutex locked, and it tests all its
connections for each request. Instead, a request takes one connection for itself, and gives it back only after a
complete answer. So nothing that was interrupted is ever used again.
"""

from __future__ import annotations

import contextlib
import math
import re
import ssl
import sys
import time
import traceback
import warnings
import weakref
from collections import deque
from typing import Any, Callable

import httpcore
import httpx

from ._attempt import Attempt, Response, Target, append_piece, causes_of, stream_response
from ._background import CHECK_INTERVAL, now
from ._event_body import EventBody
from ._httpx import build_request, failure_of
from ._names import HostNames
from ._nodes import Address, Node
from ._route import LONGEST_IDLE
from ._sockets import count_forks, reset_at_close

# For how long after its time limit a request still reads what has already arrived. If other threads compute, this
# thread waits for the interpreter at each step, which is not the node's fault.
LONGEST_OVERTIME = 2.0
ERRORS = (httpx.RequestError, httpx.InvalidURL)
SOCKET_TIMEOUT = re.compile(r"(The (read|write|handshake) operation )?timed out")

# Not a `WeakSet`: its callbacks can run in any thread, and swallow the exceptions of signal handlers.
_all: list[weakref.ref[Connections]] = []


class Connections:
    """The idle connections to all nodes. Each change is a single atomic operation, so threads need no mutex."""

    def __init__(self) -> None:
        self._idle: dict[tuple[Node, Address], deque[_Connection]] = {}
        _all[:] = [*(each for each in _all if each() is not None), weakref.ref(self)]

    def send(self, attempt: Attempt, target: Target) -> Response:
        if sys.is_finalizing():
            # A finalizer may release a lock after Python has emptied `sys.modules`. httpx imports these on each use.
            sys.modules.update(httpcore=httpcore, ssl=ssl, warnings=warnings)
        pools = self._idle
        idle = pools.setdefault((attempt.node, target.address), deque())
        connection = None
        try:
            request = build_request(attempt, target)
            connection = (None if attempt.is_long else _take(idle, attempt.node)) or _Connection(attempt, request.url)
            response = connection.send(attempt, request)
        except BaseException as error:
            if connection is not None:
                connection.close()
            if isinstance(error, ERRORS):
                raise _interruption_in(error) or failure_of(attempt, error) from None
            raise
        if response.is_own and connection.is_idle() and pools is self._idle:
            idle.append(connection)
        elif not (response.is_own and "events" in response.reply):
            connection.close()
        return response

    def close(self) -> None:
        """Closes the idle connections, and the others as soon as their requests have ended."""
        pools, self._idle = self._idle, {}
        for idle in list(pools.values()):
            with contextlib.suppress(IndexError):
                while True:
                    idle.pop().close()


def close_idle_connections() -> None:
    """Closes the idle connections of the threads of all clients."""
    for reference in list(_all):
        if connections := reference():
            connections.close()


def _take(idle: deque[_Connection], node: Node) -> _Connection | None:
    """Returns the connection that was used last, unless it is useless."""
    with contextlib.suppress(IndexError):
        while (connection := idle.pop()).generation != node.generation or connection.has_expired():
            connection.close()
        return connection
    return None


class _Connection(httpx.HTTPTransport):
    """A transport with one connection. It inherits `handle_request`, which instrumentations of httpx wrap."""

    def __init__(self, attempt: Attempt, url: httpx.URL) -> None:
        tls, proxy = attempt.route.tls, attempt.route.proxy
        self.generation = attempt.node.generation
        self._backend = _Backend() if proxy is None else _ProxyBackend(attempt.names)
        options: dict[str, Any] = {
            "ssl_context": tls,
            "keepalive_expiry": LONGEST_IDLE,
            "network_backend": self._backend,
        }
        if proxy is None:
            factory = httpcore.ConnectionPool(**options)
        else:
            factory = httpcore.HTTPProxy(str(proxy.url), proxy_auth=proxy.raw_auth, **options)
        connection = factory.create_connection(httpcore.URL(str(url)).origin)
        self.is_idle, self.has_expired = connection.is_idle, connection.has_expired
        # `HTTPTransport` passes requests to this attribute, and has no public way to set it.
        self._pool: Any = connection

    def send(self, attempt: Attempt, request: httpx.Request) -> Response:
        backend = self._backend
        backend.limit, backend.check = attempt.limit, attempt.check
        response = self.handle_request(request)
        attempt.record_headers(response.headers)
        if attempt.is_stream:
            backend.until = math.inf
            return stream_response(EventBody(attempt, response))
        backend.until, body = now() + attempt.body_limit, bytearray()
        for piece in response.iter_bytes():
            append_piece(body, piece)
        backend.check = _do_nothing  # An idle connection must not keep the request's lease alive.
        return attempt.parse(response.status_code, body)


class _Backend(httpcore.SyncBackend):
    """Opens a connection whose reads end at `until`, and call `check` regularly. httpx limits only each single read."""

    def __init__(self) -> None:
        # Each write sets `until` to `limit` seconds later.
        self.limit, self.until = 0.0, math.inf
        self.check: Callable[[], object] = _do_nothing

    def connect_tcp(self, *arguments: Any, **options: Any) -> httpcore.NetworkStream:
        forks, stream = count_forks(), super().connect_tcp(*arguments, **options)
        reset_at_close(stream.get_extra_info("socket"))
        if count_forks() != forks:  # Only once, so that a program that forks all the time still connects.
            stream.close()
            stream = super().connect_tcp(*arguments, **options)
            reset_at_close(stream.get_extra_info("socket"))
        return _Stream(stream, self)


class _ProxyBackend(_Backend):
    """Resolves the proxy's name within the time for connecting. A socket would wait for DNS without a limit."""

    def __init__(self, names: HostNames) -> None:
        super().__init__()
        self._names = names

    def connect_tcp(self, *_: Any, **options: Any) -> httpcore.NetworkStream:
        lookup = self._names.look_up(options["host"], options["timeout"])
        while pause := lookup.pause():
            time.sleep(pause)
        try:
            *hosts, last = lookup.addresses()
        except LookupError as error:
            raise httpcore.ConnectError(str(error)) from None
        options["timeout"] /= len(hosts) + 1
        for host in hosts:
            try:
                return super().connect_tcp(**{**options, "host": host})
            except (httpcore.ConnectError, httpcore.ConnectTimeout) as error:
                if _interruption_in(error):
                    raise
        return super().connect_tcp(**{**options, "host": last})


class _Stream(httpcore.NetworkStream):
    def __init__(self, stream: httpcore.NetworkStream, backend: _Backend) -> None:
        self._stream, self._backend = stream, backend

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if self._backend.until == math.inf:
            return self._stream.read(max_bytes, timeout)
        while (left := self._backend.until - now()) > -LONGEST_OVERTIME:
            self._backend.check()
            try:
                return self._stream.read(max_bytes, max(min(left, CHECK_INTERVAL), 0.001))
            except httpcore.ReadTimeout as error:
                if left <= CHECK_INTERVAL or _interruption_in(error):
                    raise
        raise httpcore.ReadTimeout("timed out")

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        self._stream.write(buffer, timeout)
        self._backend.until = now() + self._backend.limit

    def start_tls(self, *arguments: Any, **options: Any) -> httpcore.NetworkStream:
        return _Stream(self._stream.start_tls(*arguments, **options), self._backend)

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)

    def close(self) -> None:
        self._stream.close()


def _interruption_in(error: BaseException) -> BaseException | None:
    """Returns the exception of a signal handler or of another greenlet that httpcore has taken for the socket's."""
    causes = causes_of(error)
    cause = next((each for each in causes if isinstance(each, OSError)), causes[-1])
    frames = [frame for frame, _ in traceback.walk_tb(cause.__traceback__)]
    # gevent throws exceptions into a greenlet where it has switched away. It does the same with a socket's timeout.
    is_thrown = any("_greenlet_primitives" in frame.f_code.co_filename for frame in frames)
    if is_thrown and not SOCKET_TIMEOUT.fullmatch(str(cause)):
        return cause
    # Only a signal handler gets the frame that calls it as an argument.
    for caller, called in zip(frames, frames[1:]):
        for value in list(called.f_locals.values()):
            if any(each is caller for each in (value if type(value) is tuple else [value])):
                return cause
    return None


def _do_nothing() -> None:
    pass
