"""One request to one node, with httpx. Nothing here retries."""

from __future__ import annotations

import functools
import json
import os
import re
import ssl
from collections.abc import Callable

import httpx

from ._answers import Json, is_from_palisade
from ._background import now
from ._exchange import Failed, Reader
from ._names import HostNames
from ._route import Route
from ._settings import Endpoint, why_not_trusted
from ._sockets import Sockets

MAX_ANSWER = 16 * 1024 * 1024
# Seconds without any data after which a stream of events counts as lost. Nodes send a heartbeat every 10 s.
MAX_SILENCE = 15.0
# How long a node may take to accept a connection.
LONGEST_CONNECT = 1.0
# How long the client waits for the body of a response after the head has arrived. Nodes send both together.
LONGEST_BODY = 2.0
# After a node has failed, the client prefers the other nodes for a while. This backoff doubles with each further
# failure.
SHORTEST_BACKOFF, LONGEST_BACKOFF = 0.5, 5.0
# After these errors, httpx has not sent the request.
NOT_CONNECTED = (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError, httpx.InvalidURL)
PROXY_LOGIN = (
    "the proxy answered 407: it needs a user and password, or others; set proxy=http://USER:PASSWORD@HOST:PORT"
)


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

    def __init__(self, endpoint: Endpoint, route: Route, names: HostNames) -> None:
        self.url = str(endpoint)
        self._endpoint, self._route, self._names = endpoint, route, names
        self._ports = endpoint.ports
        # The address that worked last.
        self._address: tuple[str, int] | None = None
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
        headers: dict[str, str],
        limit: float,
        check_stop: Callable[[], object] | None = None,
        is_answer: Callable[[Json], bool] = lambda _: True,
    ) -> tuple[int, Json]:
        """Sends a request, and returns the status and the reply. The request is a POST if it has a body.

        If the response is a stream of events, the field `events` of the reply is its `Reader`.

        is_answer: whether a reply belongs to this request. After any other reply, the connection is closed.
        """
        # A request that can be stopped is long: it waits for a lock, or for events.
        is_long = check_stop is not None
        headers = {
            "user-agent": "palisade-python",
            **self._route.headers,
            **headers,
            "host": self._endpoint.authority,
            # Ask the node to answer shortly before the client gives up.
            "palisade-timeout-ms": str(max(int(limit * 900), 1)),
        }
        if body is not None:
            headers["content-type"] = "application/json"
        if is_long:
            # A thread can end a request early only if the request has opened its connection itself.
            headers["connection"] = "close"
        connect_until = now() + min(limit, LONGEST_CONNECT)
        addresses = await self._find_addresses(sockets, min(limit, LONGEST_CONNECT))
        first_error: Exception | None = None
        for number, address in enumerate(addresses):
            connect = max(connect_until - now(), 0.001) / (len(addresses) - number)
            timeout = httpx.Timeout(max(limit, MAX_SILENCE) if is_long else limit, connect=connect)
            try:
                request = self._build_request(address, path, body, headers, timeout)
                check_wait = check_stop and functools.partial(self._check_wait, now(), check_stop)
                reader = await sockets.send(self, request, is_long)
                # Connecting has its own time limit. Until a quick request is being sent, let the transport's timeouts
                # come first: only they tell that it was not sent.
                until = now() + (connect if is_long else 2 * LONGEST_CONNECT) + limit
                status, reply = await _read_reply(reader, until, limit, check_wait)
            except Failed as failed:
                if not isinstance(failed.cause, NOT_CONNECTED):
                    raise NoAnswer(f"no answer ({_describe_error(failed.cause)})", True) from None
                first_error = first_error or failed.cause
                continue
            self._address, self._ports = address, (address[1],)
            if is_from_palisade(reply) and not is_answer(reply):
                reader.close()
                reader.discard_connection()
                raise NoAnswer("no answer (the reply belongs to another request)", True)
            if not is_from_palisade(reply) and path != "/healthz":
                reader.discard_connection()
            return status, reply
        assert first_error is not None
        raise self._explain_failure_to_connect(first_error)

    def _check_wait(self, sent: float, check_stop: Callable[[], object]) -> None:
        self.waited_at = now()
        if self.hung_at > sent:
            raise Failed(httpx.ReadError("the node gives no sign of life"))
        check_stop()

    async def _find_addresses(self, sockets: Sockets, limit: float) -> list[tuple[str, int]]:
        """Returns the hosts and ports to try. A proxy, or the program's own transport, resolves names itself."""
        hosts = [self._endpoint.host]
        if self._route.is_direct:
            try:
                found = await self._names.resolve(self._endpoint.host, limit, sockets.sleep)
            except OSError as error:
                raise NoAnswer(f"cannot connect ({_describe_error(error)})", False) from None
            hosts = [f"{ip}%{rest[1]}" if rest[1:] and rest[1] else ip for *_, (ip, _, *rest) in found]
        addresses = [(host, port) for port in self._ports for host in hosts]
        return sorted(addresses, key=lambda address: address != self._address)

    def _build_request(
        self, address: tuple[str, int], path: str, body: str | None, headers: dict[str, str], timeout: httpx.Timeout
    ) -> httpx.Request:
        scheme, target = "https" if self._endpoint.is_https else "http", self._route.path_prefix + path
        try:
            url = httpx.URL(scheme=scheme, host=address[0], port=address[1], raw_path=target.encode())
        except httpx.InvalidURL as error:
            raise Failed(error) from None
        # The URL has an IP address, so tell TLS which name the certificate must have.
        name = {"sni_hostname": self._endpoint.host} if self._route.is_direct else {}
        return httpx.Request(
            "GET" if body is None else "POST",
            url,
            headers=[(header.encode(), value.encode()) for header, value in headers.items()],
            content=body,
            extensions={"timeout": timeout.as_dict(), **name},
        )

    def _explain_failure_to_connect(self, error: Exception) -> NoAnswer:
        # The program's own transport may have sent the request, and then failed in a retry.
        maybe_arrived = self._route.transport is not None
        cause = _root_cause(error)
        if isinstance(error, httpx.ProxyError):
            if str(error).startswith("407"):
                return NoAnswer(PROXY_LOGIN, maybe_arrived, is_permanent=True)
            return NoAnswer(f"the proxy refused to CONNECT to the node ({error})", maybe_arrived)
        if isinstance(cause, ssl.SSLCertVerificationError):
            return NoAnswer(f"cannot connect ({why_not_trusted(cause, self._route.ca)})", maybe_arrived, True)
        if isinstance(cause, ssl.SSLError) and "WRONG_VERSION" in str(cause):
            return NoAnswer("cannot connect (the node serves http, not https)", maybe_arrived, True)
        through = " through the proxy" if self._route.proxy else ""
        return NoAnswer(f"cannot connect{through} ({_describe_error(error)})", maybe_arrived)


