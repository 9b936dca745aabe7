"""A cluster in memory. The real client talks to it through a transport of httpx."""

from __future__ import annotations

import asyncio
import json
import math
import threading
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Unpack

import httpx

from .._background import now
from .._client import AsyncClient, Client
from .._cluster import Cluster
from .._request import Json, lease_id
from .._secret import hides_arguments
from ._fake_jobs import FakeJobs

if TYPE_CHECKING:
    from .._types import FakeOptions

ENDPOINT = "http://fake-cluster"
# How long a request waits before the fake answers that it is still waiting.
WAIT_STEP = 0.01
SOMEBODY_ELSE = "0" * 32
MAX_LOCKS = 1024


@dataclass
class _Lease:
    """A lease with its only acquire request."""

    owner: str
    ttl_ms: int
    # Whether a request of its own has created it, so that it outlives a refused acquire request.
    is_explicit: bool = False
    values: dict[str, str | None] = field(default_factory=dict)
    minimum_hold: float = 0.0
    # The locks for which it waits, and until when.
    wanted: list[str] = field(default_factory=list)
    is_one_of: bool = False
    waits_until: float = math.inf
    tokens: dict[str, int] = field(default_factory=dict)
    # For a job: its request, and what the reply says about its run.
    start: Json | None = None
    run_reply: Json = field(default_factory=dict)


