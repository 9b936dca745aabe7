"""Sends the requests of one asyncio loop, as `_connections.py` does for threads."""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import AsyncGenerator

from ._background import now
from ._delivery import TIMED_OUT, Delivery, Response, Target, broken_by, no_answer, stream_response
from ._exchange import Exchange, Reading, Tunnel, encode_request, encode_tunnel_request, failure_of
from ._nodes import NoAnswer
from ._pool import Pool
from ._sockets import open_socket

# A connection stops receiving while this many pieces are unread.
MAX_UNREAD = 4


class LoopConnections:
    def __init__(self) -> None:
        self._pool = Pool(_Connection.is_silent)
        self.close = self._pool.close
        self._closer: AsyncGenerator[None] | None = None

    async def send(self, delivery: Delivery, target: Target) -> Response:
        if self._closer is None:
            self._closer = _close_with_loop(self._pool)
            await anext(self._closer)
        connection, give_back = self._pool.take(delivery, target)
        is_connected, connection = connection is not None, connection or _Connection()
        try:
            if not is_connected:
                await connection.open(delivery, target)
                is_connected = True
            connection.write(encode_request(delivery, target))
            exchange = Exchange(delivery)
            while not exchange.is_done:
                exchange.feed(await connection.receive(exchange))
            if delivery.is_stream:
                events = _read_events(connection, exchange)
                await anext(events)  # Only a generator that has begun closes the connection when it is deleted.
                return stream_response(events)
            response = exchange.response()
        except BaseException as error:
            connection.close()
            if isinstance(error, (Exception, asyncio.CancelledError)):
                await _let_sockets_close()
            if not isinstance(error, (OSError, UnicodeError, NoAnswer)):
                raise
            raise failure_of(delivery, error, is_connected=is_connected) from None
        if response.is_own and exchange.is_reusable:
            give_back(connection)
        else:
            connection.close()
            if not response.is_own:
                await _let_sockets_close()
        return response


class _Connection(asyncio.Protocol):
    """Not a `StreamReader`, which cannot say whether data has arrived, and cannot wait with a timeout cheaply."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        # The TCP connection, and the same or TLS on top of it.
        self._tcp: asyncio.Transport | None = None
        self._transport: asyncio.Transport
        # The last item is empty or an error if the connection has ended.
        self._unread: deque[bytes | Exception] = deque()
        self._is_paused = False
        self._waiter: asyncio.Future[None] | None = None

    async def open(self, delivery: Delivery, target: Target) -> None:
        proxy, (ip, port) = delivery.route.proxy, target.address
        async with asyncio.timeout(target.connect):
            self._tcp = self._transport = await self._connect(ip, proxy.port if proxy else port)
        if delivery.scheme == "http":
            return
        if proxy:
            self.write(encode_tunnel_request(delivery, target, proxy.login))
            tunnel = Tunnel(delivery, delivery.limit)
            while not tunnel.is_done:
                tunnel.feed(await self.receive(tunnel))
            # Plain text would later be read as the node's response.
            if not self.is_silent():
                raise ConnectionAbortedError("the proxy sent data or closed the tunnel before the TLS handshake")
        async with asyncio.timeout(target.connect):
            context, name = delivery.route.tls.context(), delivery.node.endpoint.host
            secure = await self._loop.start_tls(self._tcp, self, context, server_hostname=name)
        if secure is None:
            raise ConnectionAbortedError("the connection was closed after the TLS handshake")
        self._transport = secure

    async def _connect(self, ip: str, port: int) -> asyncio.Transport:
        opening = open_socket(lambda: socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET))
        try:
            opening.setblocking(False)
            await self._loop.sock_connect(opening, (ip, port))
        except BaseException:
            opening.close()
            raise
        return (await self._loop.create_connection(lambda: self, sock=opening))[0]

    def is_silent(self) -> bool:
        return not (self._unread or self._transport.is_closing())

    def write(self, data: bytes) -> None:
        if not self._transport.is_closing():  # Otherwise `receive` tells why.
            self._transport.write(data)

    async def receive(self, reading: Reading) -> bytes:
        """If the loop was blocked, it delivers the data that has arrived before it runs the timer."""
        while not self._unread:
            if (left := reading.until - now()) <= 0:
                raise no_answer(TIMED_OUT)
            if self._is_paused:
                self._is_paused = False
                self._transport.resume_reading()
            self._waiter = self._loop.create_future()
            timer = self._loop.call_later(min(left, reading.interval), self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
            if not self._unread:
                reading.check()
        if isinstance(data := self._unread.popleft(), Exception):
            raise broken_by(data)
        return data

    def close(self) -> None:
        """Resets the connection. An ordinary close would wait for unsent data, and under TLS for the node's goodbye."""
        if self._tcp is not None and not self._loop.is_closed():
            self._tcp.abort()
        self._tcp = None

    def data_received(self, data: bytes) -> None:
        self._unread.append(data)
        if len(self._unread) >= MAX_UNREAD and self._tcp is not None and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()
        self._wake()

    def connection_lost(self, error: Exception | None) -> None:
        self._unread.append(error or b"")
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


async def _let_sockets_close() -> None:
    """The loop closes them in its next step. A connection must be reset before the next attempt begins."""
    await asyncio.sleep(0)


async def _read_events(connection: _Connection, exchange: Exchange) -> AsyncGenerator[bytes]:
    try:
        yield b""
        while (piece := exchange.next_events()) != b"":
            if piece is None:
                exchange.feed(await connection.receive(exchange))
            else:
                yield piece
    finally:
        connection.close()


async def _close_with_loop(pool: Pool[_Connection]) -> AsyncGenerator[None]:
    """Closes the connections when `asyncio.run` ends, or the client is deleted.

    This works because `asyncio.run` closes all unfinished asynchronous generators before it closes the loop.

    If this function were a method, the garbage collector would have to close the generator. A signal handler could
    raise an exception at that moment, and the exception would not reach the client call that it should interrupt.
    """
    try:
        yield
    finally:
        pool.close()
