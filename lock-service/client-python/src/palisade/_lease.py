"""Acquiring a lock, and knowing how long it is safe to use.

Each lock has a lease of its own. A free lock takes one request, which also creates the lease. For a lock that is taken,
the lease is created first, and renewed during the wait: a program that is killed then leaves the queue within its TTL.
"""

from __future__ import annotations

import asyncio
import functools
import math
import os
import random
from dataclasses import dataclass
from typing import Any, Callable

from ._background import now, warn
from ._cluster import ATTEMPT, Cluster
from ._connection import LOOK_AGAIN, Json
from ._errors import LockHeld, LockLost, PalisadeError, Refused, Stopped, Unavailable
from ._http import Sockets
from ._keeper import LEASE_IS_GONE, free, free_later, keep, leases

# The longest that the cluster lets a request wait. After that it queues again.
LONGEST_WAIT = 24 * 3600.0
# The longest that a node holds an HTTP request back.
LONGEST_POLL = 50.0
# How long a caller waits for a release. After that, it goes on in the background.
LONGEST_RELEASE = 2.0
IS_TAKEN = ("lock_held", "held_back")
# The wait ended early: after an outage, or because the cluster's settings allow no longer one.
WAIT_IS_OVER = (*LEASE_IS_GONE, "grant_ended", "wait_timeout")


@dataclass
class Options:
    """What `BaseClient.lock` explains, in seconds."""

    locks: list[Json]
    request: Json  # its other fields, as in the HTTP API
    owner: str
    ttl: float
    stop_time: float
    timeout: float | None
    through_outages: bool
    maximum_hold: float
    traceparent: str | None
    stop: Any

    @property
    def names(self) -> str:
        return ", ".join(lock["name"] for lock in self.locks)


