"""Sends requests on blocking sockets, in the caller's thread.

A request takes one connection for itself, and gives it back only after a complete answer. So no connection is used
again after an exception from a signal handler has interrupted it.
"""

from __future__ import annotations

import re
import socket
import ssl
import weakref
from collections.abc import Iterator

from ._background import now
from ._delivery import TIMED_OUT, Delivery, Response, Target, no_answer, stream_response
from ._event_body import EventBody
from ._exchange import (
    LONGEST_OVERTIME,
    READ_SIZE,
    Exchange,
    Reading,
    Tunnel,
    encode_request,
    encode_tunnel_request,
    failure_of,
)
from ._nodes import NoAnswer
from ._pool import Pool
from ._secret import find_signal_handler, frames_of
from ._sockets import open_socket

SOCKET_TIMEOUT = re.compile(r"(The (read|write|handshake) operation )?timed out")

# Not a `WeakSet`: its callbacks can run in any thread, and swallow the exceptions of signal handlers.
_all: list[weakref.ref[Connections]] = []


class Connections:
    def __init__(self) -> None:
        self._pool = Pool(_is_silent)
        self.close = self._pool.close
        _all[:] = [*(each for each in _all if each() is not None), weakref.ref(self)]

    def send(self, delivery: Delivery, target: Target) -> Response:
        connection, give_back = self._pool.take(delivery, target)
        try:
            connection = connection or _connect(delivery, target)
            connection.settimeout(delivery.limit)
            try:
                connection.sendall(encode_request(delivery, target))
            except (ConnectionError, ssl.SSLError) as error:
                _raise_if_interrupted(error)  # Otherwise read on, because the other side may have said why it closed.
            exchange = Exchange(delivery)
            while not exchange.is_done:
                exchange.feed(_receive(connection, exchange))
            if delivery.is_stream:
                return stream_response(EventBody(delivery, _read_events(connection, exchange), connection))
            response = exchange.response()
        except BaseException as error:
            if connection is not None:
                connection.close()
            if not isinstance(error, (OSError, UnicodeError, NoAnswer)):
                raise
            _raise_if_interrupted(error)
            raise failure_of(delivery, error, is_connected=connection is not None) from None
        if response.is_own and exchange.is_reusable:
            give_back(connection)
        else:
            connection.close()
        return response


def close_idle_connections() -> None:
    """Closes the idle connections of the threads of all clients."""
    for reference in list(_all):
        if connections := reference():
            connections.close()


def _is_silent(connection: socket.socket) -> bool:
    try:
        connection.settimeout(0)
        connection.recv(1)
    except BlockingIOError, ssl.SSLWantReadError:
        return True
    except OSError as error:
        _raise_if_interrupted(error)
    return False


def _connect(delivery: Delivery, target: Target) -> socket.socket:
    proxy, name, (ip, port) = delivery.route.proxy, delivery.node.endpoint.host, target.address
    connection = open_socket(lambda: socket.create_connection((ip, proxy.port if proxy else port), target.connect))
    if delivery.scheme == "http":
        return connection
    with connection:  # `wrap_socket` takes the connection over, so this closes it only after a failure.
        if proxy:
            connection.sendall(encode_tunnel_request(delivery, target, proxy.login))
            tunnel = Tunnel(delivery, delivery.limit)
            while not tunnel.is_done:
                tunnel.feed(_receive(connection, tunnel))
            connection.settimeout(target.connect)
        return delivery.route.tls.context().wrap_socket(connection, server_hostname=name)


def _receive(connection: socket.socket, reading: Reading) -> bytes:
    while (left := reading.until - now()) > -LONGEST_OVERTIME:
        connection.settimeout(max(min(left, reading.interval), 0.001))
        try:
            return connection.recv(READ_SIZE)
        except TimeoutError as error:
            _raise_if_interrupted(error)
            if left <= reading.interval:
                break
        reading.check()
    raise no_answer(TIMED_OUT)


def _read_events(connection: socket.socket, exchange: Exchange) -> Iterator[bytes]:
    with connection:
        while (piece := exchange.next_events()) != b"":
            if piece is None:
                exchange.feed(_receive(connection, exchange))
            else:
                yield piece


def _raise_if_interrupted(error: BaseException) -> None:
    """Raises the error again if it comes from a signal handler or another greenlet, and only looks like a socket's."""
    frames = frames_of(error)
    # gevent throws exceptions into a greenlet where it has switched away. It does the same with a socket's timeout.
    is_thrown = any("_greenlet_primitives" in frame.f_code.co_filename for frame in frames)
    if (is_thrown and not SOCKET_TIMEOUT.fullmatch(str(error))) or find_signal_handler(frames) is not None:
        raise error
