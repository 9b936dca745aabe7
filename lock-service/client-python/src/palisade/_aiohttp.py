"""Sends the requests of one asyncio loop with aiohttp.

The asynchronous transport of httpx is too slow for hundreds of tasks: they would need seconds to move to another node.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import functools
import os
from collections.abc import AsyncGenerator, Callable
from contextvars import ContextVar
from typing import Any

import aiohttp
import yarl

from ._delivery import (
    CLOSED,
    LONGEST_CONNECT,
    NOT_HTTP,
    Delivery,
    Response,
    Target,
    append_piece,
    describe_error,
    no_answer,
    stream_response,
)
from ._nodes import NoAnswer, Node
from ._route import LONGEST_IDLE, LONGEST_IDLE_BEFORE_WAIT
from ._sockets import count_forks, reset_at_close

ERRORS = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, TimeoutError)

# The sessions that are not closed yet. aiohttp would log an error if the garbage collector found one.
_open: dict[aiohttp.ClientSession, asyncio.AbstractEventLoop] = {}
# Collects the connections of the current request, which aiohttp shows only once a response has begun.
_used: ContextVar[list[asyncio.Transport]] = ContextVar("palisade_connections")


class _Pool:
    """The connections for quick requests to one node. aiohttp can close them only together."""

    def __init__(self, generation: int) -> None:
        self.session, self.generation = _open_session(LONGEST_IDLE), generation
        self.users = 0


class Sessions:
    def __init__(self) -> None:
        self._pools: dict[Node, _Pool] = {}
        # For long requests, whose connections may be idle only for a moment.
        self._long: list[aiohttp.ClientSession] = []
        self._closer: AsyncGenerator[None] | None = None

    async def send(self, delivery: Delivery, target: Target) -> Response:
        """The caller must limit the time of a long request."""
        if self._closer is None:
            self._closer = _close_with_loop(self._pools, self._long)
            await self._closer.__anext__()
        if delivery.is_long:
            if not self._long or self._long[0].closed:
                self._long[:] = [_open_session(LONGEST_IDLE_BEFORE_WAIT)]
            return await _send(self._long[0], delivery, target, aiohttp.ClientTimeout(connect=target.connect))
        node = delivery.node
        while (pool := self._pools.get(node)) and (pool.generation != node.generation or pool.session.closed):
            await self._retire(node, pool)
        if pool is None:
            pool = self._pools[node] = _Pool(node.generation)
        # The limit for connecting ends first, because only its error tells that the request was not sent.
        total = LONGEST_CONNECT + delivery.limit
        timeout = aiohttp.ClientTimeout(total=total, connect=target.connect, sock_read=delivery.limit)
        pool.users += 1
        try:
            response = await _send(pool.session, delivery, target, timeout)
            if not response.is_own:
                await self._retire(node, pool)
            return response
        finally:
            pool.users -= 1
            if self._pools.get(node) is not pool:
                await self._retire(node, pool)

    async def close(self) -> None:
        """Closes the idle connections, and the others as soon as their requests have ended."""
        for node, pool in list(self._pools.items()):
            await self._retire(node, pool)

    async def _retire(self, node: Node, pool: _Pool) -> None:
        """Gives the pool no further requests. Its last user closes it."""
        if self._pools.get(node) is pool:
            del self._pools[node]
        if not pool.users:
            await _close_session(pool.session)


async def _send(
    session: aiohttp.ClientSession, delivery: Delivery, target: Target, timeout: aiohttp.ClientTimeout
) -> Response:
    used: list[asyncio.Transport] = []
    _used.set(used)
    try:
        response = await _exchange(session, delivery, target, timeout)
    except Exception, asyncio.CancelledError:
        # A connection that aiohttp has not closed has had its response, and may already serve another request.
        await _reset([each for each in used if each.is_closing()])
        raise
    else:
        if not response.is_own:
            await _reset(used)
        return response
    finally:
        used.clear()


async def _reset(connections: list[asyncio.Transport]) -> None:
    for connection in connections:
        _abort(connection)
    await asyncio.sleep(0)  # The loop closes the sockets in its next step.


def _abort(connection: asyncio.Transport) -> None:
    """An ordinary close would first wait for unsent data, and under TLS for the node's goodbye."""
    # A transport can raise these if the connection or its loop has already ended.
    with contextlib.suppress(AttributeError, RuntimeError):
        connection.abort()


