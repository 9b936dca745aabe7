"""Sends requests with `http.client`, in the caller's thread.

A request takes one connection for itself, and gives it back only after a complete answer. So no connection is used
again after an exception from a signal handler has interrupted it.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import weakref
import zlib
from collections import deque

from ._background import now
from ._call import PARALLEL_REQUESTS
from ._delivery import Delivery, Response, Target, describe_error, no_answer, stream_response
from ._event_body import EventBody
from ._exchange import Exchange, raise_if_interrupted
from ._nodes import Address, Node
from ._route import LONGEST_IDLE, LONGEST_IDLE_BEFORE_WAIT
from ._sockets import open_socket

ERRORS = (OSError, http.client.HTTPException, zlib.error, UnicodeError)
# How many idle connections to keep for each node: one for each turn, including the urgent ones.
MAX_IDLE = 2 * PARALLEL_REQUESTS
# Connections, each with its `_generation` and the time of its last use.
Idle = deque[tuple[socket.socket, tuple[int, bytes], float]]

# Not a `WeakSet`: its callbacks can run in any thread, and swallow the exceptions of signal handlers.
_all: list[weakref.ref[Connections]] = []


class Connections:
    """The idle connections to all nodes. Each change is a single atomic operation, so threads need no mutex."""

    def __init__(self) -> None:
        self._idle: dict[tuple[Node, Address], Idle] = {}
        _all[:] = [*(each for each in _all if each() is not None), weakref.ref(self)]

    def send(self, delivery: Delivery, target: Target) -> Response:
        pools, generation, connection = self._idle, _generation(delivery), None
        idle = pools.setdefault((delivery.node, target.address), deque())
        try:
            connection = _take(idle, delivery) or _connect(delivery, target)
            path, headers, proxy = delivery.path, delivery.headers, delivery.route.proxy
            if proxy and delivery.scheme == "http":
                path, headers = f"http://{delivery.authority(target)}{path}", {**headers, **proxy.login}
            exchange = Exchange(connection, delivery, delivery.method, path, headers)
            delivery.record_headers(exchange.response.headers.get)
            if delivery.is_stream:
                return stream_response(EventBody(delivery, exchange.read_events(), connection))
            response = delivery.parse(exchange.response.status, exchange.read_body(delivery.body_limit))
        except BaseException as error:
            if connection is not None:
                connection.close()
            if not isinstance(error, ERRORS):
                raise
            raise_if_interrupted(error)
            raise (no_answer(describe_error(error)) if connection else delivery.not_connected(error)) from None
        is_reusable = response.is_own and "connection" not in headers and not exchange.response.will_close
        if is_reusable and pools is self._idle and len(idle) < MAX_IDLE:
            idle.append((connection, generation, now()))
        else:
            connection.close()
        return response

    def close(self) -> None:
        """Closes the idle connections, and the others as soon as their requests have ended."""
        pools, self._idle = self._idle, {}
        for idle in list(pools.values()):
            with contextlib.suppress(IndexError):
                while True:
                    idle.pop()[0].close()


def close_idle_connections() -> None:
    """Closes the idle connections of the threads of all clients."""
    for reference in list(_all):
        if connections := reference():
            connections.close()


def _generation(delivery: Delivery) -> tuple[int, bytes]:
    """No connection is reused after its node has failed, or after the CAs that it was verified with have changed."""
    return delivery.node.generation, delivery.route.tls.authorities


def _take(idle: Idle, delivery: Delivery) -> socket.socket | None:
    """Returns the connection that was used last, unless it is useless."""
    with contextlib.suppress(IndexError):
        while True:
            connection, generation, since = entry = idle.pop()
            if delivery.is_long and now() - since >= LONGEST_IDLE_BEFORE_WAIT:
                idle.append(entry)  # Quick requests can still use it.
                break
            if generation == _generation(delivery) and now() - since < LONGEST_IDLE and _is_silent(connection):
                return connection
            connection.close()
    return None


def _is_silent(connection: socket.socket) -> bool:
    """Whether the other side has neither closed an idle connection, nor sent anything."""
    try:
        connection.settimeout(0)
        connection.recv(1)
    except BlockingIOError, ssl.SSLWantReadError:
        return True
    except OSError as error:
        raise_if_interrupted(error)
    return False


def _connect(delivery: Delivery, target: Target) -> socket.socket:
    proxy, name, (ip, port) = delivery.route.proxy, delivery.node.endpoint.host, target.address
    connection = open_socket((ip, proxy.port if proxy else port), target.connect)
    if delivery.scheme == "http":
        return connection
    with connection:  # `wrap_socket` takes the connection over, so this closes it only after a failure.
        if proxy:
            node = delivery.authority(target)
            with Exchange(connection, delivery, "CONNECT", node, {"host": node, **proxy.login}).response as response:
                if response.status >= 300:
                    raise delivery.refused_by_proxy(f"{response.status} {response.reason}")
            connection.settimeout(target.connect)
        return delivery.route.tls.context().wrap_socket(connection, server_hostname=name)
