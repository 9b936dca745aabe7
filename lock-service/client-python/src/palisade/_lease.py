"""Acquires a lock, and computes how long the lock is safe to use.

Each lock object has its own lease. If the lock is free, a single request creates the lease and acquires the lock. If
somebody else holds the lock, the client creates the lease first and renews it during the wait. So a program that is
killed leaves the queue within its TTL.
"""

from __future__ import annotations

import asyncio
import functools
import math
import os
import random
from dataclasses import dataclass
from typing import Any, Callable

from ._answers import Json
from ._background import CHECK_INTERVAL, call_in_thread, now, warn
from ._cluster import ATTEMPT, Cluster
from ._errors import LockHeld, LockLost, PalisadeError, Refused, Stopped, Unavailable
from ._keeper import leases, start_renewals, wake
from ._observer import Observer, Reporter
from ._release import LEASE_IS_GONE, free, free_later
from ._sockets import Sockets, run_job

# The longest time that the cluster lets a request wait in a queue. After this time, the client queues again.
LONGEST_WAIT = 24 * 3600.0
# The longest time that one HTTP request waits at a node. A longer wait consists of several HTTP requests.
LONGEST_POLL = 50.0
# How long a caller waits for a release. After this time, the client keeps trying in the background.
LONGEST_RELEASE = 2.0
IS_TAKEN = ("lock_held", "held_back")
# The codes of a wait that ended early, because of an outage or because the cluster's settings limit its length.
WAIT_IS_OVER = (*LEASE_IS_GONE, "grant_ended", "wait_timeout")


@dataclass
class Options:
    """The options of a lock, which `BaseClient.lock` explains. Times are in seconds."""

    locks: list[Json]
    is_one_of: bool  # whether only one of `locks` is wanted; after the grant, `locks` has only that one
    request: Json  # further fields of the acquire request, as in the HTTP API
    owner: str
    ttl: float
    stop_time: float
    timeout: float | None
    through_outages: bool
    maximum_hold: float
    traceparent: str | None
    stop: Any
    observer: Observer | None

    @property
    def names(self) -> str:
        if self.is_one_of and len(self.locks) > 1:
            return f"one of {len(self.locks)} locks ({self.locks[0]['name']}, ...)"
        return ", ".join(lock["name"] for lock in self.locks)

    @property
    def wanted(self) -> Json:
        """The field of the acquire request that names the locks."""
        return {"one_of": [lock["name"] for lock in self.locks]} if self.is_one_of else {"locks": self.locks}