async def _read_reply(
    reader: Reader, until: float, limit: float, check_stop: Callable[[], object] | None
) -> tuple[int, Json]:
    """Returns the status, and the body as a JSON object. Any other body, such as a proxy's error page, is `{}`."""
    try:
        head: httpx.Response = await reader.read(until, check_stop, limit)
        if head.headers.get("content-type", "").lower().startswith("text/event-stream"):
            return head.status_code, {"position": None, "events": reader}
        body, until = bytearray(), now() + min(limit, LONGEST_BODY)
        while piece := await reader.read(until):
            body += piece
            if len(body) > MAX_ANSWER:
                raise Failed(httpx.ReadError("the answer is too long"))
    except BaseException:
        reader.close()
        raise
    try:
        value = json.loads(body.decode())
    except ValueError:
        value = None
    return head.status_code, value if isinstance(value, dict) else {}


def _root_cause(error: BaseException) -> BaseException:
    """Returns the error of TLS or of the operating system that httpx has wrapped, or else `error`."""
    cause: BaseException | None = error
    while cause is not None and not (isinstance(cause, OSError) and cause.errno):
        cause = cause.__cause__ or cause.__context__
    return cause or error


def _describe_error(error: Exception) -> str:
    if isinstance(error, httpx.TimeoutException):
        return "timed out"
    cause = _root_cause(error)
    if isinstance(cause, ssl.SSLError):
        wants_certificate = "ALERT" in str(cause) and re.search("CERTIFICATE|UNKNOWN_CA", str(cause))
        return f"{cause}; check the client's certificate=... and key=..." if wants_certificate else str(cause)
    if isinstance(cause, OSError) and (cause.errno or 0) > 0:
        return os.strerror(cause.errno or 0).lower()
    if isinstance(error, httpx.RemoteProtocolError) and "disconnected" in str(error):
        return "the connection was closed"
    if isinstance(error, httpx.RemoteProtocolError) and re.match("illegal (request|status) line", str(error)):
        return "the response is not HTTP; perhaps the node serves https"
    return str(error) or type(error).__name__
