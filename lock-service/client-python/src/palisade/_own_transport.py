"""Sends requests on the program's own transport of httpx.

The client does not control such a transport: it may ignore time limits, and has mutexes that an exception from a signal
handler must not hit. So each request runs in a thread or task of its own, for which the caller can stop waiting.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
from collections.abc import AsyncGenerator, Iterator
from typing import Any

import httpx

from ._background import Mailbox, is_background, now, start
from ._delivery import (
    MAX_SILENCE,
    TIMED_OUT,
    Delivery,
    Response,
    Target,
    append_piece,
    broken_by,
    describe_error,
    stream_response,
    wait_for_result,
)
from ._event_body import EventBody
from ._nodes import NoAnswer
from ._sockets import shut_down
from ._trace import continue_trace

# httpcore logs each step of a request. In the client's threads, a log handler that is stuck would stop the renewals.
for _part in ("connection", "http11", "http2", "proxy", "socks"):
    logging.getLogger(f"httpcore.{_part}").addFilter(lambda _: not is_background())


def wrap_transport(transport: object, is_async: bool) -> tuple[OwnTransport | None, OwnAsyncTransport | None]:
    """Checks the option `transport`, which can be of both kinds."""
    expected = httpx.AsyncBaseTransport if is_async else httpx.BaseTransport
    if not isinstance(transport, expected):
        raise TypeError(f"transport must be an httpx.{expected.__name__}, not {type(transport).__name__}")
    blocking = OwnTransport(transport) if isinstance(transport, httpx.BaseTransport) else None
    return blocking, OwnAsyncTransport(transport) if isinstance(transport, httpx.AsyncBaseTransport) else None


class OwnTransport:
    """The blocking transport of a `Client`."""

    def __init__(self, transport: httpx.BaseTransport) -> None:
        self._transport = transport

    def send(self, delivery: Delivery, target: Target) -> Response:
        exchange, context = _Exchange(self._transport, delivery, target), contextvars.copy_context()

        def is_long() -> bool:
            return (delivery.is_long or delivery.request.seems_queued) and not exchange.is_given_up

        try:
            if not start(lambda: context.run(exchange.run), is_long):
                exchange.run()
            seconds = target.connect + delivery.limit
            return wait_for_result(exchange.results, seconds, delivery.check, delivery.check_interval)
        except BaseException:
            exchange.give_up()
            raise

    def close(self) -> None:
        """The program closes its transport itself."""


class _Exchange:
    """One request on a blocking transport."""

    def __init__(self, transport: httpx.BaseTransport, delivery: Delivery, target: Target) -> None:
        self._transport, self._delivery, self._target = transport, delivery, target
        self.results: Mailbox[Response | Exception] = Mailbox()
        # The connection while the request uses it, if the transport tells it.
        self._connection: Any = None
        self.is_given_up = False

    def run(self) -> None:
        try:
            self.results.put(self._send())
        except Exception as error:
            self.results.put(_failure_of(self._delivery, error))

    def give_up(self) -> None:
        self.is_given_up = True
        shut_down(self._connection)

    def _send(self) -> Response:
        delivery, request = self._delivery, _build_request(self._delivery, self._target, trace=self._note_step)
        with continue_trace(delivery.headers.get("traceparent")):
            response, body = self._transport.handle_request(request), bytearray()
        stream = response.extensions.get("network_stream")
        self._connection = connection = stream.get_extra_info("socket") if stream else None
        try:
            delivery.record_headers(response.headers.get)
            if delivery.is_stream:
                return stream_response(EventBody(delivery, _read_events(response), connection))
            for piece in response.iter_bytes():
                if self.is_given_up:
                    raise httpx.ReadError("the caller has given up")
                append_piece(body, piece)
        except Exception:
            response.close()
            raise
        self._connection, parsed = None, delivery.parse(response.status_code, body)
        if not parsed.is_own:
            shut_down(connection)
        return parsed

    def _note_step(self, event: str, details: dict[str, Any]) -> None:
        if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            # Remember a new connection, so that a request can be ended before its response has begun.
            self._connection = details["return_value"].get_extra_info("socket")
            if self.is_given_up:
                shut_down(self._connection)


def _read_events(response: httpx.Response) -> Iterator[bytes]:
    with contextlib.closing(response):
        yield from response.iter_bytes()


class OwnAsyncTransport:
    """The transport of an `AsyncClient`. It works only in the program's loops, so background jobs use them too."""

    def __init__(self, transport: httpx.AsyncBaseTransport) -> None:
        self._transport = transport
        self._loops: list[asyncio.AbstractEventLoop] = []

    def add_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop not in self._loops:
            self._loops = [*(each for each in self._loops if not each.is_closed()), loop]

    async def send_in_task(self, delivery: Delivery, target: Target) -> Response:
        try:
            with continue_trace(delivery.headers.get("traceparent")):
                response = await self._transport.handle_async_request(_build_request(delivery, target))
            pieces, body = _read_pieces(delivery, response), bytearray()
            try:
                delivery.record_headers(response.headers.get)
                if delivery.is_stream:
                    return stream_response(pieces)
                async for piece in pieces:
                    append_piece(body, piece)
            except BaseException:
                await response.aclose()
                raise
            parsed = delivery.parse(response.status_code, body)
            if not parsed.is_own and (stream := response.extensions.get("network_stream")):
                await stream.aclose()
            return parsed
        except Exception as error:
            raise _failure_of(delivery, error) from None

    def send(self, delivery: Delivery, target: Target) -> Response:
        """For a background thread."""
        results: Mailbox[Response | Exception] = Mailbox()

        async def run() -> None:
            try:
                results.put(await self.send_in_task(delivery, target))
            except Exception as error:
                results.put(error)

        def begin() -> None:
            if now() < until:  # The loop may have been blocked.
                task = loop.create_task(run())
                timer = loop.call_later(until - now(), task.cancel)
                task.add_done_callback(lambda _: timer.cancel())

        until = now() + target.connect + delivery.limit
        loop = max(self._loops, key=lambda each: (each.is_running(), not each.is_closed()))
        try:
            loop.call_soon_threadsafe(begin)
        except RuntimeError as error:
            raise delivery.not_connected(error, "the asyncio loop of the transport is closed") from None
        return wait_for_result(results, until - now(), delivery.check)

    def close(self) -> None:
        """The program closes its transport itself."""


async def _read_pieces(delivery: Delivery, response: httpx.Response) -> AsyncGenerator[bytes]:
    try:
        async for piece in response.aiter_bytes():
            yield piece
    except Exception as error:
        raise _failure_of(delivery, error) from None
    finally:
        await response.aclose()


def _build_request(delivery: Delivery, target: Target, **extensions: object) -> httpx.Request:
    limit = max(delivery.limit, MAX_SILENCE) if delivery.is_long else delivery.limit
    return httpx.Request(
        delivery.method,
        f"{delivery.scheme}://{delivery.authority(target)}{delivery.path}",
        headers=[(header.encode(), value.encode()) for header, value in delivery.headers.items()],
        content=delivery.content,
        extensions={"timeout": {"connect": target.connect, "read": limit, "write": limit, "pool": limit}, **extensions},
    )


def _failure_of(delivery: Delivery, error: Exception) -> NoAnswer:
    if isinstance(error, NoAnswer):
        return error
    if isinstance(error, httpx.ProxyError):
        return delivery.refused_by_proxy(str(error))
    reason = TIMED_OUT if isinstance(error, httpx.TimeoutException) else describe_error(error)
    is_unconnected = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.InvalidURL))
    return delivery.not_connected(error, reason) if is_unconnected else broken_by(error, reason)
