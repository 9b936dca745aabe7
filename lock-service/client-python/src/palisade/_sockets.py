"""Two ways to wait for a node: `Threads` blocks the calling thread, and `Tasks` blocks only the calling asyncio task.

The code that uses these classes is written only once, as coroutine functions. A thread calls these functions with
`run`. This needs no event loop: with `Threads`, every `await` blocks until it has its result, so the coroutine is never
suspended.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import queue
import socket
import ssl
import time
import weakref
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Coroutine
from typing import Any, TypeVar

from ._background import is_background, now
from ._connection import Connection

T = TypeVar("T")

# How many quick requests a client sends at the same time. A request is "quick" if it does not wait in the queue of a
# lock. Further quick requests wait for their turn, so that hundreds of threads or tasks need few connections. Requests
# that wait in the queue of a lock have their own connections.
PARALLEL_REQUESTS = 32
# A connection stops receiving when it has more unread bytes than this.
MAX_UNREAD = 1024 * 1024


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that uses `Threads`, and returns its result."""
    if is_background():
        work.close()
        raise RuntimeError("a finalizer cannot wait for the cluster: it may run in any thread")
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("only `Threads` can be used here")


class Turn:
    """The permission to send one quick request.

    The caller that has waited longest gets the next turn. Otherwise, fast callers would starve the other callers.
    """


class Sockets:
    """The base of `Threads` and `Tasks`. It stores the idle connections to each node for the next request."""

    def __init__(self) -> None:
        self._idle: defaultdict[object, list[Connection]] = defaultdict(list)

    def take_idle(self, node: object) -> Connection | None:
        idle = self._idle[node]
        while True:
            try:
                connection = idle.pop()
            except IndexError:  # No connection is idle.
                return None
            if connection.is_open() and not connection.unread:
                return connection
            connection.close()

    def put_idle(self, node: object, connection: Connection) -> None:
        if len(self._idle[node]) < PARALLEL_REQUESTS:
            self._idle[node].append(connection)
        else:
            connection.close()

    def close(self) -> None:
        for idle in self._idle.values():
            while idle:
                idle.pop().close()


class Threads(Sockets):
    """Blocks the calling thread. An exception from a signal handler can interrupt any of these methods at any point."""

    def __init__(self) -> None:
        super().__init__()
        self.process = os.getpid()
        self._free: list[Turn] = []
        self._waiting: deque[queue.SimpleQueue[Turn]] = deque()
        # An interrupted thread may never give its turn back. Python then deletes the turn, and `take_turn` creates a
        # new turn.
        self._turns: list[weakref.ref[Turn]] = []

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def take_turn(self) -> Turn:
        while True:
            try:
                return self._free.pop()
            except IndexError:
                pass
            self._turns = [turn for turn in self._turns if turn() is not None]
            if len(self._turns) < PARALLEL_REQUESTS:
                turn = Turn()
                self._turns.append(weakref.ref(turn))
                return turn
            given: queue.SimpleQueue[Turn] = queue.SimpleQueue()
            self._waiting.append(given)
            with contextlib.suppress(queue.Empty):
                return given.get(timeout=0.2)
            with contextlib.suppress(ValueError):
                self._waiting.remove(given)

    def give_turn(self, turn: Turn) -> None:
        if self._waiting:
            with contextlib.suppress(IndexError):
                return self._waiting.popleft().put(turn)
        self._free.append(turn)

    async def connect(self, address: Any, host: str, tls: ssl.SSLContext | None, limit: float) -> SocketConnection:
        family, kind, protocol, _, place = address
        plain = socket.socket(family, kind, protocol)
        try:
            plain.settimeout(max(limit, 0.001))
            plain.connect(place)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return SocketConnection(tls.wrap_socket(plain, server_hostname=host) if tls else plain)
        except BaseException:
            plain.close()
            raise


class SocketConnection(Connection):
    def __init__(self, connected: socket.socket) -> None:
        super().__init__()
        self._socket = connected

    def write(self, data: bytes, until: float) -> None:
        self._socket.settimeout(max(until - now(), 0.001))
        self._socket.sendall(data)

    async def receive(self, until: float) -> None:
        limit = max(until - now(), 0.001)
        self._socket.settimeout(limit)
        try:
            data = self._socket.recv(65536)
        except socket.timeout:
            raise socket.timeout(f"nothing within {limit:.1f} s") from None
        if not data:
            raise EOFError
        self.unread += data

    def is_open(self) -> bool:
        self._socket.settimeout(0)
        try:
            # Call `recv` of the plain socket, not that of `SSLSocket`.
            return socket.socket.recv(self._socket, 1, socket.MSG_PEEK) != b""
        except BlockingIOError:
            return True
        except OSError:
            return False

    def close(self) -> None:
        self._socket.close()


