"""A request to the cluster, and whether a reply belongs to it.

A faulty proxy, or a connection that is out of step, can deliver the reply to another request. A client that believes
such a reply holds a lock that somebody else was granted.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl

from ._background import now
from ._diagnosis import Failure
from ._errors import Unavailable

Json = dict[str, Any]
Position = tuple[int, ...]

# The longest time that the cluster lets a request wait in a queue. After this time, the client queues again.
LONGEST_WAIT = 24 * 3600.0
LEASE_IS_GONE = ("lease_ended", "lease_not_found")
NOT_HELD = (*LEASE_IS_GONE, "token_stale")
CREDENTIAL_IS_REJECTED = ("unauthenticated", "forbidden")
# The routes that grant locks.
GRANTING = ("/v1/acquire", "/v1/start")
# The routes that use a lease that already exists.
USING_LEASE = ("/v1/renew", "/v1/update", "/v1/finish", "/v1/cancel", "/v1/leases/revoke")
# The routes that free locks.
RELEASING = ("/v1/finish", "/v1/cancel", "/v1/leases/revoke")
# The fields that a successful reply of each route has.
FIELDS = {
    "/v1/acquire": ("lease_id", "request_id", "granted", "locks"),
    "/v1/start": ("lease_id", "request_id", "granted", "locks"),
    "/v1/finish": ("token", "result"),
    "/v1/history": ("lock", "holds"),
    "/v1/leases": ("lease_id", "lease"),
    "/v1/renew": ("lease_id", "holds", "ttl_ms", "remaining_ms", "renew_after_ms"),
    "/v1/update": ("lock",),
    "/v1/leases/revoke": ("lease_id", "was_live"),
    "/v1/cancel": ("result",),
    "/v1/locks": ("lock", "holders"),
    "/v1/fence": ("lock", "token", "verdict"),
    "/v1/events": ("events",),
}


@dataclass(repr=False)
class Request:
    """What to send, and for how long to try. It is a POST if it has a body."""

    path: str
    body: Json | None = None
    # When to give up. By default, that is after the client's timeout, counted from the first delivery.
    until: float | None = None
    # For a release, in place of `until`: how long it may take without the time in the client's queue, and the moment
    # before which its caller must have returned in any case.
    patience: float | None = None
    deadline: float = math.inf
    # When the most urgent lease of a renewal runs out of time. The backoff ends before it.
    urgent: float | None = None
    # How long the first attempts may take, if not the usual time.
    attempt: float | None = None
    # Until when an acquire may wait for its locks, as long as no node has said that it is queued. It is sent like a
    # quick request, because its locks may be free.
    may_wait_until: float | None = None
    # Set by a delivery of such an acquire that has had no prompt response.
    seems_queued: bool = False
    # How long the request may wait at a node, once it is known to be in the queue of a lock.
    wait: float = 0.0
    # Called before each delivery, and regularly during a long request. It may raise an exception to end the call.
    check_stop: Callable[[], object] = lambda: None
    # Called with the node's URL after each delivery that has failed or was rejected.
    on_failure: Callable[[str, Failure], object] = lambda *_: None
    # The position of an earlier reply. Nothing else tells one renewal or update of a lease from the next.
    after: Position = ()
    # The lock that the reply to an update must name.
    lock: str | None = None
    traceparent: str | None = None
    # When the program's call began. See `Nodes.has_closed`.
    since: float = field(default_factory=now)
    # Set by the call after each failed delivery: its error if it gave up now.
    failure: Unavailable | None = None
    # Set by the call after a rejection because of a quota, a limit or a full disk: the pause that the node asks for.
    retry_after: float | None = None
    # Set by the call of a release: until when it goes on at least, unless it is interrupted.
    busy_until: float = 0.0

    def __post_init__(self) -> None:
        self.is_stream = self.path.startswith("/v1/events")

    def fix_wait(self) -> None:
        """Sets `wait_ms` at the first delivery, which may have waited long for its turn. Retries must not change it."""
        if self.may_wait_until is not None and self.body is not None and "wait_ms" not in self.body:
            self.body["wait_ms"] = math.ceil(min(max(self.may_wait_until - now(), 0.001), LONGEST_WAIT) * 1000)

    @property
    def is_long(self) -> bool:
        """Whether the request waits for a lock, or for events."""
        return self.wait > 0 or self.is_stream

    @property
    def needs_turn(self) -> bool:
        """A renewal needs none, because its lease could expire while it waits for one."""
        return not self.is_long and self.path != "/v1/renew"


def lease_id(secret: str) -> str:
    """The public id of a lease."""
    return hashlib.sha256(bytes.fromhex(secret)).hexdigest()[:32]


def position_of(reply: Json) -> Position:
    """Returns the position as numbers that can be compared. They are empty if the reply has no valid position."""
    try:
        return tuple(map(int, str(reply.get("position")).split(".")))
    except ValueError:
        return ()


def is_from_palisade(reply: Json) -> bool:
    return "position" in reply or "code" in reply or "granted" in reply


def is_answer_to(request: Request, reply: Json) -> bool:
    """Whether the reply belongs to the request. An error belongs to it unless the error names other ids."""
    route, _, query = request.path.partition("?")
    asked: Json = request.body or dict(parse_qsl(query))
    secret = asked.get("lease")
    ids = {"lease": secret, "lease_id": secret and lease_id(secret), "request_id": asked.get("request_id")}
    if route in ("/v1/update", "/v1/finish"):
        ids["token"] = asked["token"]
    for name, own in ids.items():
        if reply.get(name) not in (None, own):
            return False
    if reply.get("granted") is False:
        return route in GRANTING
    if "code" in reply:
        return True
    if request.after and position_of(reply) <= request.after:
        return False
    if "leases" in asked:
        results, secrets = reply.get("leases"), asked["leases"]
        if not isinstance(results, list) or len(results) != len(secrets):
            return False
        return all(map(_is_result_of, secrets, results, strict=True))
    if not _has_fields(route, reply):
        return False
    if route == "/v1/acquire":
        granted = {hold["lock"] for hold in reply["locks"]}
        if "one_of" in asked:
            return len(granted) == 1 and granted <= set(asked["one_of"])
        return granted == {lock["name"] for lock in asked["locks"]}
    if route == "/v1/start":
        is_attempt = reply.get("attempt") is not None
        return [hold["lock"] for hold in reply["locks"]] == [asked["lock"]] and is_attempt == ("once" in asked)
    if route == "/v1/finish":
        return bool(reply["result"] == asked["result"])
    if route == "/v1/history":
        return bool(reply["lock"] == asked.get("lock"))
    if route == "/v1/update":
        # Grants and reads name their lock too.
        return reply["lock"] == request.lock and reply.keys().isdisjoint(("granted", "holders", "verdict"))
    if route == "/v1/locks":
        return bool(reply["lock"] == asked.get("name"))
    if route == "/v1/fence":
        return bool(reply["lock"] == asked.get("lock") and reply["token"] == int(asked["token"]))
    return True


def _is_result_of(secret: str, result: object) -> bool:
    """Whether an item of the reply to several renewals belongs to this lease."""
    if not isinstance(result, dict) or result.get("lease_id") != lease_id(secret):
        return False
    problem, renewal = result.get("problem"), result.get("renewal")
    if problem is None:
        return isinstance(renewal, dict) and _has_fields("/v1/renew", {**result, **renewal})
    return isinstance(problem, dict) and "code" in problem and problem.get("lease_id") in (None, result["lease_id"])


def _has_fields(route: str, reply: Json) -> bool:
    return None not in map(reply.get, FIELDS[route])