class Lease:
    """The lease of one lock object.

    The caller takes and ends it, and the background thread renews it. Both change it with single operations only, so
    they need no lock, which an interrupted caller could leave locked.
    """

    def __init__(self, cluster: Cluster, options: Options) -> None:
        # The lease must outlast the margin, and a renewal that is due after a third of it.
        smallest = (0.75 + options.stop_time) / (1 - 0.01 - 1 / 3)
        if options.ttl < smallest:
            raise ValueError(
                f"a ttl of {options.ttl} s is too short to stop in {options.stop_time} s: take {smallest:.1f} s or more"
            )
        self.cluster = cluster
        self._options = options
        self._created = {"ttl_ms": math.ceil(options.ttl * 1000), "owner": options.owner}
        # Called once, in the background thread, if the lock is lost. Must not block.
        self.on_loss: Callable[[LockLost], object] = lambda _: None
        # False once the caller is done with the lock, or was interrupted. If the caller could say no more than this,
        # the background thread ends the lease.
        self.is_wanted = True
        # The thread or task that acquires the lock, and then the tasks for which it waits while it holds the lock.
        self.caller: object = None
        self.work: set[asyncio.Future[Any]] = set()
        # Returns None once the lock object is gone. No finalizer tells this, because it would swallow the exceptions of
        # signal handlers. Such an exception can also keep Python from calling `__exit__`.
        self.user: Callable[[], object] = lambda: True
        self.is_block = False
        self.tokens: dict[str, int] = {}
        self.deadline = 0.0
        self._hold_until = math.inf
        self._process: int | None = None
        # The lease's secret while there is one; the id of the acquire while its outcome is open.
        self.secret: str | None = None
        # Is called with each secret before it is used.
        self.on_secret: Callable[[str], object] = lambda _: None
        self._undecided: str | None = None
        self._loss: str | None = "it has not been acquired"
        self._is_reported = False
        self._failure = ""
        self._renew_at = math.inf
        # Until then the caller ends the lease itself.
        self._caller_ends_until = 0.0
        self._was_unwanted = False

    def check(self) -> float:
        """See `BaseLock.check`."""
        if self._process not in (None, os.getpid()):
            raise LockLost("the lock belongs to the parent process; take one of your own, or pass its token on")
        time = now()
        left = min(self.deadline, self._hold_until) - time
        if self._loss is None and left <= 0:
            # For good: a renewal that succeeds later changes nothing.
            if time >= self._hold_until:
                self._loss = f"it was held for longer than its maximum hold of {self._options.maximum_hold} s"
            else:
                self._loss = f"no node confirmed a renewal in time{self._failure}"
        if self._loss is not None:
            raise self.loss_error(self._loss)
        return left

    def loss_error(self, reason: str) -> LockLost:
        return LockLost(f"{self._options.names}: the lock is not held: {reason}")

    @property
    def is_lost(self) -> bool:
        """Whether it was lost, not released."""
        try:
            self.check()
        except LockLost:
            return self._loss != RELEASED
        return False

    async def acquire(self, sockets: Sockets) -> None:
        self._process = os.getpid()
        timeout = self._options.timeout
        until = math.inf if timeout is None else now() + timeout
        wait = 0.0
        while True:
            self._look()
            begin = now()
            try:
                return await self._request(sockets, wait, until)
            except (Refused, Unavailable) as error:
                if not error.maybe_applied:
                    self._undecided = None
                    if not wait:
                        self._forget()
                        self.secret = None  # No lease was created.
                if isinstance(error, Refused):
                    must_queue = error.code in IS_TAKEN and not wait and now() < until
                    # If an administrator ended the lease, it must not queue again.
                    is_ended = error.code not in WAIT_IS_OVER or error.problem.get("lease_end") == "lease_revoked_by_id"
                    if not must_queue and (is_ended or until - now() < 1):
                        raise self._explained(error) from None
                    if must_queue:
                        self._refuse_to_wait_for_oneself()
                elif self._options.through_outages:
                    warn("still trying: %s", error)
                    await self.end(sockets)
                    # Some errors come at once, for example about certificates.
                    await self._sleep(sockets, max(begin + self.cluster.timeout - now(), random.random()))
                else:
                    raise
            if self.secret is not None:
                await self.end(sockets)
                await self._sleep(sockets, random.random())
            wait = min(max(until - now(), 0.001), LONGEST_WAIT)

    async def _request(self, sockets: Sockets, wait: float, until: float) -> None:
        """Requests the locks, with one HTTP request after the other while it waits, all with the same ids."""
        call = functools.partial(self.cluster.call, sockets, traceparent=self._options.traceparent)
        sent, secret = now(), os.urandom(16).hex()
        # Known before anything is sent, so that an interruption ends the lease.
        self.secret, self._undecided = secret, None
        self.on_secret(secret)
        keep(secret, self)
        if wait:
            self._confirm(sent, await call("/v1/leases", {**self._created, "lease": secret}))
        self._undecided = os.urandom(16).hex()
        ids = {"lease": secret, "request_id": self._undecided, "wait_ms": math.ceil(wait * 1000)}
        body = {**self._created, **self._options.request, "locks": self._options.locks, **ids}
        reply: Json = {}
        while not reply.get("granted"):
            try:
                reply = await call(
                    "/v1/acquire",
                    body,
                    until=until + self.cluster.timeout if wait else None,
                    # A node that hangs after it has granted the lock must not hide that for long.
                    wait=min(wait, self._options.ttl / 2, LONGEST_POLL),
                    look=self._look if wait else None,
                )
            except Refused as error:
                # An access token that is being replaced can be unknown for a while. The lease keeps the place in the
                # queue.
                can_change = error.code == "unauthenticated" and self.cluster.credentials.has_file
                if not (wait and can_change and now() < self.deadline):
                    raise
                await self._sleep(sockets, 1)
        if not wait:
            # The lease is younger than `sent`, whichever attempt created it.
            self._confirm(sent, reply)
        if now() >= self.deadline:
            # There was an outage. Only a renewal tells whether the lease is still safe.
            await self._renew(sockets)
        tokens = {hold["lock"]: hold["token"] for hold in reply["locks"]}
        if now() >= self.deadline:
            raise Unavailable(f"the lock was granted, but could not be renewed{self._failure}", maybe_applied=True)
        self._hold_until = now() + self._options.maximum_hold
        self.tokens = {lock["name"]: tokens[lock["name"]] for lock in self._options.locks}
        self._undecided = self._loss = None

    def _look(self) -> None:
        """Ends a wait that nobody wants any more."""
        if self._options.stop is not None and self._options.stop.is_set():
            raise Stopped(f"{self._options.names}: the program has stopped waiting")
        if not self.is_wanted:
            raise self.loss_error("it is no longer wanted")

    async def _sleep(self, sockets: Sockets, seconds: float) -> None:
        until = now() + seconds
        while (left := until - now()) > 0:
            self._look()
            await sockets.sleep(min(left, LOOK_AGAIN))

    def _refuse_to_wait_for_oneself(self) -> None:
        """Nobody else would free the lock."""
        others = [
            other
            for other in list(leases.values())
            if (other.caller is self.caller or self.caller in other.work)
            and (other.tokens and other.cluster is self.cluster and other.is_wanted and not other.is_lost)
        ]
        for lock in self._options.locks:
            # How many permits nobody else can give back. Without `with`, another thread may release them.
            own = sum(
                held.get("permits", 1) * other.is_block if "limit" in held and "limit" in lock else math.inf
                for other in others
                for held in other._options.locks
                if held["name"] == lock["name"]
            )
            if own and own + lock.get("permits", 1) > lock.get("limit", 0):
                caller = "task" if isinstance(self.caller, asyncio.Task) else "thread"
                detail = f"this {caller} already holds {lock['name']}; release it first, or use that lock"
                raise LockHeld({"code": "already_held", "detail": detail}) from None

    def look(self) -> float:
        """Does what is due, in the background thread. Returns when something will be due."""
        time = now()
        if self.user() is None and self.is_wanted:
            if self.is_block:
                self.is_wanted = False
            else:
                # The program may have taken it for as long as it runs.
                message = "the lock %s was forgotten without a release, and stays taken until this process ends"
                warn(message, self._options.names)
                self.user = lambda: True
        if not self.is_wanted:
            # At the first look, the caller may just be about to end it.
            if self._was_unwanted and time >= self._caller_ends_until:
                self._end_later()
            self._was_unwanted = True
            return math.inf
        if self.tokens:
            try:
                self.check()
            except LockLost as loss:
                return self._report(loss)
        if time >= self._renew_at:
            self._renew_at = math.inf
            asyncio.get_running_loop().create_task(self._renew(self.cluster.tasks()))
        return min(self._renew_at, self.deadline if self.tokens else math.inf, self._hold_until)

    def _report(self, loss: LockLost) -> float:
        """Reports a loss once. After the longest hold, the lock is freed once the program has had time to stop."""
        free_at = self._hold_until + self._options.stop_time
        if not self._is_reported:
            self._is_reported = True
            warn("%s", loss)
            self.on_loss(loss)
        if now() < self._hold_until:
            self._forget()
        elif now() >= free_at:
            self._end_later()
        return free_at

    async def _renew(self, sockets: Sockets) -> None:
        sent = now()
        held = self._loss is None
        if held and sent >= self.deadline:
            return  # `check` reports it
        try:
            reply = await self.cluster.call(
                sockets,
                "/v1/renew",
                {"lease": self.secret},
                # A loss can then say why.
                until=self.deadline - 0.05 if held else sent + self.cluster.timeout,
                attempt=min(ATTEMPT, self._options.ttl / 6),
                is_renewal=True,
            )
        except PalisadeError as error:
            self._failure = f" ({error})"
            self._renew_at = now() + 0.5
            if held and isinstance(error, Refused) and error.code in LEASE_IS_GONE:
                self._loss = self._loss or f"the cluster ended its lease{self._failure}"
        else:
            self._confirm(sent, reply)

    def _confirm(self, sent: float, reply: Json) -> None:
        """Moves the local deadline. The lease lives for its TTL from when the node *received* the renewal. The margin
        covers clocks that differ in rate by 1%, scheduling, and the time that the holder needs to stop."""
        ttl = reply["ttl_ms"] / 1000
        if self._loss is None and now() >= self.deadline:
            return  # too late: others may have seen the loss
        self.deadline = max(self.deadline, sent + ttl * 0.99 - 0.25 - self._options.stop_time)
        self._renew_at = sent + min(reply["renew_after_ms"] / 1000, ttl / 3)

    async def end(self, sockets: Sockets) -> None:
        """Ends the lease, and with it all that it holds and waits for. What does not succeed soon, or is interrupted,
        goes on in the background."""
        if self.secret is None or self._process != os.getpid():
            return
        self._loss = self._loss or RELEASED
        until = now() + LONGEST_RELEASE
        self._caller_ends_until = until + LONGEST_RELEASE
        try:
            await free(sockets, self.cluster, self.secret, self._undecided, until, self._options.traceparent)
            self._forget()
            self.secret = None
        except Unavailable:
            self._end_later()
        except Refused as error:
            self._forget()
            warn("%s could not be released and becomes free after its TTL: %s", self._options.names, error)
        finally:
            self._caller_ends_until = 0.0

    def _end_later(self) -> None:
        if self.secret is not None:
            free_later(self.cluster, self.secret, self._undecided, self._options.ttl)
            self._forget()
            self.secret = None

    def _forget(self) -> None:
        """The background thread no longer looks after the lease."""
        leases.pop(self.secret or "", None)

    def _explained(self, error: Refused) -> Refused:
        """The error in the words of this client, not of the HTTP API."""
        problem, timeout = error.problem, self._options.timeout
        if error.code in IS_TAKEN or error.code in WAIT_IS_OVER:
            reason = problem["detail"].partition(";")[0]
            if timeout != 0:
                why = reason
                if error.code in WAIT_IS_OVER:
                    # After a colon.
                    why = reason.partition(": ")[2] if "reason" in problem or "lease_end" in problem else ""
                reason = f"{self._options.names} did not become free within {timeout} s" + (why and f": {why}")
            return LockHeld({**problem, "detail": f"{reason}; try again later, or wait longer with timeout=..."})
        if problem.get("field") == "minimum_hold_ms" and "unknown field" in problem["detail"]:
            advice = "the cluster's version does not know minimum_hold: upgrade its nodes, or take the lock without it"
            return Refused({**problem, "detail": advice})
        return error


RELEASED = "it has been released"
