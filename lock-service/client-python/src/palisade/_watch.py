"""The events of locks, as one stream over many connections: each event once, in order."""

from __future__ import annotations

import asyncio
import json
import math
import random
import time
from collections.abc import AsyncIterator, Callable
from typing import TypedDict, cast
from urllib.parse import urlencode

from ._background import now
from ._delivery import MAX_ANSWER, MAX_SILENCE, no_answer
from ._errors import Refused, Stopped, Unavailable
from ._event_body import EventBody
from ._nodes import NoAnswer, Nodes
from ._request import Request
from ._tasks import Tasks, start_task, wait_for_task
from ._threads import Threads

LONGEST_PAUSE = 5.0


class Event(TypedDict, total=False):
    """What happened to a lock. The HTTP API's reference has all fields."""

    type: str
    lock: str
    position: str
    owner: str | None
    token: int
    reason: str
    unix_ms: int


class Stream:
    """Finds the events in the pieces of a connection, and knows where the next connection must begin."""

    def __init__(self, query: dict[str, str], after: str | None, nodes: Nodes | None = None) -> None:
        """With `nodes`, closing their client during an outage ends the retries."""
        self._query, self._nodes, self._since = query, nodes, now()
        self.is_over = False
        # The position of the last event that the program got, or of a later heartbeat.
        self.position = after
        self._unread = b""
        self._fields: dict[str, str] = {}
        self._failures = 0

    def request(self) -> Request:
        """Returns the request for a new connection."""
        self._unread, self._fields = b"", {}
        query = self._query if self.position is None else {**self._query, "after": self.position}
        return Request(f"/v1/events?{urlencode(query)}", check_stop=self.check_stop, since=self._since)

    def add(self, piece: bytes) -> None:
        """Takes the next piece of the connection, or empty bytes at its end."""
        if not piece:
            raise no_answer("the node closed the stream")
        self._unread += piece
        if len(self._unread) > MAX_ANSWER:
            raise no_answer("an event is too long")

    def next_event(self) -> tuple[str | None, Event] | None:
        """Returns an event and its position, or None if another piece is needed. The caller then sets `position`."""
        self.check_stop()
        while fields := self._next_fields():
            try:
                kind, position, data = (
                    fields.get("event"),
                    fields.get("id") or self.position,
                    json.loads(fields["data"]),
                )
            except json.JSONDecodeError:
                raise no_answer("an event is not JSON") from None
            if kind == "problem":
                # The access token may have been replaced. If not, the next request is refused.
                raise no_answer(str(Refused(data))) if data.get("code") == "unauthenticated" else Refused(data)
            self._failures = 0
            if self._nodes is not None:
                self._nodes.outage_since = math.inf
            if kind != "heartbeat":
                return position, cast(Event, data)
            self.position = position
        return None

    def pause_after_failure(self) -> float:
        self.check_stop()
        if self._nodes is not None and self._nodes.has_closed(self._since):
            raise Unavailable("the watch has lost its connection, and the client was closed")
        self._failures = min(self._failures + 1, 32)
        return random.random() * min(0.05 * 2.0**self._failures, LONGEST_PAUSE)

    def check_stop(self) -> None:
        if self.is_over:
            raise Stopped("the watch has been closed")

    def _next_fields(self) -> dict[str, str] | None:
        while b"\n" in self._unread:
            line, _, self._unread = self._unread.partition(b"\n")
            try:
                name, _, value = line.rstrip(b"\r").decode().partition(":")
            except UnicodeDecodeError:
                raise no_answer("an event is not UTF-8") from None
            if name:
                self._fields[name] = value[1:] if value.startswith(" ") else value
            elif not line.strip() and "data" in self._fields:
                fields, self._fields = self._fields, {}
                return fields
        return None


class Events:
    """An iterator over events, which you can continue to use after any exception."""

    def __init__(self, threads: Callable[[], Threads], stream: Stream) -> None:
        self._threads, self._stream = threads, stream
        self._connection: EventBody | None = None

    def __iter__(self) -> Events:
        return self

    def __next__(self) -> Event:
        try:
            self._stream.position, event = self._read()
            return event
        except BaseException as error:
            self._disconnect()  # An event may be half read. The next connection brings it again.
            if isinstance(error, Stopped):
                raise StopIteration from None
            raise

    def close(self) -> None:
        """Ends the iteration and its connection, also if another thread waits for the next event."""
        self._stream.is_over = True
        self._disconnect()

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _read(self) -> tuple[str | None, Event]:
        while True:
            try:
                self._connection = connection = self._connection or self._connect()
                while (found := self._stream.next_event()) is None:
                    self._stream.add(connection.read())
                return found
            except Unavailable, NoAnswer:
                self._disconnect()
            time.sleep(self._stream.pause_after_failure())

    def _connect(self) -> EventBody:
        return cast(EventBody, self._threads().call(self._stream.request())["events"])


class AsyncEvents:
    """Like `Events`, for asyncio."""

    def __init__(self, tasks: Callable[[], Tasks], stream: Stream) -> None:
        self._tasks, self._stream = tasks, stream
        # Deleting this generator closes its connection.
        self._connection: AsyncIterator[bytes] | None = None
        # Reads the next piece. It outlives a caller that is cancelled, so that no piece is lost.
        self._reading: asyncio.Future[bytes] | None = None

    def __aiter__(self) -> AsyncEvents:
        return self

    async def __anext__(self) -> Event:
        try:
            self._stream.position, event = await self._read()
            return event
        except asyncio.CancelledError:
            raise  # No event is half read, so the connection can stay.
        except BaseException as error:
            self._disconnect()
            if isinstance(error, Stopped):
                raise StopAsyncIteration from None
            raise

    async def aclose(self) -> None:
        """Ends the iteration and its connection, also if another task waits for the next event."""
        self._stream.is_over = True
        self._disconnect()

    async def _read(self) -> tuple[str | None, Event]:
        while True:
            try:
                if self._connection is None:
                    self._connection = (await self._tasks().call(self._stream.request()))["events"]
                while (found := self._stream.next_event()) is None:
                    self._reading = self._reading or start_task(_next_piece(self._connection))
                    piece = await wait_for_task(self._reading, MAX_SILENCE, self._stream.check_stop)
                    self._reading = None
                    self._stream.add(piece)
                return found
            except Unavailable, NoAnswer:
                self._disconnect()
            await asyncio.sleep(self._stream.pause_after_failure())

    def _disconnect(self) -> None:
        if self._reading is not None and not self._reading.get_loop().is_closed():
            self._reading.cancel()
        self._connection = self._reading = None


async def _next_piece(pieces: AsyncIterator[bytes]) -> bytes:
    async for piece in pieces:
        if piece:
            return piece
    return b""
