"""One request to one node, over HTTP/1.1. Nothing here retries."""

from __future__ import annotations

import functools
import os
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Union

from ._background import now
from ._connection import Connection, Json
from ._settings import Endpoint, why_not_trusted
from ._sockets import Tasks, Threads

Sockets = Union[Threads, Tasks]

# How long a node may take to accept a connection.
LONGEST_CONNECT = 1.0
# How long the body of an answer may take after its head, which comes with it.
LONGEST_BODY = 2.0
# For how long a node is asked last after it has failed: longer each time.
SHORTEST_REST, LONGEST_REST = 0.5, 5.0


class NoAnswer(Exception):
    """`maybe_arrived` tells whether the node may have received the request, `is_for_good` that no repeat helps, and
    `pause` for how long the node asks to be left alone."""

    def __init__(self, reason: str, maybe_arrived: bool, is_for_good: bool = False, pause: float = 0.0) -> None:
        super().__init__(reason)
        self.maybe_arrived, self.is_for_good, self.pause = maybe_arrived, is_for_good, pause


class Node:
    """Where a node is, and how it does. Threads share this without a lock: at worst, one more asks a failed node."""

    def __init__(self, endpoint: Endpoint, tls: ssl.SSLContext | None, ca: str | Path | None) -> None:
        self.url = str(endpoint)
        self._host, self._ports = endpoint.host, endpoint.ports
        self._tls, self._ca = tls if endpoint.is_https else None, ca
        self._headers = f"HTTP/1.1\r\nhost: {endpoint.authority}\r\nuser-agent: palisade-python\r\n"
        # The address that worked last.
        self._address: object = None
        self._failures, self._failed_at = 0, 0.0
        # Why the last request has failed.
        self.failure: NoAnswer | None = None
        self.rests_until = 0.0
        # When somebody last waited there in a queue, and when the node last gave no sign of life.
        self.waited_at = self.hung_at = 0.0

    def succeed(self) -> None:
        if self.rests_until:
            self._failures, self.rests_until, self.failure = 0, 0.0, None

    def fail(self, sent: float, failure: NoAnswer) -> None:
        """After a request that was sent at this time."""
        self.failure = failure
        if sent >= self._failed_at:  # Otherwise many have failed together.
            self._failures, self._failed_at = self._failures + 1, now()
            self.rest(min(SHORTEST_REST * 2 ** (self._failures - 1), LONGEST_REST))

    def rest(self, seconds: float) -> None:
        self.rests_until = max(self.rests_until, now() + seconds)

    def begin_attempt(self) -> None:
        """One call finds out whether a failed node is back. Meanwhile, others ask other nodes."""
        if self._failures:
            self.rest(2 * LONGEST_CONNECT)

    async def request(
        self,
        sockets: Sockets,
        path: str,
        body: str | None,
        headers: str,
        limit: float,
        look: Callable[[], object] | None = None,
    ) -> tuple[int, Json]:
        """Sends a request, a POST if it has a body, and reads the answer. If that is a stream of events, its field
        `events` is the connection."""
        # The node answers shortly before we hang up.
        headers = f"{self._headers}{headers}palisade-timeout-ms: {max(int(limit * 900), 1)}\r\n"
        if body is None:
            data = f"GET {path} {headers}\r\n"
        else:  # JSON is in ASCII, so it has as many bytes as characters.
            headers += f"content-type: application/json\r\ncontent-length: {len(body)}\r\n"
            data = f"POST {path} {headers}\r\n{body}"
        connection = sockets.take_idle(self) or await self._connect(sockets, min(limit, LONGEST_CONNECT))
        # To connect has a limit of its own.
        sent = now()
        try:
            connection.write(data.encode(), sent + limit)
            look = look and functools.partial(self._look_at_node, sent, look)
            status = await connection.read_head(sent + limit, look)
            if connection.is_stream:
                return status, {"position": None, "events": connection}
            reply = await connection.read_json(now() + min(limit, LONGEST_BODY))
        except BaseException as error:
            connection.close()
            if not isinstance(error, (OSError, EOFError, ValueError)):
                raise
            raise NoAnswer(f"no answer ({_words(error)})", True) from None
        if connection.is_reusable:
            sockets.put_idle(self, connection)
        else:
            connection.close()
        return status, reply

    def _look_at_node(self, sent: float, look: Callable[[], object]) -> None:
        self.waited_at = now()
        if self.hung_at > sent:
            raise OSError("the node gives no sign of life")
        look()

    async def _connect(self, sockets: Sockets, limit: float) -> Connection:
        until = now() + limit
        failure: OSError | None = None
        try:
            found = [each for port in self._ports for each in await sockets.look_up(self._host, port, until - now())]
        except OSError as error:
            found, failure = [], error
        found.sort(key=lambda address: address[4] != self._address)
        for number, address in enumerate(found):
            try:
                share = (until - now()) / (len(found) - number)
                connection = await sockets.connect(address, self._host, self._tls, share)
            except OSError as error:
                failure = failure or error
            else:
                self._address, self._ports = address[4], (address[4][1],)
                return connection
        assert failure is not None
        if isinstance(failure, ssl.SSLCertVerificationError):
            raise NoAnswer(f"cannot connect ({why_not_trusted(failure, self._ca)})", False, True)
        is_http = isinstance(failure, ssl.SSLError) and "WRONG_VERSION" in str(failure)
        why = "the node serves http, not https" if is_http else _words(failure)
        raise NoAnswer(f"cannot connect ({why})", False, is_http)


def _words(error: BaseException) -> str:
    if isinstance(error, EOFError):
        return "the connection was closed"
    if isinstance(error, OSError) and (error.errno or 0) > 0:
        return os.strerror(error.errno or 0).lower()
    return str(error) or type(error).__name__
