"""The events of locks, as one stream over many connections: each event once, in order."""

from __future__ import annotations

import asyncio
import json
import random
from typing import Any, TypedDict, cast
from urllib.parse import urlencode

from ._background import now
from ._cluster import Cluster
from ._errors import Refused, Stopped, Unavailable
from ._exchange import Failed, Reader
from ._http import MAX_ANSWER, MAX_SILENCE
from ._sockets import Sockets, run

LONGEST_PAUSE = 5.0


class Event(TypedDict, total=False):
    """What happened to a lock. The HTTP API's reference has all fields."""

    type: str
    lock: str
    position: str
    owner: str | None
    token: int
    reason: str


class Stream:
    """The event stream. You can continue to read it after any exception, even one that has interrupted a read."""

    def __init__(self, cluster: Cluster, query: dict[str, str], after: str | None) -> None:
        self._cluster, self._query = cluster, query
        self.is_over = False
        # `_seen` is the position of the last event that the program got. `_position` is the position of the last event
        # or heartbeat that arrived.
        self._seen = self._position = after
        self._connection: Reader | None = None
        self._unread = b""
        self._fields: dict[str, str] = {}

    async def next(self, sockets: Sockets, seen: str | None) -> tuple[str | None, Event]:
        """Returns the position and the content of the event that follows the position `seen`."""
        if seen != self._seen:
            # The program was interrupted before it got the last event.
            self.close()
            self._seen = self._position = seen
        failures = 0
        while True:
            try:
                self._check_stop()
                if self._connection is None:
                    query = self._query if self._position is None else {**self._query, "after": self._position}
                    reply = await self._cluster.call(
                        sockets, f"/v1/events?{urlencode(query)}", check_stop=self._check_stop
                    )
                    self._connection = reply["events"]
                kind, position, data = await self._read_event(self._connection)
            except asyncio.CancelledError:
                raise  # No event is half read, so the stream can continue.
            except (Unavailable, Failed, EOFError, ValueError):
                self.close()
                self._check_stop()
                failures += 1
                await sockets.sleep(random.random() * min(0.05 * 2**failures, LONGEST_PAUSE))
                continue
            except BaseException:
                self.close()
                raise
            if kind == "problem":
                self.close()
                if data.get("code") != "unauthenticated":
                    raise Refused(data)
                continue  # The access token may have been replaced. If not, the next request is refused.
            self._position = position or self._position
            if kind != "heartbeat":
                self._seen = self._position
                return self._seen, cast(Event, data)

    async def _read_event(self, connection: Reader) -> tuple[str, str | None, dict[str, Any]]:
        until = now() + MAX_SILENCE
        while True:
            while b"\n" in self._unread:
                line, _, self._unread = self._unread.partition(b"\n")
                name, _, value = line.rstrip(b"\r").decode().partition(":")
                if name:
                    self._fields[name] = value[1:] if value.startswith(" ") else value
                elif not line.strip() and "data" in self._fields:
                    fields, self._fields = self._fields, {}
                    return fields.get("event", ""), fields.get("id"), json.loads(fields["data"])
            piece = await connection.read(until, self._check_stop)
            if not piece:
                raise EOFError("the node ended the stream")
            self._unread += piece
            if len(self._unread) > MAX_ANSWER:
                raise ValueError("an event is too long")

    def _check_stop(self) -> None:
        if self.is_over:
            raise Stopped("the watch has been closed")

    def stop(self) -> None:
        """Ends the stream permanently, from any thread. It also ends a read that is waiting."""
        self.is_over = True
        if connection := self._connection:
            connection.close()

    def close(self) -> None:
        """Closes the connection. The next read opens another one."""
        if self._connection is not None:
            self._connection.close()
        self._connection, self._unread, self._fields = None, b"", {}


class Events:
    """An iterator over events, which you can continue to use after any exception.

    It has no finalizer, because a finalizer would swallow the exceptions of signal handlers.
    """

    def __init__(self, cluster: Cluster, query: dict[str, str], after: str | None) -> None:
        self._cluster, self._stream = cluster, Stream(cluster, query, after)
        self._seen = after

    def __iter__(self) -> Events:
        return self

    def __next__(self) -> Event:
        try:
            self._seen, event = run(self._stream.next(self._cluster.threads, self._seen))
        except Stopped:
            raise StopIteration from None
        return event

    def close(self) -> None:
        """Ends the iteration and its connection, also if another thread waits for the next event."""
        self._stream.stop()


class AsyncEvents:
    """Like `Events`, for asyncio."""

    def __init__(self, cluster: Cluster, query: dict[str, str], after: str | None) -> None:
        self._cluster, self._stream = cluster, Stream(cluster, query, after)
        self._seen = after

    def __aiter__(self) -> AsyncEvents:
        return self

    async def __anext__(self) -> Event:
        try:
            self._seen, event = await self._stream.next(self._cluster.tasks(), self._seen)
        except Stopped:
            raise StopAsyncIteration from None
        return event

    async def aclose(self) -> None:
        """Ends the iteration and its connection, also if another task waits for the next event."""
        self._stream.stop()
