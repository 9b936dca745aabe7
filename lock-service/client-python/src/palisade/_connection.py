"""An HTTP/1.1 connection to a node, and the parser for its responses."""

from __future__ import annotations

import json
import socket
from typing import Any, Callable

from ._background import now

Json = dict[str, Any]

# How often a long wait checks whether it should stop.
CHECK_INTERVAL = 0.25
MAX_ANSWER = 16 * 1024 * 1024


class Connection:
    """Reads one response after another. The methods raise `socket.timeout` when the time `until` has passed."""

    def __init__(self) -> None:
        # The bytes that have arrived, but have not been parsed yet.
        self.unread = b""
        # Whether the answer is a stream of events, and whether the connection can serve another request after it.
        self.is_stream = self.is_reusable = False
        # How many bytes of the body, or of its current chunk, are left. None if the body ends when the connection
        # closes.
        self._left: int | None = 0
        self._is_chunked = False

    def write(self, data: bytes, until: float) -> None:
        raise NotImplementedError

    async def receive(self, until: float) -> None:
        """Waits until there is more in `unread`. Raises `EOFError` if the node has closed the connection."""
        raise NotImplementedError

    def is_open(self) -> bool:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    async def read_head(self, until: float, check_stop: Callable[[], object] | None) -> int:
        """Reads the head of a response, and returns the status. Regularly calls `check_stop`, which may raise."""
        while True:
            head = (await self._read_to(b"\r\n\r\n", until, check_stop)).decode("latin-1")
            status = int(head[9:12])  # after "HTTP/1.1 "
            if status >= 200:  # A proxy may send interim responses first.
                break
        # Proxies may write header names in upper or lower case, and leave out the space after the colon.
        head = head.lower().replace(": ", ":")
        self._is_chunked = "\r\ntransfer-encoding:chunked" in head
        length = head.partition("\r\ncontent-length:")[2].partition("\r\n")[0]
        self._left = int(length) if length else 0 if self._is_chunked else None
        self.is_stream = "\r\ncontent-type:text/event-stream" in head
        self.is_reusable = self._left is not None and "\r\nconnection:close" not in head
        return status

    async def read_piece(self, until: float) -> bytes:
        """Returns the next piece of the body, or empty bytes at its end. A cancelled call loses no data."""
        while self._is_chunked and not self._left:
            size = (await self._read_to(b"\r\n", until)).partition(b";")[0]
            if size:  # An empty line is the end of the previous chunk.
                self._left = int(size, 16)
                if self._left == 0:
                    self._is_chunked = False
                    while await self._read_to(b"\r\n", until):
                        pass  # trailers
        if self._left == 0:
            return b""
        if not self.unread:
            try:
                await self.receive(until)
            except EOFError:
                if self._left is not None:
                    raise
                self._left = 0
        if self._left is None:
            piece, self.unread = self.unread, b""
        else:
            piece, self.unread = self.unread[: self._left], self.unread[self._left :]
            self._left -= len(piece)
        return piece

    async def read_json(self, until: float) -> Json:
        """Returns the body as a JSON object. For any other body, such as a proxy's error page, returns `{}`."""
        body = b""
        while self._left != 0 or self._is_chunked:
            body += await self.read_piece(until)
            if len(body) > MAX_ANSWER:
                raise ValueError("the answer is too long")
        try:
            value = json.loads(body.decode())
        except ValueError:
            return {}
        return value if isinstance(value, dict) else {}

    async def _read_to(self, end: bytes, until: float, check_stop: Callable[[], object] | None = None) -> bytes:
        while (size := self.unread.find(end)) < 0:
            if len(self.unread) > MAX_ANSWER:
                raise ValueError("the answer is too long")
            if check_stop is None:
                await self.receive(until)
                continue
            check_stop()
            try:
                await self.receive(min(until, now() + CHECK_INTERVAL))
            except socket.timeout:
                if now() >= until:
                    raise
        found, self.unread = self.unread[:size], self.unread[size + len(end) :]
        return found
