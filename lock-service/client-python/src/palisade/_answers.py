"""Decides whether a reply belongs to a request.

A faulty proxy, or a connection that is out of step, can deliver the reply to another request. A client that believes
such a reply holds a lock that somebody else was granted.
"""

from __future__ import annotations

import hashlib
from typing import Any
from urllib.parse import parse_qsl

Json = dict[str, Any]

# The fields that a successful reply of each route has.
FIELDS = {
    "/v1/acquire": ("lease_id", "request_id", "granted", "locks"),
    "/v1/leases": ("lease_id", "lease"),
    "/v1/renew": ("lease_id", "holds"),
    "/v1/leases/revoke": ("lease_id", "was_live"),
    "/v1/cancel": ("result",),
    "/v1/locks": ("lock", "holders"),
    "/v1/fence": ("lock", "token", "verdict"),
    "/v1/events": ("events",),
}


def lease_id(secret: str) -> str:
    """The public id of a lease."""
    return hashlib.sha256(bytes.fromhex(secret)).hexdigest()[:32]


def is_from_palisade(reply: Json) -> bool:
    return "position" in reply or "code" in reply or "granted" in reply


def is_answer_to(path: str, body: Json | None, after: str | None, reply: Json) -> bool:
    """Whether the reply belongs to the request. An error belongs to it unless the error names other ids.

    after: the position of an earlier reply. Nothing else tells one renewal of a lease from the next.
    """
    route, _, query = path.partition("?")
    asked: Json = body or dict(parse_qsl(query))
    secret = asked.get("lease")
    ids = {"lease": secret, "lease_id": secret and lease_id(secret), "request_id": asked.get("request_id")}
    if any(reply.get(name) not in (None, own) for name, own in ids.items()):
        return False
    if reply.get("granted") is False:
        return route == "/v1/acquire"
    if "code" in reply:
        return True
    if any(reply.get(name) is None for name in FIELDS[route]):
        return False
    if route == "/v1/acquire":
        granted = {hold["lock"] for hold in reply["locks"]}
        if "one_of" in asked:
            return len(granted) == 1 and granted <= set(asked["one_of"])
        return granted == {lock["name"] for lock in asked["locks"]}
    if route == "/v1/locks":
        return bool(reply["lock"] == asked.get("name"))
    if route == "/v1/fence":
        return bool(reply["lock"] == asked.get("lock") and reply["token"] == int(asked["token"]))
    try:
        return after is None or _numbers(reply["position"]) > _numbers(after)
    except ValueError:
        return False


def _numbers(position: str) -> list[int]:
    return [int(number) for number in position.split(".")]
