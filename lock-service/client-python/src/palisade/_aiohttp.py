"""A transport for httpx that sends with aiohttp.

`AsyncClient` uses it, because the asynchronous transport of httpx is too slow for hundreds of tasks: they would need
seconds to move to another node.
"""

from __future__ import annotations

import asyncio
import atexit
import base64
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Iterator
from types import SimpleNamespace
from typing import Callable

import aiohttp
import httpx
import yarl

from ._exchange import SENDING
from ._route import LONGEST_IDLE, Route

# The sessions that are not closed yet. aiohttp would log an error if the garbage collector found one.
_open: dict[aiohttp.ClientSession, asyncio.AbstractEventLoop] = {}


class AiohttpTransport(httpx.AsyncBaseTransport):
    """For one asyncio loop."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._session: aiohttp.ClientSession | None = None
        # How many requests use each session. A discarded session is closed when its last request has ended.
        self._users: dict[aiohttp.ClientSession, int] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        proxy, timeout = self._route.proxy, request.extensions["timeout"]
        headers, login = dict(request.headers), _proxy_login(proxy)
        is_tunnel = request.url.scheme == "https"
        if self._session is None or self._session.closed:
            self._session = _open_session()
        session = self._session
        self._users[session] = self._users.get(session, 0) + 1
        try:
            with _errors_of_httpx():
                response = await session.request(
                    request.method,
                    yarl.URL(str(request.url), encoded=True),
                    headers=headers if is_tunnel else {**headers, **login},
                    data=request.content or None,
                    allow_redirects=False,
                    proxy=str(proxy.url) if proxy else None,
                    proxy_headers=login if is_tunnel and login else None,
                    ssl=self._route.tls or True,
                    server_hostname=request.extensions.get("sni_hostname") if is_tunnel else None,
                    timeout=aiohttp.ClientTimeout(connect=timeout["connect"], sock_read=timeout["read"]),
                    trace_request_ctx=request.extensions,
                )
        except BaseException:
            await self._leave(session)
            raise
        return httpx.Response(
            response.status,
            headers=response.raw_headers,
            stream=_Body(response, lambda: self._leave(session)),
            # aiohttp cannot close a single connection after its response.
            extensions={"discard_connections": self.aclose},
        )

    async def aclose(self) -> None:
        """Closes all connections, as soon as their requests have ended. Later requests get new connections."""
        session, self._session = self._session, None
        if session is not None and session not in self._users:
            await _close_session(session)

    async def _leave(self, session: aiohttp.ClientSession) -> None:
        self._users[session] -= 1
        if not self._users[session]:
            del self._users[session]
            if session is not self._session:
                await _close_session(session)


class _Body(httpx.AsyncByteStream):
    def __init__(self, response: aiohttp.ClientResponse, on_close: Callable[[], Awaitable[None]]) -> None:
        self._response, self._on_close = response, on_close

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with _errors_of_httpx():
            async for piece in self._response.content.iter_any():
                yield piece

    async def aclose(self) -> None:
        self._response.close()  # After a complete response, the connection is already back in the pool.
        await self._on_close()


@contextlib.contextmanager
def _errors_of_httpx() -> Iterator[None]:
    try:
        yield
    except aiohttp.ClientHttpProxyError as error:
        raise httpx.ProxyError(f"{error.status} {error.message}") from None
    except aiohttp.ClientConnectorError as error:
        raise httpx.ConnectError(str(error)) from error.__cause__
    except aiohttp.ConnectionTimeoutError:
        raise httpx.ConnectTimeout("timed out") from None
    except asyncio.TimeoutError:
        raise httpx.ReadTimeout("timed out") from None
    except aiohttp.ServerDisconnectedError:
        raise httpx.RemoteProtocolError("disconnected") from None
    except aiohttp.ClientResponseError:
        raise httpx.RemoteProtocolError("illegal status line or header") from None
    except aiohttp.ClientError as error:
        raise httpx.ReadError(str(error)) from error.__cause__ or error


def _proxy_login(proxy: httpx.Proxy | None) -> dict[str, str]:
    if proxy is None or proxy.auth is None:
        return {}
    return {"proxy-authorization": f"Basic {base64.b64encode(':'.join(proxy.auth).encode()).decode()}"}


async def _report_sending(_session: aiohttp.ClientSession, context: SimpleNamespace, _details: object) -> None:
    """Calls the request's extension `trace`, as httpcore would."""
    await context.trace_request_ctx["trace"](SENDING, {})


class _Connector(aiohttp.TCPConnector):
    def __del__(self, *_: object) -> None:
        """Closes nothing. A forked child shares its parent's selector, and would remove the connections from it."""


def _open_session() -> aiohttp.ClientSession:
    _close_abandoned(lambda loop: loop.is_closed())
    tracing = aiohttp.TraceConfig()
    tracing.on_request_headers_sent.append(_report_sending)
    session = aiohttp.ClientSession(
        # With a limit, requests that wait for a lock could keep a release from getting a connection.
        connector=_Connector(limit=0, keepalive_timeout=LONGEST_IDLE),
        cookie_jar=aiohttp.DummyCookieJar(),
        # httpx decompresses the body.
        auto_decompress=False,
        skip_auto_headers=["accept-encoding"],
        trace_configs=[tracing],
    )
    _open[session] = asyncio.get_running_loop()
    return session


async def _close_session(session: aiohttp.ClientSession) -> None:
    if _open.pop(session, None):
        await session.close()


def _close_abandoned(is_over: Callable[[asyncio.AbstractEventLoop], bool]) -> None:
    """Closes the sessions of loops that have ended without `asyncio.run`."""
    for session, loop in _open.copy().items():
        if not is_over(loop):
            continue
        if loop.is_closed() or asyncio.all_tasks(loop):
            # The loop cannot run, or would continue the program's tasks. The first step closes the connections.
            with contextlib.closing(_close_session(session)) as closing, contextlib.suppress(StopIteration):
                closing.send(None)
        else:
            loop.run_until_complete(_close_session(session))


def _begin_child() -> None:
    """Forgets the parent's sessions in a forked child, without closing their connections."""
    for session in _open:
        session.detach()
    _open.clear()


atexit.register(_close_abandoned, lambda loop: not loop.is_running())
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_begin_child)
