"""One HTTP request to one node: what to send, and what its response or its error means."""

from __future__ import annotations

import json
import os
import random
import re
import ssl
from collections.abc import Callable
from typing import Any, NamedTuple

from ._background import CHECK_INTERVAL, Mailbox, now
from ._names import Lookup
from ._nodes import Address, NoAnswer, Node, Nodes, NotConnected
from ._request import Json, Request, is_answer_to, is_from_palisade
from ._secret import Secret
from ._settings import why_not_trusted

MAX_ANSWER = 16 * 1024 * 1024
# Nodes refuse a longer timeout.
MAX_TIMEOUT_MS = 60_000
# Seconds without any data after which a stream of events counts as lost. Nodes send a heartbeat every 10 s.
MAX_SILENCE = 15.0
# How long a node may take to accept a connection.
LONGEST_CONNECT = 1.0
# How long the client waits for the body of a response after the head has arrived. Nodes send both together.
LONGEST_BODY = 2.0
# After this time without a response, an acquire that may wait is probably queued, and gives up its turn.
QUEUED_AFTER = 0.1
USER_AGENT = "palisade-python/0.8.0"
PROBE = "/healthz"
LEADER_HEADER = "palisade-leader"
NONCE_HEADER = "palisade-nonce"
PROXY_LOGIN = "the proxy returned 407: it requires a valid user and password; set proxy=http://USER:PASSWORD@HOST:PORT"
TIMED_OUT = "timed out"
CLOSED = "the connection was closed"
TOO_LONG = "the response is too long"
NOT_HTTP = "the response is not HTTP; perhaps the node serves https"
FOREIGN = "the reply belongs to another request"

_encode_json = json.JSONEncoder(separators=(",", ":")).encode
# The program may seed the global generator, and `os.urandom` would release the interpreter for each request.
_nonces = random.Random()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_nonces.seed)


class Response(NamedTuple):
    status: int
    # The body. Anything but a JSON object, such as a proxy's error page, is `{}`.
    reply: Json
    # Whether the reply belongs to the request. If not, the connection must be closed.
    is_own: bool


class Target(NamedTuple):
    """Where to connect, and how long that may take. With a proxy, `address` has the proxy's IP and the node's port."""

    address: Address
    connect: float


class Delivery:
    """`limit` is how long the node may take to answer, after the request has been sent."""

    # Lets the next request of a burst begin. It may be called more than once.
    end_turn: Callable[[], object] | None = None

    def __init__(self, nodes: Nodes, node: Node, request: Request, headers: dict[str, str], limit: float) -> None:
        self.node, self.request, self.route, self.limit = node, request, nodes.route, limit
        self.is_long, self.began = request.is_long, now()
        self.may_wait = request.may_wait_until is not None
        # How often to call `check`.
        self.check_interval = QUEUED_AFTER if self.may_wait else CHECK_INTERVAL
        self._authorities = self.route.tls.authorities
        self.method = "GET" if request.body is None else "POST"
        self.scheme = "https" if node.endpoint.is_https else "http"
        self.path = self.route.path_prefix + request.path
        self.content = None if request.body is None else _encode_json(request.body).encode()
        self.headers = {
            "user-agent": USER_AGENT,
            **self.route.headers,
            **headers,
            "host": node.endpoint.authority,
            # Ask the node to answer shortly before the client gives up.
            "palisade-timeout-ms": str(min(max(int(limit * 900), 1), MAX_TIMEOUT_MS)),
        }
        if self.content is not None:
            self.headers["content-type"] = "application/json"
            self.headers[NONCE_HEADER] = str(_nonces.getrandbits(64))
        # Some proxies close a plain connection without saying so. And waits must not fill the program's own pool.
        if (self.route.proxy and self.scheme == "http") or (self.route.transport is not None and self.is_long):
            self.headers["connection"] = "close"
        # What the response says about the leader: `self`, the id of another node, or nothing.
        self.leader: str | None = None
        # Whether the response is the stream of events that the request asks for.
        self.is_stream = False
        # Whether the response repeats the nonce of another request. A node of 0.8.0 repeats none.
        self.has_foreign_nonce = False
        self._connect, self.body_limit = min(limit, LONGEST_CONNECT), min(limit, LONGEST_BODY)
        self._host = self.route.proxy.host if self.route.proxy else node.endpoint.host
        # The program's own transport resolves names itself.
        self._lookup: Lookup | None = None
        if self.route.transport is None:
            self._lookup = nodes.names.look_up(self._host, self._connect, nodes.has_all_failed)

    def pause(self) -> float:
        """Returns how long to wait for DNS before asking again, or 0 if `targets` can be called."""
        return self._lookup.pause() if self._lookup else 0.0

    def targets(self) -> list[Target]:
        """Returns the addresses to try, one after the other. They share the time for connecting."""
        try:
            hosts = self._lookup.addresses() if self._lookup else [self._host]
        except LookupError as error:
            raise self.not_connected(error) from None
        last = self.node.address
        if last and hosts == [last[0]]:
            return [Target(last, max(self._connect, 0.001))]
        addresses = [(host, port) for port in (last[1:] if last else self.node.endpoint.ports) for host in hosts]
        addresses.sort(key=lambda address: address != last)
        return [Target(address, max(self._connect / len(addresses), 0.001)) for address in addresses]

    def authority(self, target: Target) -> str:
        host, port = self.node.endpoint.host, target.address[1]
        return f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"

    def check(self) -> None:
        """Raises an exception if a long request should end. Call it regularly until the response has begun."""
        seems_queued = self.may_wait and now() - self.began >= QUEUED_AFTER
        if seems_queued:
            self.request.seems_queued = True
            if self.end_turn is not None:
                self.end_turn()
        if self.is_long or seems_queued:
            self.node.waited_at = now()
            if self.node.hung_at > self.began:
                raise no_answer("the node is unresponsive")
            self.request.check_stop()

    def record_headers(self, header: Callable[[str], str | None]) -> None:
        self.leader = header(LEADER_HEADER)
        self.has_foreign_nonce = header(NONCE_HEADER) not in (None, self.headers.get(NONCE_HEADER))
        self.is_stream = (header("content-type") or "").lower().startswith("text/event-stream")
        if self.is_stream and not self.request.is_stream:
            raise no_answer(FOREIGN)

    def parse(self, status: int, body: bytearray) -> Response:
        try:
            value = json.loads(body.decode())
        except ValueError:
            value = None
        reply = value if isinstance(value, dict) else {}
        if isinstance(reply.get("lease"), str):
            reply["lease"] = Secret(reply["lease"])
        if self.has_foreign_nonce:
            return Response(status, reply, False)
        if is_from_palisade(reply):
            return Response(status, reply, self.request.path != PROBE and is_answer_to(self.request, reply))
        return Response(status, reply, self.request.path == PROBE)

    def not_connected(self, error: BaseException, reason: str | None = None) -> NotConnected:
        # The program's own transport may have sent the request, and then failed in a retry.
        maybe_arrived = self.route.transport is not None
        cause = _root_cause(error)
        if isinstance(cause, ssl.SSLCertVerificationError):
            self.route.tls.reload()
            if self.route.tls.authorities != self._authorities:
                return NotConnected("cannot connect (the CA file has just changed)", maybe_arrived)
            failure = NotConnected(f"cannot connect ({why_not_trusted(cause, self.route.tls.ca)})", maybe_arrived, True)
            failure.is_rejected = True
            return failure
        if isinstance(cause, ssl.SSLError) and "WRONG_VERSION" in str(cause):
            return NotConnected("cannot connect (the node serves http, not https)", maybe_arrived, True)
        through = " through the proxy" if self.route.proxy else ""
        failure = NotConnected(f"cannot connect{through} ({reason or describe_error(error)})", maybe_arrived)
        failure.is_rejected = _wants_certificate(cause)
        return failure

    def refused_by_proxy(self, status: str) -> NotConnected:
        """`status` begins with the code with which the proxy has answered CONNECT."""
        maybe_arrived = self.route.transport is not None
        if status.startswith("407"):
            return NotConnected(PROXY_LOGIN, maybe_arrived, is_permanent=True)
        return NotConnected(f"the proxy refused to CONNECT to the node ({status})", maybe_arrived)