class Lease:
    """The lease of one lock object.

    The caller creates and ends the lease, and the background thread renews it. Both change this object only with single
    atomic operations. So they need no mutex, which an interrupted caller could leave locked.
    """

    def __init__(self, cluster: Cluster, options: Options) -> None:
        # A renewal is due after a third of the TTL. It must have half a second before the local deadline, which
        # `_extend_deadline` computes.
        smallest = (0.75 + options.stop_time) / (1 - 0.01 - 1 / 3)
        if options.ttl < smallest:
            raise ValueError(
                f"a ttl of {options.ttl} s is too short to stop in {options.stop_time} s: take {smallest:.1f} s or more"
            )
        self.cluster = cluster
        self._options = options
        self.reporter = Reporter(cluster, options.observer, options.locks)
        self._lease_fields = {"ttl_ms": math.ceil(options.ttl * 1000), "owner": options.owner}
        # Called once, in the background thread, if the lock is lost. Must not block. It tells the program first, and
        # then calls `report_end`.
        self.on_loss: Callable[[Lease, LockLost], object] = lambda *_: None
        # False after the caller has finished with the lock, or was interrupted. If the caller does not manage to end
        # the lease itself, the background thread ends it.
        self.is_wanted = True
        # The thread or task that acquires the lock.
        self.caller: object = None
        # The tasks that `AsyncLock.run` runs while the lock is held.
        self.work: set[asyncio.Future[Any]] = set()
        # A weak reference, which returns None after the lock object has been deleted. A finalizer is not used, because
        # it would swallow the exceptions of signal handlers. Such an exception can also keep Python from calling
        # `__exit__`.
        self.lock_ref: Callable[[], object] = lambda: True
        # Whether the program uses the lock as a context manager.
        self.is_in_with = False
        # Whether a `with` statement has a reference to the lock object. If the object is deleted, its block has ended.
        self.is_kept_by_with = False
        self.tokens: dict[str, int] = {}
        self.deadline = 0.0
        # The fencing tokens of the grant, even before the program gets them, and the position of the last confirmation.
        self._granted: dict[str, int] | None = None
        self._position: str | None = None
        # Set when a renewal shows that the grant has ended. Says how.
        self._grant_end: str | None = None
        # Until when the lease lives while it waits. This says nothing about a grant.
        self._waits_until = 0.0
        self._hold_until = math.inf
        self._process: int | None = None
        # The lease's secret, or None if there is no lease.
        self.secret: str | None = None
        # Called with each new secret before the secret is sent.
        self.on_secret: Callable[[str], object] = lambda _: None
        # The id of the acquire request, as long as its outcome is unknown.
        self._undecided: str | None = None
        # Why the lock is not held, or None while it is held.
        self._loss: str | None = "it has not been acquired"
        self._reported_at: float | None = None
        # Why the last failed renewal failed, as a suffix for error messages.
        self._failure = ""
        self._renew_at = math.inf
        # Until this time, the caller tries to end the lease, and the background thread does not interfere.
        self._caller_ends_until = 0.0
        self._was_unwanted = False

    def check(self) -> float:
        """See `BaseLock.check`."""
        if self._process not in (None, os.getpid()):
            raise LockLost("the lock belongs to the parent process; take one of your own, or pass its token on")
        time = now()
        left = min(self.deadline, self._hold_until) - time
        if self._loss is None and self._grant_end is not None:
            self._loss = self._grant_end
        if self._loss is None and left <= 0:
            # The loss is final, even if a renewal succeeds later.
            if time >= self._hold_until:
                self._loss = f"it was held for longer than its maximum hold of {self._options.maximum_hold} s"
            else:
                self._loss = f"no node confirmed a renewal in time{self._failure}"
        if self._loss is not None:
            raise self.loss_error(self._loss)
        return left

    def first_name(self) -> str:
        """Raises `LockLost` if one of several locks is wanted, and none has been granted yet."""
        if self._options.is_one_of and not self.tokens:
            raise self.loss_error("it has not been acquired")
        return str(self._options.locks[0]["name"])

    def loss_error(self, reason: str) -> LockLost:
        return LockLost(f"{self._options.names}: the lock is not held: {reason}")

    @property
    def is_lost(self) -> bool:
        """Whether the lock is not held, for another reason than a release."""
        try:
            self.check()
        except LockLost:
            return self._loss != RELEASED
        return False

    def report_end(self, error: BaseException | None = None) -> None:
        """Tells the observer, once, how the wait or the hold has ended. `error` is why a wait has failed."""
        if self._process != os.getpid():
            return
        if self.tokens:
            error = None if self._loss in (None, RELEASED) else self.loss_error(self._loss or "")
        self.reporter.end(error, self._reported_at)

    def end_grant(self, reason: str) -> None:
        """Records that the cluster has taken the locks away."""
        self._grant_end = reason
        wake()

    async def acquire(self, sockets: Sockets) -> None:
        self._process = os.getpid()
        self.reporter.begin_wait()
        timeout = self._options.timeout
        until = math.inf if timeout is None else now() + timeout
        wait = 0.0
        while True:
            self._check_stop()
            begin = now()
            try:
                return await self._request(sockets, wait, until)
            except (Refused, Unavailable) as error:
                if not error.maybe_applied:
                    self._undecided = None
                    if not wait:
                        self._stop_renewals()
                        self.secret = None  # No lease was created.
                if isinstance(error, Refused):
                    must_queue = error.code in IS_TAKEN and not wait and now() < until
                    # If an administrator ended the lease, the client must not queue again.
                    is_ended = error.code not in WAIT_IS_OVER or error.problem.get("lease_end") == "lease_revoked_by_id"
                    if not must_queue and (is_ended or until - now() < 1):
                        raise self._explain(error) from None
                    if must_queue:
                        self._refuse_to_wait_for_oneself()
                elif self._options.through_outages:
                    warn("still trying: %s", error)
                    await self.end(sockets)
                    # Pause, because some errors come at once, for example errors about certificates.
                    await self._sleep(sockets, max(begin + self.cluster.timeout - now(), random.random()))
                else:
                    raise
            if self.secret is not None:
                await self.end(sockets)
                await self._sleep(sockets, random.random())
            wait = min(max(until - now(), 0.001), LONGEST_WAIT)

    async def _request(self, sockets: Sockets, wait: float, until: float) -> None:
        """Makes one attempt to get the locks. During a wait, it sends several HTTP requests with the same ids."""
        traceparent = self._options.traceparent or self.reporter.traceparent
        call = functools.partial(self.cluster.call, sockets, traceparent=traceparent)
        sent, secret = now(), os.urandom(16).hex()
        # Store the secret before sending anything, so that the lease can be ended after an interruption.
        self.secret, self._undecided = secret, None
        self._granted = self._position = self._grant_end = None
        self.on_secret(secret)
        start_renewals(secret, self)
        if wait:
            self._extend_wait(sent, await call("/v1/leases", {**self._lease_fields, "lease": secret}))
        self._undecided = os.urandom(16).hex()
        ids = {"lease": secret, "request_id": self._undecided, "wait_ms": math.ceil(wait * 1000)}
        body = {**self._lease_fields, **self._options.request, **self._options.wanted, **ids}
        reply: Json = {}
        while not reply.get("granted"):
            sent = now()
            try:
                reply = await call(
                    "/v1/acquire",
                    body,
                    until=until + self.cluster.timeout if wait else None,
                    # Keep each HTTP request short. If a node grants the lock and then hangs, the client must learn of
                    # the grant soon.
                    wait=min(wait, self._options.ttl / 2, LONGEST_POLL),
                    check_stop=self._check_stop if wait else None,
                )
            except Refused as error:
                # While an access token is being replaced, the nodes may reject it for a while. Keep trying, because the
                # request keeps its place in the queue as long as the lease lives.
                can_change = error.code == "unauthenticated" and self.cluster.credentials.has_file
                if not (wait and can_change and now() < self._waits_until):
                    raise
                await self._sleep(sockets, 1)
        # Count only from the grant's own reply. The renewals during the wait may have reached another lease with the
        # same secret: a late copy of the request creates one, after the lease that got the grant has expired.
        self._granted = tokens = _tokens(reply["locks"])
        self._extend_deadline(sent, reply)
        if now() >= min(self._renew_at, self.deadline):
            # The reply may be old. Only a renewal shows that the lease still holds the locks.
            self._renew_at = math.inf
            await self._renew(sockets)
        if self._grant_end is not None or now() >= self.deadline:
            raise Unavailable(f"the lock was granted, but could not be renewed{self._failure}", maybe_applied=True)
        self._options.locks = [lock for lock in self._options.locks if lock["name"] in tokens]
        tokens = {lock["name"]: tokens[lock["name"]] for lock in self._options.locks}
        self.reporter.begin_hold(tuple(tokens), next(iter(tokens.values())))
        self._hold_until = now() + self._options.maximum_hold
        # The background thread treats the lock as held once it has fencing tokens, so set these after `_loss`.
        self._loss, self.tokens, self._undecided = None, tokens, None

    def _check_stop(self) -> None:
        """Raises an exception if the program has set `stop`, or no longer wants the lock."""
        if self._options.stop is not None and self._options.stop.is_set():
            raise Stopped(f"{self._options.names}: the program has stopped waiting")
        if not self.is_wanted:
            raise self.loss_error("it is no longer wanted")

    async def _sleep(self, sockets: Sockets, seconds: float) -> None:
        until = now() + seconds
        while (left := until - now()) > 0:
            self._check_stop()
            await sockets.sleep(min(left, CHECK_INTERVAL))

    def _refuse_to_wait_for_oneself(self) -> None:
        """Raises `LockHeld` if the caller itself holds what it would wait for, because nobody else would free it."""
        others = [
            other
            for other in list(leases.values())
            if isinstance(other, Lease)
            and (other.caller is self.caller or self.caller in other.work)
            and (other.tokens and other.cluster is self.cluster and other.is_wanted and not other.is_lost)
        ]
        blocked = []
        for lock in self._options.locks:
            # Count the permits that only this caller can release. Those are the permits held in a `with` statement,
            # because another thread may release any other permits. A lock without permits counts as infinitely many.
            own = sum(
                held.get("permits", 1) * other.is_in_with if "limit" in held and "limit" in lock else math.inf
                for other in others
                for held in other._options.locks
                if held["name"] == lock["name"]
            )
            if own and own + lock.get("permits", 1) > lock.get("limit", 0):
                blocked.append(lock["name"])
        if len(blocked) >= (len(self._options.locks) if self._options.is_one_of else 1):
            caller = "task" if isinstance(self.caller, asyncio.Task) else "thread"
            detail = f"this {caller} already holds {blocked[0]}; release it first, or use that lock"
            raise LockHeld({"code": "already_held", "detail": detail}) from None

    def poll(self) -> float:
        """Ends an unwanted lease, reports a lost lock, or starts a renewal that is due.

        Runs in the background thread. Returns the time at which it must be called again.
        """
        time = now()
        if self.lock_ref() is None and self.is_wanted:
            if self.is_kept_by_with:
                self.is_wanted = False
            else:
                # The program may want to hold the lock for as long as it runs.
                message = "the lock %s was forgotten without a release, and stays taken until this process ends"
                warn(message, self._options.names)
                self.lock_ref = lambda: True
        if not self.is_wanted:
            # Do nothing the first time, because the caller may be about to end the lease itself.
            if self._was_unwanted and time >= self._caller_ends_until:
                if self.reporter.is_open:
                    call_in_thread("palisade-observer", self.report_end, self.loss_error("it is no longer wanted"))
                self._end_later()
            self._was_unwanted = True
            return math.inf
        if self.tokens:
            try:
                self.check()
            except LockLost as loss:
                return self._report_loss(loss)
        if time >= self._renew_at:
            self._renew_at = math.inf
            local = self.cluster.local
            local.renewals.submit(lambda: run_job(self._renew(local.background)))
        return min(self._renew_at, self.deadline if self.tokens else math.inf, self._hold_until)

    def _report_loss(self, loss: LockLost) -> float:
        """Reports a loss once. After the maximum hold, it gives the program time to stop, and then frees the lock."""
        if self._reported_at is None:
            self._reported_at = now()
            warn("%s", loss)
            self.on_loss(self, loss)
        # Count from the report, which is late if the process was paused.
        free_at = self._reported_at + self._options.stop_time
        if self._reported_at < self._hold_until:
            self._stop_renewals()
        elif now() >= free_at:
            self._end_later()
        return free_at

    async def _renew(self, sockets: Sockets) -> None:
        sent, secret, granted = now(), self.secret, self._granted
        held = self._loss is None
        if secret is None or (held and sent >= self.deadline):
            return  # The lease has ended, or `check` reports the loss.
        try:
            reply = await self.cluster.call(
                sockets,
                "/v1/renew",
                {"lease": secret},
                # Give up just before the deadline, so that `LockLost` can say why the renewal failed.
                until=self.deadline - 0.05 if held else sent + self.cluster.timeout,
                attempt=min(ATTEMPT, self._options.ttl / 6),
                is_renewal=True,
                after=self._position,
            )
        except PalisadeError as error:
            if self._is_current(secret, granted):
                self._failure = f" ({error})"
                self._renew_at = now() + 0.5
                if granted is not None and isinstance(error, Refused) and error.code in LEASE_IS_GONE:
                    self.end_grant(f"the cluster ended its lease{self._failure}")
            return
        if not self._is_current(secret, granted):
            return
        self._failure = ""
        if granted is None:
            self._extend_wait(sent, reply)
        elif _has_all(reply["holds"], granted):
            self._extend_deadline(sent, reply)
        else:
            self._failure = " (its lease no longer holds it)"
            self.end_grant("its lease no longer holds it")

    def _is_current(self, secret: str, granted: dict[str, int] | None) -> bool:
        """Whether a renewal still counts. It says nothing about a later lease, or about a grant that came after it."""
        return secret == self.secret and granted is self._granted

    def _extend_wait(self, sent: float, reply: Json) -> None:
        self._waits_until, self._renew_at = self._times(sent, reply)

    def _extend_deadline(self, sent: float, reply: Json) -> None:
        """Sets the local deadline and the time of the next renewal, from a reply that names the locks."""
        if self._loss is None and now() >= self.deadline:
            return  # The reply is too late: the program may already have seen that the lock is lost.
        self._position = reply["position"]
        self.deadline, self._renew_at = self._times(sent, reply)

    def _times(self, sent: float, reply: Json) -> tuple[float, float]:
        """Returns until when the lease is safe to use, and when to renew it.

        The node made its reply after `sent`, so it is safe to count from then. The margin covers three things: clocks
        whose rates differ by 1%, delays in scheduling, and the time that the holder needs to stop.
        """
        ttl = reply["ttl_ms"] / 1000
        # A repeated request does not renew the lease, so a part of the TTL may be over.
        began = sent - max(ttl - reply["remaining_ms"] / 1000, 0)
        return began + ttl * 0.99 - 0.25 - self._options.stop_time, began + min(reply["renew_after_ms"] / 1000, ttl / 3)

    async def end(self, sockets: Sockets) -> None:
        """Ends the lease, which frees its locks and removes its requests from the queues.

        If this does not succeed soon, or is interrupted, the background thread continues.
        """
        if self.secret is None or self._process != os.getpid():
            return
        self._loss = self._loss or RELEASED
        until = now() + LONGEST_RELEASE
        self._caller_ends_until = until + LONGEST_RELEASE
        try:
            await free(sockets, self.cluster, self.secret, self._undecided, until, self._options.traceparent)
            self._stop_renewals()
            self.secret = None
        except Unavailable:
            self._end_later()
        except Refused as error:
            self._stop_renewals()
            warn("%s could not be released and becomes free after its TTL: %s", self._options.names, error)
        finally:
            self._caller_ends_until = 0.0

    def _end_later(self) -> None:
        if (secret := self.secret) is not None:
            free_later(self.cluster, secret, self._undecided, self._options.ttl)
            self._stop_renewals()
            self.secret = None

    def _stop_renewals(self) -> None:
        """Removes the lease from those that the background thread renews."""
        leases.pop(self.secret or "", None)

    def _explain(self, error: Refused) -> Refused:
        """Rewrites an error of the HTTP API so that it uses the terms of this client."""
        problem, timeout = error.problem, self._options.timeout
        if error.code in IS_TAKEN or error.code in WAIT_IS_OVER:
            reason = problem["detail"].partition(";")[0]
            if timeout != 0:
                why = reason
                if error.code in WAIT_IS_OVER:
                    # In these messages, the reason follows a colon.
                    why = reason.partition(": ")[2] if "reason" in problem or "lease_end" in problem else ""
                reason = f"{self._options.names} did not become free within {timeout} s" + (why and f": {why}")
            return LockHeld({**problem, "detail": f"{reason}; try again later, or wait longer with timeout=..."})
        if problem.get("field") == "minimum_hold_ms" and "unknown field" in problem["detail"]:
            advice = "the cluster's version does not know minimum_hold: upgrade its nodes, or take the lock without it"
            return Refused({**problem, "detail": advice})
        return error


def _tokens(holds: list[Json]) -> dict[str, int]:
    return {hold["lock"]: hold["token"] for hold in holds}


def _has_all(holds: list[Json], tokens: dict[str, int]) -> bool:
    """Whether `holds` names each of the locks with its fencing token."""
    return tokens.items() <= _tokens(holds).items()


RELEASED = "it has been released"
