"""One request to one node, over HTTP/1.1. Nothing here retries."""

from __future__ import annotations

import functools
import os
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Union

from ._answers import is_from_palisade
from ._background import now
from ._connection import Connection, Json
from ._names import HostNames
from ._settings import Endpoint, why_not_trusted
from ._sockets import Tasks, Threads

Sockets = Union[Threads, Tasks]

# How long a node may take to accept a connection.
LONGEST_CONNECT = 1.0
# How long the client waits for the body of a response after the head has arrived. Nodes send both together.
LONGEST_BODY = 2.0
# After a node has failed, the client prefers the other nodes for a while. This backoff doubles with each further
# failure.
SHORTEST_BACKOFF, LONGEST_BACKOFF = 0.5, 5.0


class NoAnswer(Exception):
    """A node did not serve a request.

    maybe_arrived: whether the node may have received the request.
    is_permanent: whether a retry is useless.
    pause: how long the node asks the client to wait before a retry.
    """

    def __init__(self, reason: str, maybe_arrived: bool, is_permanent: bool = False, pause: float = 0.0) -> None:
        super().__init__(reason)
        self.maybe_arrived, self.is_permanent, self.pause = maybe_arrived, is_permanent, pause


class Node:
    """The address of a node, and its recent failures.

    Threads share this object without a mutex. At worst, one more thread sends a request to a failed node.
    """

    def __init__(self, endpoint: Endpoint, tls: ssl.SSLContext | None, ca: str | Path | None, names: HostNames) -> None:
        self.url = str(endpoint)
        self._names = names
        self._host, self._ports = endpoint.host, endpoint.ports
        self._tls, self._ca = tls if endpoint.is_https else None, ca
        self._headers = f"HTTP/1.1\r\nhost: {endpoint.authority}\r\nuser-agent: palisade-python\r\n"
        # The address that worked last.
        self._address: object = None
        self._failures, self._failed_at = 0, 0.0
        # Why the last request has failed.
        self.failure: NoAnswer | None = None
        self.backoff_until = 0.0
        # When a request last waited in a queue at this node, and when the node last failed to answer a probe.
        self.waited_at = self.hung_at = 0.0

    def record_success(self) -> None:
        if self.backoff_until:
            self._failures, self.backoff_until, self.failure = 0, 0.0, None

    def record_failure(self, sent: float, failure: NoAnswer) -> None:
        """Records that a request has failed. `sent` is when the request was sent."""
        self.failure = failure
        if sent >= self._failed_at:  # Requests that fail together count as one failure.
            self._failures, self._failed_at = self._failures + 1, now()
            doublings = min(self._failures - 1, 32)  # After 1,024 failures, the product would not fit into a float.
            self.back_off(min(SHORTEST_BACKOFF * 2**doublings, LONGEST_BACKOFF))

    def back_off(self, seconds: float) -> None:
        self.backoff_until = max(self.backoff_until, now() + seconds)

    def begin_attempt(self) -> None:
        """Extends the backoff of a failed node, so that only one call tests whether the node works again."""
        if self._failures:
            self.back_off(2 * LONGEST_CONNECT)

    async def request(
        self,
        sockets: Sockets,
        path: str,
        body: str | None,
        headers: str,
        limit: float,
        check_stop: Callable[[], object] | None = None,
        is_answer: Callable[[Json], bool] = lambda _: True,
    ) -> tuple[int, Json]:
        """Sends a request, and returns the status and the reply. The request is a POST if it has a body.

        If the response is a stream of events, the field `events` of the reply is the open connection.

        is_answer: whether a reply belongs to this request. After any other reply, the connection is closed.
        """
        # Ask the node to answer shortly before the client gives up.
        headers = f"{self._headers}{headers}palisade-timeout-ms: {max(int(limit * 900), 1)}\r\n"
        if body is None:
            data = f"GET {path} {headers}\r\n"
        else:  # JSON is in ASCII, so it has as many bytes as characters.
            headers += f"content-type: application/json\r\ncontent-length: {len(body)}\r\n"
            data = f"POST {path} {headers}\r\n{body}"
        connection = sockets.take_idle(self) or await self._connect(sockets, min(limit, LONGEST_CONNECT))
        # Connecting has its own time limit, so `limit` starts only now.
        sent = now()
        try:
            connection.write(data.encode(), sent + limit)
            check_stop = check_stop and functools.partial(self._check_wait, sent, check_stop)
            status = await connection.read_head(sent + limit, check_stop)
            if connection.is_stream:
                reply: Json = {"position": None, "events": connection}
            else:
                reply = await connection.read_json(now() + min(limit, LONGEST_BODY))
            if not is_from_palisade(reply):
                connection.is_reusable &= path == "/healthz"
            elif not is_answer(reply):
                raise ValueError("the reply belongs to another request")
        except BaseException as error:
            connection.close()
            if not isinstance(error, (OSError, EOFError, ValueError)):
                raise
            raise NoAnswer(f"no answer ({_describe_error(error)})", True) from None
        if connection.is_stream:
            return status, reply
        if connection.is_reusable:
            sockets.put_idle(self, connection)
        else:
            connection.close()
        return status, reply

    def _check_wait(self, sent: float, check_stop: Callable[[], object]) -> None:
        self.waited_at = now()
        if self.hung_at > sent:
            raise OSError("the node gives no sign of life")
        check_stop()

    async def _connect(self, sockets: Sockets, limit: float) -> Connection:
        until = now() + limit
        failure: OSError | None = None
        try:
            addresses = await self._names.resolve(self._host, limit, sockets.sleep)
            found = [(*kind, (ip, port, *rest)) for port in self._ports for *kind, (ip, _, *rest) in addresses]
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
        why = "the node serves http, not https" if is_http else _describe_error(failure)
        raise NoAnswer(f"cannot connect ({why})", False, is_http)


def _describe_error(error: BaseException) -> str:
    if isinstance(error, EOFError):
        return "the connection was closed"
    if isinstance(error, OSError) and (error.errno or 0) > 0:
        return os.strerror(error.errno or 0).lower()
    return str(error) or type(error).__name__