class FakeCluster:
    """Imitates a cluster with exclusive locks and jobs, without a process or sockets. Leases never expire in it.

    A `minimum_hold` lasts in real time. The fake refuses shared locks, permits and events with the code `not_imitated`.
    Use `TestNode` for those.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        # By secret, in the order of the queue.
        self._leases: dict[str, _Lease] = {}
        self._ended: set[str] = set()
        # The end of the last minimum hold of each lock.
        self._blocked_until: dict[str, float] = {}
        self._clients: list[Cluster] = []
        self._jobs = FakeJobs()
        self._newest_token = 0
        self._position = 0

    @hides_arguments
    def client(self, **options: Unpack[FakeOptions]) -> Client:
        """Returns a real client of this cluster, with the options of `Client`."""
        client = Client(ENDPOINT, transport=_Transport(self), **options)
        self._clients.append(client._cluster)
        return client

    @hides_arguments
    def async_client(self, **options: Unpack[FakeOptions]) -> AsyncClient:
        """Like `client`, for asyncio."""
        client = AsyncClient(ENDPOINT, transport=_Transport(self), **options)
        self._clients.append(client._cluster)
        return client

    def hold(self, name: str) -> None:
        """Somebody else acquires the lock, which must be free."""
        with self._mutex:
            if self._holder(name):
                raise RuntimeError(f"cannot hold {name}: it is already held; use lose() or free() first")
            if name in self._blocked():
                raise RuntimeError(f"cannot hold {name}: the minimum hold of its last holder is not over")
            self._grant(self._leases.setdefault(SOMEBODY_ELSE, _Lease("somebody else", 15000)), [name])

    def free(self, name: str) -> None:
        """Somebody else releases the lock that they got with `hold`."""
        with self._mutex:
            if self._holder(name) != SOMEBODY_ELSE:
                raise RuntimeError(f"cannot free {name}: hold() has not taken it")
            del self._leases[SOMEBODY_ELSE].tokens[name]
            self._serve_queue()

    def lose(self, name: str) -> None:
        """The program loses the lock now, with all locks that it has acquired together with it."""
        with self._mutex:
            secret = self._holder(name)
            if secret is None or secret == SOMEBODY_ELSE:
                raise RuntimeError(f"cannot lose {name}: the application does not hold it")
            # A real client learns it from its next renewal.
            for client in self._clients:
                if lease := client.local.keeper.leases.get(secret):
                    lease.end_grant("its lease expired or was revoked (FakeCluster.lose)", is_lease_gone=True)
            self._end(secret, "lease_forced")

    def is_held(self, name: str) -> bool:
        """Whether the program or somebody else holds the lock."""
        with self._mutex:
            return self._holder(name) is not None

    def _answer(self, request: httpx.Request) -> Json:
        body = json.loads(request.content) if request.content else dict(request.url.params)
        route = request.url.path.rpartition("/v1")[2]
        with self._mutex:
            self._position += 1
            if route == "/locks":
                reply = self._view(body["name"])
            elif route == "/fence":
                reply = self._fence(body["lock"], int(body["token"]))
            elif route == "/history":
                reply = self._jobs.history(body["lock"], body.get("run"))
            elif route == "/finish":
                reply = self._jobs.finish(body)
                self._end(body["lease"])
            elif "leases" in body:
                reply = {"leases": [self._renew(secret) for secret in body["leases"]]}
            elif "lease" in body:
                reply = {"lease_id": lease_id(body["lease"]), **self._change(route, body["lease"], body)}
            else:
                reply = _not_imitated("events")
            return {"position": f"{self._position}.0", **reply}

    def _renew(self, secret: str) -> Json:
        reply = self._change("/renew", secret, {})
        return {"lease_id": lease_id(secret), "problem" if "code" in reply else "renewal": reply}

    def _change(self, route: str, secret: str, body: Json) -> Json:
        if route == "/cancel" and secret in self._leases:
            for name in self._leases[secret].tokens:
                self._blocked_until.pop(name, None)
        if route in ("/cancel", "/leases/revoke"):
            how = "cancel" if route == "/cancel" else "lease_revoked"
            return {"result": "cancelled", "was_live": self._end(secret, how)}
        if route in ("/leases", "/acquire", "/start") and secret not in self._ended:
            self._leases.setdefault(secret, _Lease(body["owner"], body["ttl_ms"], is_explicit=route == "/leases"))
        lease = self._leases.get(secret)
        if lease is None:
            return {"code": "lease_ended", "detail": "the lease is no longer live"}
        if route == "/update":
            return _update(lease, body["token"], body["value"])
        if route == "/start":
            lease.start = body = {**body, "locks": [{"name": body["lock"]}]}
        reply = self._acquire(lease, body) if route in ("/acquire", "/start") else {}
        if "code" in reply:
            lease.wanted = []
            if not lease.is_explicit:
                self._end(secret)
            self._serve_queue()
            return reply
        holds = [{"lock": name, "token": token} for name, token in lease.tokens.items()]
        times = {"ttl_ms": lease.ttl_ms, "remaining_ms": lease.ttl_ms, "renew_after_ms": lease.ttl_ms // 3}
        return {"lease": secret, "locks": holds, "holds": holds, **times, **reply}

    def _acquire(self, lease: _Lease, body: Json) -> Json:
        locks = body.get("locks") or [{"name": name} for name in body["one_of"]]
        if any(lock.get("mode", "exclusive") != "exclusive" for lock in locks):
            return _not_imitated("shared locks and permits")
        names = [lock["name"] for lock in locks]
        if "" in names or len(set(names)) < len(names):
            return {"code": "invalid_request", "detail": "the name of a lock is empty, or given twice"}
        if len(names) > MAX_LOCKS:
            return {"code": "invalid_request", "detail": f"expected 1 to {MAX_LOCKS} locks"}
        if not (lease.tokens or lease.wanted or lease.run_reply):
            lease.wanted, lease.values = names, dict.fromkeys(names, body.get("value"))
            lease.is_one_of, lease.minimum_hold = "one_of" in body, body.get("minimum_hold_ms", 0) / 1000
            lease.waits_until = now() + body["wait_ms"] / 1000
            self._leases[body["lease"]] = self._leases.pop(body["lease"])  # It goes to the end of the queue.
        self._serve_queue()  # A minimum hold may have ended.
        if "code" in lease.run_reply:
            return lease.run_reply
        if lease.tokens or now() < lease.waits_until:
            return {"granted": bool(lease.tokens), "request_id": body["request_id"], **lease.run_reply}
        owners = [(name, self._leases[holder].owner) for name in lease.wanted if (holder := self._holder(name))]
        if owners:
            reason, detail = "held", "{} is held by {}".format(*owners[0])
        elif blocked := self._blocked().intersection(lease.wanted):
            reason, detail = "minimum_hold", f"{min(blocked)} is blocked until its minimum hold is over"
        else:
            reason, detail = "queued", "others wait for it"
        if body["wait_ms"]:
            return {"code": "wait_timeout", "reason": reason, "detail": f"the wait is over: {detail}"}
        return {"code": "lock_held", "reason": reason, "detail": detail}

    def _view(self, name: str) -> Json:
        secret = self._holder(name)
        if secret is None:
            return {"lock": name, "holders": []}
        lease = self._leases[secret]
        value = lease.values.get(name)
        holder = {"owner": lease.owner, "value": value, "token": lease.tokens[name], "mode": "exclusive"}
        times = {"age_ms": 0, "remaining_ms": lease.ttl_ms, "ttl_ms": lease.ttl_ms}
        return {"lock": name, "holders": [{**holder, **times, "lease_id": lease_id(secret)}]}

    def _fence(self, name: str, token: int) -> Json:
        is_current = any(lease.tokens.get(name) == token for lease in self._leases.values())
        verdict = "current" if is_current else "unknown" if token > self._newest_token else "superseded"
        return {"lock": name, "token": token, "verdict": verdict}

    def _holder(self, name: str) -> str | None:
        return next((secret for secret, lease in self._leases.items() if name in lease.tokens), None)

    def _blocked(self) -> set[str]:
        """The locks whose minimum hold is not over."""
        return {name for name, until in self._blocked_until.items() if now() < until}

    def _serve_queue(self) -> None:
        for lease in self._leases.values():
            if lease.wanted and lease.start and (refusal := self._jobs.refusal(lease.start)):
                lease.wanted, lease.run_reply = [], refusal
        taken = {name for lease in self._leases.values() for name in lease.tokens} | self._blocked()
        for lease in self._leases.values():
            wanted = lease.wanted
            if lease.is_one_of:
                wanted = [name for name in wanted if name not in taken][:1]
            if wanted and taken.isdisjoint(wanted):
                self._grant(lease, wanted)
            taken.update(wanted)

    def _grant(self, lease: _Lease, names: list[str]) -> None:
        lease.wanted = []
        for name in names:
            lease.tokens[name] = self._newest_token = self._newest_token + 1
            if lease.start:
                lease.run_reply = self._jobs.begin(lease.start, lease.tokens[name])
            if lease.minimum_hold:
                self._blocked_until[name] = now() + lease.minimum_hold

    def _end(self, secret: str, how: str = "lease_unused") -> bool:
        self._ended.add(secret)
        lease = self._leases.pop(secret, None)
        for name in lease.tokens if lease else ():
            self._jobs.end(name, how)
        self._serve_queue()
        return lease is not None


def _update(lease: _Lease, token: int, value: str | None) -> Json:
    for name, held in lease.tokens.items():
        if held == token:
            lease.values[name] = value
            return {"lock": name}
    return {"code": "token_stale", "detail": "the lease holds no lock with this fencing token"}


def _not_imitated(what: str) -> Json:
    return {"code": "not_imitated", "detail": f"FakeCluster does not simulate {what}; use palisade.testing.TestNode"}


class _Transport(httpx.BaseTransport, httpx.AsyncBaseTransport):
    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        reply = self._cluster._answer(request)
        if reply.get("granted") is False:
            time.sleep(WAIT_STEP)
        return httpx.Response(409 if "code" in reply else 200, json=reply)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        reply = self._cluster._answer(request)
        if reply.get("granted") is False:
            await asyncio.sleep(WAIT_STEP)
        return httpx.Response(409 if "code" in reply else 200, json=reply)
