"""Two ways to wait for a node: `Threads` blocks the calling thread, and `Tasks` blocks only the calling asyncio task.

The code that uses these classes is written only once, as coroutine functions. A thread calls these functions with
`run`. This needs no event loop: with `Threads`, every `await` blocks until it has its result, so the coroutine is never
suspended.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import sys
import time
import warnings
import weakref
from collections import deque
from collections.abc import AsyncIterator, Coroutine
from typing import Any, Callable, Generic, TypeVar, Union

import httpcore
import httpx

from ._background import Mailbox, is_background
from ._exchange import AsyncInbox, Exchange, Inbox, Reader, TaskExchange, ThreadExchange
from ._route import Route

T = TypeVar("T")

# How many quick requests a client sends at the same time. A request is "quick" if it does not wait in the queue of a
# lock. Further quick requests wait for their turn, so that hundreds of threads or tasks need few connections. Requests
# that wait in the queue of a lock have their own connections.
PARALLEL_REQUESTS = 32

# Not a `WeakSet`: its callbacks can run in any thread, and swallow the exceptions of signal handlers.
_all_threads: list[weakref.ref[Threads]] = []


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that uses `Threads` for the program, and returns its result."""
    if is_background():
        work.close()
        raise RuntimeError("a finalizer cannot wait for the cluster: it may run in any thread")
    return run_job(work)


def run_job(work: Coroutine[Any, Any, T]) -> T:
    """Like `run`, for the client's own background jobs."""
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


class Transports(Generic[T]):
    """The transports of httpx, each with the exchanges that use it now.

    Each node has one transport for quick requests, and one for long requests. The pool of httpx checks all its
    connections for each request, so hundreds of waiting requests would slow the quick ones down.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._all: dict[object, tuple[T, set[Exchange]]] = {}

    def find(self, node: object, is_long: bool) -> tuple[T, set[Exchange]]:
        return self._all.get((node, is_long)) or self._all.setdefault((node, is_long), (self._create(), set()))

    def remove_idle(self) -> list[T]:
        """Returns the transports that no exchange uses, which the caller must close."""
        idle = [self._all.pop(key, None) for key, (_, running) in self._all.copy().items() if not running]
        return [found[0] for found in idle if found]


class Threads:
    """Blocks the calling thread. An exception from a signal handler can interrupt any of these methods at any point."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._transports = Transports(route.create_transport)
        _all_threads[:] = [*(each for each in _all_threads if each() is not None), weakref.ref(self)]
        self._free: list[Turn] = []
        self._waiting: deque[Mailbox[Turn]] = deque()
        # An interrupted thread may never give its turn back. Python then deletes the turn, and `take_turn` creates a
        # new turn.
        self._turns: list[weakref.ref[Turn]] = []

    @staticmethod
    async def sleep(seconds: float) -> None:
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
            given: Mailbox[Turn] = Mailbox()
            self._waiting.append(given)
            if received := given.get(0.2):
                return received
            with contextlib.suppress(ValueError):
                self._waiting.remove(given)

    def give_turn(self, turn: Turn) -> None:
        if self._waiting:
            with contextlib.suppress(IndexError):
                return self._waiting.popleft().put(turn)
        self._free.append(turn)

    async def send(self, node: object, request: httpx.Request, is_long: bool) -> Reader:
        if sys.is_finalizing():
            # A finalizer may release a lock after Python has emptied `sys.modules`. httpx imports these on each use.
            sys.modules.update(httpcore=httpcore, ssl=ssl, warnings=warnings)
        own = self._route.transport
        if own is None:
            transport, running = self._transports.find(node, is_long)
            return ThreadExchange(transport, request, Inbox(), running).begin(is_long)
        if isinstance(own, httpx.BaseTransport):
            return ThreadExchange(own, request, Inbox(), self._route.running).begin(is_long)
        # This is a background job of an `AsyncClient`, whose transport works only in a loop of the program.
        loop = max(self._route.loops, key=lambda each: (each.is_running(), not each.is_closed()))
        return TaskExchange(loop, own, request, Inbox(), self._route.running).begin(is_long)

    def close(self) -> None:
        for transport in self._transports.remove_idle():
            transport.close()


class Tasks:
    """For the tasks of one asyncio loop."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._transports = Transports(lambda: async_transport_type()(route))
        self._free = [Turn() for _ in range(PARALLEL_REQUESTS)]
        self._waiting: deque[asyncio.Future[Turn]] = deque()
        # The generator that closes the open connections when `asyncio.run` ends.
        self._connection_closer: AsyncIterator[None] | None = None

    @staticmethod
    async def sleep(seconds: float) -> None:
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

    async def send(self, node: object, request: httpx.Request, is_long: bool) -> Reader:
        loop, own = asyncio.get_running_loop(), self._route.transport
        if isinstance(own, httpx.AsyncBaseTransport):
            if loop not in self._route.loops:
                self._route.loops = [*(each for each in self._route.loops if not each.is_closed()), loop]
            return TaskExchange(loop, own, request, AsyncInbox(), self._route.running).begin(is_long)
        if self._connection_closer is None:
            self._connection_closer = _close_with_loop(self._transports)
            await self._connection_closer.__anext__()
        transport, running = self._transports.find(node, is_long)
        return TaskExchange(loop, transport, request, AsyncInbox(), running).begin(is_long)

    async def close(self) -> None:
        await _close_idle(self._transports)


Sockets = Union[Threads, Tasks]


def async_transport_type() -> Callable[[Route], httpx.AsyncBaseTransport]:
    """Imports aiohttp, which takes long, and which programs without an `AsyncClient` do not need."""
    from ._aiohttp import AiohttpTransport

    return AiohttpTransport


def close_idle_connections() -> None:
    """Closes the idle connections of the threads of all clients."""
    for reference in list(_all_threads):
        if threads := reference():
            threads.close()


async def _close_idle(transports: Transports[httpx.AsyncBaseTransport]) -> None:
    for transport in transports.remove_idle():
        await transport.aclose()


async def _close_with_loop(transports: Transports[httpx.AsyncBaseTransport]) -> AsyncIterator[None]:
    """Closes the connections when `asyncio.run` ends.

    This works because `asyncio.run` closes all unfinished asynchronous generators before it closes the loop.

    If this function were a method, the garbage collector would have to close the generator. A signal handler could
    raise an exception at that moment, and the exception would not reach the client call that it should interrupt.
    """
    try:
        while True:
            yield
    finally:
        await _close_idle(transports)