def stream_response(events: Any) -> Response:
    """The response to a request for events. `events` gives the pieces of its body."""
    return Response(200, {"position": None, "events": events}, True)


def no_answer(reason: str) -> NoAnswer:
    """The failure of a request that may have arrived."""
    return NoAnswer(f"no response ({reason})", True)


def broken_by(error: BaseException, reason: str | None = None) -> NoAnswer:
    """Like `no_answer`, after an error of the connection."""
    failure = no_answer(reason or describe_error(error))
    failure.is_rejected = _wants_certificate(_root_cause(error))
    return failure


def append_piece(body: bytearray, piece: bytes) -> None:
    body += piece
    if len(body) > MAX_ANSWER:
        raise no_answer(TOO_LONG)


def wait_for_result[T](
    results: Mailbox[T | Exception], seconds: float, check: Callable[[], object], interval: float = CHECK_INTERVAL
) -> T:
    """Waits for what another thread receives, and raises it if it is an exception. Calls `check` regularly."""
    until = now() + seconds
    while (result := results.get(max(min(until - now(), interval), 0.001))) is None:
        check()
        if now() >= until:
            raise no_answer(TIMED_OUT)
    if isinstance(result, Exception):
        raise result
    return result


def describe_error(error: BaseException) -> str:
    cause = _root_cause(error)
    if isinstance(cause, ssl.SSLError):
        return f"{cause}; check the client's certificate=... and key=..." if _wants_certificate(cause) else str(cause)
    if isinstance(cause, OSError) and (cause.errno or 0) > 0:
        return os.strerror(cause.errno or 0).lower()
    return TIMED_OUT if isinstance(cause, TimeoutError) else str(error) or repr(error)


def _wants_certificate(cause: BaseException) -> bool:
    text = str(cause) if isinstance(cause, ssl.SSLError) else ""
    return "ALERT" in text and re.search("CERTIFICATE|UNKNOWN_CA", text) is not None


def _root_cause(error: BaseException) -> BaseException:
    """Returns the error of TLS or of the operating system that the HTTP library has wrapped, or else `error`."""
    causes = [error]
    # The pool of httpcore hides the cause with `from None`. Any other context is an error of the calling program.
    while (cause := error.__cause__ or (error.__context__ if error.__suppress_context__ else None)) is not None:
        if cause in causes:
            break
        causes.append(error := cause)
    return next((cause for cause in reversed(causes) if isinstance(cause, OSError) and cause.errno), causes[0])
