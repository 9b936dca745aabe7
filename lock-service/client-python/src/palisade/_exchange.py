"""One HTTP request and its response, on a transport of httpx.

Each exchange runs in a thread or task of its own, and passes the response to the caller piece by piece. So the caller
can stop waiting at any moment. And the exceptions of signal handlers, which Python raises only in the main thread,
never hit httpx while it holds the mutex of its pool.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import math
import socket
import time
import weakref
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, Callable, Union

import httpx

from ._background import CHECK_INTERVAL, Mailbox, is_background, now, start
from ._trace import continue_trace

# The head of the response, a piece of its body, empty bytes at its end, or why it has failed.
Message = Union[httpx.Response, bytes, Exception]

# An exchange stops receiving while the caller has not taken this many pieces.
MAX_UNREAD = 4
READER_PAUSE = 0.02
# The end of the name of httpcore's trace event for a request that begins to be sent.
SENDING = ".send_request_headers.started"

# httpcore logs each step of a request. In the client's threads, a log handler that is stuck would stop the renewals.
for _part in ("connection", "http11", "http2", "proxy", "socks"):
    logging.getLogger(f"httpcore.{_part}").addFilter(lambda _: not is_background())


class Inbox:
    """The messages for a thread."""

    def __init__(self) -> None:
        self._messages: Mailbox[Message] = Mailbox()

    def put(self, message: Message) -> None:
        self._messages.put(message)

    def is_full(self) -> bool:
        return len(self._messages.items) >= MAX_UNREAD

    async def get(self, seconds: float) -> Message | None:
        return self._messages.get(seconds)


class AsyncInbox:
    """The messages for a task. Unlike `wait_for` with a `Queue`, a cancelled `get` never loses a message."""

    def __init__(self) -> None:
        self._messages: deque[Message] = deque()
        self._reader: asyncio.Future[None] | None = None

    def put(self, message: Message) -> None:
        self._messages.append(message)
        if self._reader and not self._reader.done():
            self._reader.set_result(None)

    def is_full(self) -> bool:
        return len(self._messages) >= MAX_UNREAD

    async def get(self, seconds: float) -> Message | None:
        if not self._messages:
            self._reader = asyncio.get_running_loop().create_future()
            await asyncio.wait({self._reader}, timeout=seconds)
        return self._messages.popleft() if self._messages else None


class Failed(Exception):
    """An exchange has failed with the exception `cause`."""

    def __init__(self, cause: Exception) -> None:
        super().__init__(cause)
        self.cause = cause


class Exchange:
    """The base of both kinds of exchange. It is in the set `running` while it uses its transport."""

    def __init__(self, request: httpx.Request, inbox: Inbox | AsyncInbox, running: set[Exchange]) -> None:
        self._request, self._inbox, self._running = request, inbox, running
        self._reader: Callable[[], object] = lambda: None
        # When the transport began to send the request, if it tells that.
        self.sent_at = math.inf

    def begin(self, is_long: bool) -> Reader:
        """Sends the request. If the reader is deleted, the exchange ends with the next piece of the response."""
        reader = Reader(self)
        self._reader = weakref.ref(reader)
        self._start(is_long)
        return reader

    async def receive(self, seconds: float) -> Message | None:
        return await self._inbox.get(seconds)

    def close(self) -> None:
        """Ends the exchange. Closes its connection, unless the response was complete."""
        self._reader = lambda: None

    def discard_connection(self) -> None:
        """Closes the connection of a complete response, so that the transport does not use it again."""
        raise NotImplementedError

    def _start(self, is_long: bool) -> None:
        raise NotImplementedError


class Reader:
    """The caller's end of an exchange."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self.close, self.discard_connection = exchange.close, exchange.discard_connection

    async def read(self, until: float, check_stop: Callable[[], object] | None = None, limit: float = math.inf) -> Any:
        """Returns the head, then each piece of the body, then empty bytes. Regularly calls `check_stop`.

        Gives up at `until`, or `limit` seconds after the transport began to send the request.
        """
        while True:
            if check_stop is not None:
                check_stop()
            ends_at = min(until, self._exchange.sent_at + limit)
            message = await self._exchange.receive(max(min(ends_at - now(), limit, CHECK_INTERVAL), 0.001))
            if isinstance(message, Exception):
                raise Failed(message)
            if message is not None:
                return message
            if now() >= ends_at:
                raise Failed(httpx.ReadTimeout("timed out"))


