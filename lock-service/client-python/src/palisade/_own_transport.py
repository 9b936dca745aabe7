"""Sends requests on the program's own transport of httpx.

The client does not control such a transport: it may ignore time limits, and has mutexes that an exception from a signal
handler must not hit. So each request runs in a thread or task of its own, for which the caller can stop waiting.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import AsyncGenerator
from typing import Any

import httpx

from ._attempt import Attempt, Response, Target, append_piece, stream_response, wait_for_result
from ._background import Mailbox, now, start
from ._event_body import EventBody
from ._httpx import build_request, failure_of, shut_down


class OwnTransport:
    """The blocking transport of a `Client`."""

    def __init__(self, transport: httpx.BaseTransport) -> None:
        self._transport = transport

    def send(self, attempt: Attempt, target: Target) -> Response:
        exchange, context = _Exchange(self._transport, attempt, target), contextvars.copy_context()
        try:
            if not start(lambda: context.run(exchange.run), lambda: attempt.is_long and not exchange.is_given_up):
                exchange.run()
            return wait_for_result(exchange.results, target.connect + attempt.limit, attempt.check)
        except BaseException:
            exchange.give_up()
            raise

    def close(self) -> None:
        """The program closes its transport itself."""


class _Exchange:
    """One request on a blocking transport."""

    def __init__(self, transport: httpx.BaseTransport, attempt: Attempt, target: Target) -> None:
        self._transport, self._attempt, self._target = transport, attempt, target
        self.results: Mailbox[Response | Exception] = Mailbox()
        # The connection while the request uses it, as httpcore's extension `network_stream`, if the transport tells it.
        self._stream: Any = None
        self.is_given_up = False

    def run(self) -> None:
        try:
            self.results.put(self._send())
        except Exception as error:
            self.results.put(failure_of(self._attempt, error))

    def give_up(self) -> None:
        self.is_given_up = True
        shut_down(self._stream)

    def _send(self) -> Response:
        attempt, request = self._attempt, build_request(self._attempt, self._target)
        request.extensions = {**request.extensions, "trace": self._note_step}
        response, body = self._transport.handle_request(request), bytearray()
        self._stream = stream = response.extensions.get("network_stream")
        try:
            attempt.record_headers(response.headers)
            if attempt.is_stream:
                return stream_response(EventBody(attempt, response))
            for piece in response.iter_bytes():
                if self.is_given_up:
                    raise httpx.ReadError("the caller has given up")
                append_piece(body, piece)
        except Exception:
            response.close()
            raise
        self._stream, parsed = None, attempt.parse(response.status_code, body)
        if not parsed.is_own:
            shut_down(stream)
        return parsed

    def _note_step(self, event: str, details: dict[str, Any]) -> None:
        if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            # Remember a new connection, so that a request can be ended before its response has begun.
            self._stream = details["return_value"]
            if self.is_given_up:
                shut_down(self._stream)


class OwnAsyncTransport:
    """The transport of an `AsyncClient`. It works only in the program's loops, so background jobs use them too."""

    def __init__(self, transport: httpx.AsyncBaseTransport) -> None:
        self._transport = transport
        self._loops: list[asyncio.AbstractEventLoop] = []

    def add_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop not in self._loops:
            self._loops = [*(each for each in self._loops if not each.is_closed()), loop]

    async def send_in_task(self, attempt: Attempt, target: Target) -> Response:
        try:
            response = await self._transport.handle_async_request(build_request(attempt, target))
            pieces, body = _read_pieces(attempt, response), bytearray()
            try:
                attempt.record_headers(response.headers)
                if attempt.is_stream:
                    return stream_response(pieces)
                async for piece in pieces:
                    append_piece(body, piece)
            except BaseException:
                await response.aclose()
                raise
            parsed = attempt.parse(response.status_code, body)
            if not parsed.is_own and (stream := response.extensions.get("network_stream")):
                await stream.aclose()
            return parsed
        except Exception as error:
            raise failure_of(attempt, error) from None

    def send(self, attempt: Attempt, target: Target) -> Response:
        """For a background thread."""
        results: Mailbox[Response | Exception] = Mailbox()

        async def run() -> None:
            try:
                results.put(await self.send_in_task(attempt, target))
            except Exception as error:
                results.put(error)

        def begin() -> None:
            if now() < until:  # The loop may have been blocked.
                task = loop.create_task(run())
                timer = loop.call_later(until - now(), task.cancel)
                task.add_done_callback(lambda _: timer.cancel())

        until = now() + target.connect + attempt.limit
        loop = max(self._loops, key=lambda each: (each.is_running(), not each.is_closed()))
        try:
            loop.call_soon_threadsafe(begin)
        except RuntimeError as error:
            raise attempt.not_connected(error, "the asyncio loop of the transport is closed") from None
        return wait_for_result(results, until - now(), attempt.check)

    def close(self) -> None:
        """The program closes its transport itself."""


async def _read_pieces(attempt: Attempt, response: httpx.Response) -> AsyncGenerator[bytes, None]:
    try:
        async for piece in response.aiter_bytes():
            yield piece
    except Exception as error:
        raise failure_of(attempt, error) from None
    finally:
        await response.aclose()