async def _exchange(
    session: aiohttp.ClientSession, delivery: Delivery, target: Target, timeout: aiohttp.ClientTimeout
) -> Response:
    proxy, is_https = delivery.route.proxy, delivery.scheme == "https"
    name, (ip, port) = delivery.node.endpoint.host, target.address
    try:
        response = await session.request(
            delivery.method,
            _url(delivery.scheme, name if proxy else ip, port, delivery.path),
            headers={**delivery.headers, **proxy.login} if proxy and not is_https else delivery.headers,
            data=delivery.content,
            allow_redirects=False,
            proxy=_url("http", ip, proxy.port, "") if proxy else None,
            proxy_headers=proxy.login if proxy and is_https else None,
            ssl=delivery.route.tls.context() if is_https else True,
            server_hostname=name if is_https and not proxy else None,
            timeout=timeout,
        )
        try:
            delivery.record_headers(response.headers.get)
            if delivery.is_stream:
                return stream_response(_read_events(delivery, response))
            reading = _read_body(response)
            body = await (asyncio.wait_for(reading, delivery.body_limit) if delivery.is_long else reading)
        except BaseException:
            response.close()
            raise
    except ERRORS as error:
        raise _failure_of(delivery, error) from None
    response.close()  # After a complete response, the connection is already back in the pool.
    return delivery.parse(response.status, body)


async def _read_body(response: aiohttp.ClientResponse) -> bytearray:
    body = bytearray()
    while piece := await response.content.readany():
        append_piece(body, piece)
    return body


async def _read_events(delivery: Delivery, response: aiohttp.ClientResponse) -> AsyncGenerator[bytes]:
    transport = response.connection and response.connection.transport
    try:
        while piece := await response.content.readany():
            yield piece
    except ERRORS as error:
        raise _failure_of(delivery, error) from None
    finally:
        response.close()
        if transport:
            _abort(transport)


@functools.lru_cache(maxsize=256)
def _url(scheme: str, host: str, port: int, path: str) -> yarl.URL:
    try:
        return yarl.URL(f"{yarl.URL.build(scheme=scheme, host=host, port=port)}{path}", encoded=True)
    except ValueError as error:
        raise aiohttp.InvalidURL(host) from error


def _failure_of(delivery: Delivery, error: Exception) -> NoAnswer:
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return delivery.refused_by_proxy(f"{error.status} {error.message}")
    if isinstance(error, (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.InvalidURL)):
        return delivery.not_connected(error)
    if isinstance(error, aiohttp.ServerDisconnectedError):
        return no_answer(CLOSED)
    if isinstance(error, aiohttp.ClientResponseError):
        return no_answer(NOT_HTTP)
    return no_answer(describe_error(error))


class _Connector(aiohttp.TCPConnector):
    async def connect(self, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        forks, connection = count_forks(), await self._take_connection(*arguments, **options)
        if count_forks() != forks:  # Only once, so that a program that forks all the time still connects.
            connection.close()
            connection = await self._take_connection(*arguments, **options)
        return connection

    async def _take_connection(self, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        connection = await super().connect(*arguments, **options)
        if (transport := connection.transport) is not None:
            _used.get().append(transport)
            if connected := transport.get_extra_info("socket"):
                with contextlib.suppress(OSError):  # It is already closed.
                    reset_at_close(connected)
        return connection

    def __del__(self, *_: object) -> None:
        """Closes nothing. A forked child shares its parent's selector, and would remove the connections from it."""


def _open_session(longest_idle: float) -> aiohttp.ClientSession:
    _forget_sessions(lambda loop: loop.is_closed())
    session = aiohttp.ClientSession(
        # With a limit, requests that wait for a lock could keep others from getting a connection.
        connector=_Connector(limit=0, keepalive_timeout=longest_idle),
        cookie_jar=aiohttp.DummyCookieJar(),
        skip_auto_headers=["accept-encoding"],
    )
    _open[session] = asyncio.get_running_loop()
    return session


async def _close_session(session: aiohttp.ClientSession) -> None:
    if _open.pop(session, None):
        await session.close()


async def _close_with_loop(pools: dict[Node, _Pool], long: list[aiohttp.ClientSession]) -> AsyncGenerator[None]:
    """Closes the connections when `asyncio.run` ends, or the client is deleted.

    This works because `asyncio.run` closes all unfinished asynchronous generators before it closes the loop.

    If this function were a method, the garbage collector would have to close the generator. A signal handler could
    raise an exception at that moment, and the exception would not reach the client call that it should interrupt.
    """
    try:
        yield
    finally:
        while pools or long:
            await _close_session(long.pop() if long else pools.popitem()[1].session)


def _forget_sessions(is_over: Callable[[asyncio.AbstractEventLoop], bool]) -> None:
    """Leaves the connections of loops that will not run again to the garbage collector."""
    for session, loop in _open.copy().items():
        if is_over(loop):
            session.detach()
            _open.pop(session, None)


atexit.register(_forget_sessions, lambda loop: not loop.is_running())
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forget_sessions(lambda _: True))