class ThreadExchange(Exchange):
    """An exchange in a new thread."""

    def __init__(
        self, transport: httpx.BaseTransport, request: httpx.Request, inbox: Inbox, running: set[Exchange]
    ) -> None:
        super().__init__(request, inbox, running)
        self._transport = transport
        # The connection, as httpcore's extension `network_stream`, if the transport tells it.
        self._stream: Any = None
        # Only set if there is no thread, so that the caller must do the work.
        self._own_messages: Iterator[Message] | None = None

    async def receive(self, seconds: float) -> Message | None:
        return next(self._own_messages) if self._own_messages else await super().receive(seconds)

    def close(self) -> None:
        super().close()
        if self in self._running:
            self.discard_connection()

    def discard_connection(self) -> None:
        connected = self._stream and self._stream.get_extra_info("socket")
        if connected:
            # Unlike `close`, this wakes the thread that reads. The method of `SSLSocket` would turn encryption off.
            with contextlib.suppress(OSError):  # It is already closed.
                socket.socket.shutdown(connected, socket.SHUT_RDWR)

    def _start(self, is_long: bool) -> None:
        context = contextvars.copy_context()
        if not start(lambda: context.run(self._pass_messages), lambda: is_long and self._reader()):
            self._own_messages = self._messages()

    def _pass_messages(self) -> None:
        continue_trace(self._request.headers.get("traceparent"))
        for message in self._messages():
            self._inbox.put(message)
            while self._inbox.is_full() and self._reader():
                time.sleep(READER_PAUSE)

    def _messages(self) -> Iterator[Message]:
        self._request.extensions = {**self._request.extensions, "trace": self._note_step}
        self._running.add(self)
        last: Message = b""
        try:
            with contextlib.closing(self._transport.handle_request(self._request)) as response:
                self._stream = response.extensions.get("network_stream")
                yield response
                for piece in response.iter_bytes():
                    if not self._reader():
                        break
                    if piece:
                        yield piece
        except Exception as error:
            last = error
        finally:
            self._running.discard(self)
        yield last

    def _note_step(self, event: str, details: dict[str, Any]) -> None:
        if event.endswith(SENDING):
            self.sent_at = now()
        elif event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            # Remember a new connection, so that `close` can end a request whose response has not begun.
            self._stream = details["return_value"]
            if not self._reader():
                self.discard_connection()


class TaskExchange(Exchange):
    """An exchange in a new task of `loop`. The caller is a task of this loop, or a background thread."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        transport: httpx.AsyncBaseTransport,
        request: httpx.Request,
        inbox: Inbox | AsyncInbox,
        running: set[Exchange],
    ) -> None:
        super().__init__(request, inbox, running)
        self._loop, self._transport = loop, transport
        self._task: asyncio.Task[None] | None = None
        self._extensions: Mapping[str, Any] = {}

    def close(self) -> None:
        super().close()
        self._call_in_loop(lambda: self._task and self._task.cancel())

    def discard_connection(self) -> None:
        stream = self._extensions.get("network_stream")
        if discard := stream.aclose if stream else self._extensions.get("discard_connections"):
            self._call_in_loop(lambda: self._loop.create_task(discard()))

    def _start(self, is_long: bool) -> None:
        def create_task() -> None:
            if self._reader():
                self._running.add(self)
                self._task = self._loop.create_task(self._pass_messages())
                self._task.add_done_callback(lambda _: self._running.discard(self))

        self._call_in_loop(create_task)

    def _call_in_loop(self, function: Callable[[], object]) -> None:
        if self._loop.is_closed():
            self._inbox.put(httpx.ConnectError("the asyncio loop of the transport is closed"))
        elif isinstance(self._inbox, AsyncInbox):
            function()
        else:
            self._loop.call_soon_threadsafe(function)

    async def _pass_messages(self) -> None:
        continue_trace(self._request.headers.get("traceparent"))
        self._request.extensions = {**self._request.extensions, "trace": self._note_step}
        last: Message = httpx.ReadError("the request was cancelled")
        try:
            response = await self._transport.handle_async_request(self._request)
            try:
                self._extensions = response.extensions
                self._inbox.put(response)
                await self._pass_body(response)
            finally:
                await response.aclose()
            last = b""
        except Exception as error:
            last = error
        finally:
            self._inbox.put(last)

    async def _note_step(self, event: str, _: dict[str, Any]) -> None:
        if event.endswith(SENDING):
            self.sent_at = now()

    async def _pass_body(self, response: httpx.Response) -> None:
        async for piece in response.aiter_bytes():
            if piece:
                self._inbox.put(piece)
            while self._inbox.is_full() and self._reader():
                await asyncio.sleep(READER_PAUSE)
            if not self._reader():
                return