class Tasks(Sockets):
    """For the tasks of one asyncio loop."""

    def __init__(self) -> None:
        super().__init__()
        self._free = [Turn() for _ in range(PARALLEL_REQUESTS)]
        self._waiting: deque[asyncio.Future[Turn]] = deque()
        # Not a `WeakSet`: its callbacks can run in any thread, and swallow the exceptions of signal handlers.
        self._open: set[StreamConnection] = set()
        # The generator that closes the open connections when `asyncio.run` ends.
        self._connection_closer: AsyncIterator[None] | None = None

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def take_turn(self) -> Turn:
        if self._free:
            return self._free.pop()
        given: asyncio.Future[Turn] = asyncio.get_running_loop().create_future()
        self._waiting.append(given)
        try:
            return await given
        except asyncio.CancelledError:
            if given.done() and not given.cancelled():
                self.give_turn(given.result())
            raise

    def give_turn(self, turn: Turn) -> None:
        while self._waiting:
            given = self._waiting.popleft()
            if not given.done():
                given.set_result(turn)
                return
        self._free.append(turn)

    async def connect(self, address: Any, host: str, tls: ssl.SSLContext | None, limit: float) -> StreamConnection:
        if self._connection_closer is None:
            self._connection_closer = _close_with_loop(self._open)
            await self._connection_closer.__anext__()
        loop = asyncio.get_running_loop()
        family, _, protocol, _, place = address
        connecting = loop.create_connection(
            lambda: StreamConnection(loop, self._open), place[0], place[1],
            family=family, proto=protocol, ssl=tls, server_hostname=host if tls else None,
        )  # fmt: skip
        return (await within(limit, asyncio.ensure_future(connecting)))[1]


class StreamConnection(Connection, asyncio.BufferedProtocol):
    """A connection for asyncio.

    It has its own buffer, because for a plain `asyncio.Protocol`, asyncio allocates 256 KiB whenever data arrives.
    """

    _transport: asyncio.Transport

    def __init__(self, loop: asyncio.AbstractEventLoop, all_open: set[StreamConnection]) -> None:
        super().__init__()
        self._loop, self._all_open = loop, all_open
        self._buffer = memoryview(bytearray(16384))
        self._is_paused = False
        self._error: Exception | None = None
        self._reader: asyncio.Future[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._all_open.add(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.unread += self._buffer[:nbytes]
        if len(self.unread) > MAX_UNREAD:
            self._is_paused = True
            self._transport.pause_reading()
        self._wake()

    def connection_lost(self, error: Exception | None) -> None:
        self._error = error
        self._all_open.discard(self)
        self._wake()

    def write(self, data: bytes, until: float) -> None:
        self._transport.write(data)

    async def receive(self, until: float) -> None:
        known, limit = len(self.unread), until - now()
        if self._is_paused:
            self._is_paused = False
            self._transport.resume_reading()
        if self.is_open():
            self._reader = self._loop.create_future()
            timer = self._loop.call_later(limit, self._wake)
            try:
                await self._reader
            finally:
                timer.cancel()
        if len(self.unread) == known:
            raise socket.timeout(f"nothing within {limit:.1f} s") if self.is_open() else self._error or EOFError()

    def is_open(self) -> bool:
        return self in self._all_open

    def close(self) -> None:
        self._transport.abort()

    def _wake(self) -> None:
        if self._reader and not self._reader.done():
            self._reader.set_result(None)


async def _close_with_loop(connections: set[StreamConnection]) -> AsyncIterator[None]:
    """Closes the connections when `asyncio.run` ends.

    This works because `asyncio.run` closes all unfinished asynchronous generators before it closes the loop.

    If this function were a method, the garbage collector would have to close the generator. A signal handler could
    raise an exception at that moment, and the exception would not reach the client call that it should interrupt.
    """
    try:
        while True:
            yield
    finally:
        for connection in connections:
            connection.close()
        await asyncio.sleep(0)


async def within(seconds: float, work: asyncio.Future[T]) -> T:
    """Waits at most `seconds` for `work`. Replaces `asyncio.wait_for`, which can swallow a cancellation before
    Python 3.12.
    """
    try:
        await asyncio.wait({work}, timeout=max(seconds, 0))
        if not work.done():
            raise socket.timeout(f"nothing within {seconds:.1f} s")
        return work.result()
    finally:
        work.cancel()
