"""Decides which requests acquire a lock. `Lock` and `AsyncLock` send them.

Each lock object has its own lease. A single request creates the lease, and acquires the lock or waits for it. Nodes
renew that lease during the wait. Only a lease with metadata is created first, and the client renews it from then on.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
from collections.abc import Callable

from ._background import CHECK_INTERVAL, now, warn
from ._call import ATTEMPT, DECISIONS
from ._cluster import Cluster
from ._errors import LockHeld, Refused, RunFailed, Stopped, Unavailable
from ._lease import Lease
from ._renewal import Renewal
from ._request import LEASE_IS_GONE, Json, Request

# The longest time that one HTTP request waits at a node. A longer wait consists of several HTTP requests.
LONGEST_POLL = 50.0
# After this time, a caller that waits for a lock that it has acquired itself gets a warning.
LONG_WAIT_FOR_ONESELF = 5.0
# For how long a request that only seems to be queued is repeated while the nodes reject its access token.
TOKEN_RETRY_TIME = 30.0
IS_TAKEN = ("lock_held", "held_back")
# The codes of a wait that ended early, because of an outage or because the cluster's settings limit its length.
WAIT_IS_OVER = (*LEASE_IS_GONE, "grant_ended", "wait_timeout")


class Acquisition:
    """Until `is_done`: end the lease if `must_end_lease`, sleep as `pause` says, and send `next_request`.

    Pass each answer to `record`, and each error to `record_error`. Any method raises the error that ends the wait.
    """

    def __init__(self, lease: Lease, cluster: Cluster) -> None:
        self._lease, self._options, self._nodes, self._local = lease, lease.options, cluster.nodes, cluster.local
        self._until = math.inf if self._options.timeout is None else now() + self._options.timeout
        self._lease_fields = {"ttl_ms": math.ceil(self._options.ttl * 1000), "owner": self._options.owner}
        self.is_done = self.must_end_lease = False
        # Whether the lease was created by a request of its own, and so outlives a refused acquire request.
        self._has_lease = False
        # Whether the last request is in the queue, and whether one was given up that may have had an effect.
        self._is_queued = self._maybe_applied = False
        self._is_in_outage = False
        # Whether the next acquire request does not wait, so that its refusal says why the lock is not free.
        self._must_try = False
        # When to queue again after the cluster has rejected a wait, for example because the queue was full.
        self._queue_at = 0.0
        # Until when a request that waits is repeated, if the nodes are rejecting its access token.
        self._token_retry_until = math.inf
        # The last rejection that has said why the lock is not free, if that was the wait after a restore.
        self._restore: Refused | None = None
        # The secret and id of a request that was given up. The cluster may grant it after the outage.
        self._abandoned: tuple[str, str] | None = None
        # The last request, and when its first attempt began. An acquire request is repeated while it waits.
        self._request: Request | None = None
        self._began = self._sent = self._resume_at = 0.0
        # Confirms a grant whose reply may be old.
        self._renewal: Renewal | None = None
        self._warn_at = now() + LONG_WAIT_FOR_ONESELF
        lease.begin_wait(self._local.keeper, self._local.observations)

    def pause(self) -> float:
        """Returns how long to sleep before asking again, or 0 if the next request may be sent."""
        if self._renewal is None:
            self._check_stop()
        freeing = self._local.keeper.freeing
        if self._lease.secret is None and any(now() < freeing.get(lock["name"], 0) for lock in self._options.locks):
            return 0.001  # A request that does not wait would find this client's previous lease.
        return max(min(self._resume_at - now(), CHECK_INTERVAL), 0.0)

    def next_request(self) -> Request:
        self.must_end_lease = False
        # A faulty proxy can deliver a lost response to any later request, and so shift all responses after it.
        if self._request is None or self._request.failure is None:
            self._sent = now()
        if self._renewal is not None:
            return self._renewal.request
        if self._request is None:
            self._began, self._request = self._sent, self._new_request()
            self._request.since, self._request.check_stop = self._lease.since, self._check_stop
            if self._is_in_outage and self._until < self._sent + self._nodes.timeout:
                self._request.until = max(self._until, self._sent + ATTEMPT)
        return self._request

    def record(self, reply: Json) -> None:
        self._is_in_outage, self._token_retry_until = False, math.inf
        if self._renewal is not None:
            self._renewal.record(reply)
            self._finish()
        elif self._abandoned is not None:
            self._abandoned = self._request = None
        elif self._lease.undecided is None:
            self._has_lease, self._request = True, None
            self._lease.extend_wait(self._sent, reply)
        elif not reply.get("granted"):
            self._keep_waiting()
        elif ticket := self._lease.record_grant(self._sent, reply):
            self._renewal = Renewal([ticket])
        else:
            self._finish()

    def record_error(self, error: Refused | Unavailable) -> None:
        if self._renewal is not None:
            self._renewal.record_error(error)
            self._finish()
        elif self._abandoned is not None:
            self._request = None
            if isinstance(error, Unavailable):
                self._wait_through_outage(error)
            else:
                self._abandoned = None  # If this refusal matters, the acquire gets it too.
        elif isinstance(error, Refused) and self._may_get_new_token(error):
            self._keep_waiting()
            self._resume_at = min(now() + 1, self._until)
        else:
            self._begin_again(error)

    def _new_request(self) -> Request:
        if self._abandoned is not None:
            # The background tries to cancel it for only one TTL, and the outage may be longer.
            body: Json = {"lease": self._abandoned[0], "request_id": self._abandoned[1]}
            return Request("/v1/cancel", body, traceparent=self._traceparent())
        if self._lease.secret is None:
            self._has_lease = False
            self._lease.choose_secret()
        body = {**self._lease_fields, "lease": self._lease.secret}
        if self._options.metadata and not self._has_lease:
            return Request("/v1/leases", {**body, "metadata": self._options.metadata}, traceparent=self._traceparent())
        self._lease.undecided = os.urandom(16).hex()
        body |= {**self._options.request, **self._options.wanted, "request_id": self._lease.undecided}
        path = "/v1/acquire" if self._options.job is None else "/v1/start"
        # Only the cluster knows whether the caller's own locks are in the way: it may still grant a second shared lock.
        if self._options.timeout == 0 or self._must_try or self._own_obstacle(_is_kept_by):
            self._must_try = False
            return Request(path, {**body, "wait_ms": 0}, traceparent=self._traceparent())
        return Request(path, body, may_wait_until=self._until, traceparent=self._traceparent())

    def _keep_waiting(self) -> None:
        """The cluster has queued the request, or may have. From now on, its polls are long, and outlast outages."""
        if not self._is_queued and (request := self._request) is not None:
            self._is_queued, request.may_wait_until = True, None
            request.until = max(self._until, now()) + self._nodes.timeout
            # If a node grants the lock and then hangs, the client must learn of the grant soon.
            request.wait = min(max(self._until - now(), 0.001), self._options.ttl / 2, LONGEST_POLL)

    def _traceparent(self) -> str | None:
        return self._options.traceparent or self._lease.reporter.traceparent

    def _finish(self) -> None:
        self._renewal = None
        try:
            self._lease.begin_hold()
        except Unavailable as error:
            self._begin_again(error)
        else:
            # The request refers to this object, so both would otherwise wait for the garbage collector.
            self.is_done, self._request = True, None

    def _may_get_new_token(self, error: Refused) -> bool:
        """While an access token is being replaced, the nodes may reject it for a while.

        A request that waits is then repeated for up to one TTL, so that it keeps its place in the queue.
        """
        request, patience = self._request, self._options.ttl
        if request is None or error.code != "unauthenticated" or not self._nodes.credentials.has_file:
            return False
        if not (self._is_queued or (request.may_wait_until is not None and error.maybe_applied)):
            if not request.seems_queued:
                return False
            # A node also rejects a request that is in the queue, and a slow rejection of a wrong token looks the same.
            patience = min(patience, TOKEN_RETRY_TIME)
        self._token_retry_until = min(self._token_retry_until, now() + patience, self._until)
        return now() < self._token_retry_until

    def _begin_again(self, error: Refused | Unavailable) -> None:
        """Prepares another acquire request, if the error allows one."""
        lease, body = self._lease, self._request and self._request.body
        was_try = bool(body and body.get("wait_ms") == 0)
        retry_after = self._request.retry_after if self._request and self._request.may_wait_until else None
        if isinstance(error, Unavailable) or error.code not in DECISIONS:
            error.maybe_applied |= self._is_queued
        self._request, self._is_queued = None, False
        if isinstance(error, Refused) and error.code in (*IS_TAKEN, "wait_timeout"):
            self._restore = error if error.code == "held_back" or error.problem.get("reason") == "restored" else None
        if not error.maybe_applied:
            lease.undecided = None
            if not self._options.metadata:
                lease.forget_secret()  # The lease has ended with its only request, if it was created at all.
        if isinstance(error, Unavailable):
            if lease.secret and lease.undecided:
                self._abandoned = lease.secret, lease.undecided
            lease.end_later()  # Waiting for that would take the caller past its timeout.
            if retry_after is None or self._nodes.has_closed(lease.since):
                self._wait_through_outage(error)
            else:
                # If only the queue is full, a try finds the lock taken, and the wait goes on. Other limits reject it.
                self._maybe_applied |= error.maybe_applied
                self._must_try, self._queue_at = True, now() + retry_after
        elif error.code in IS_TAKEN and was_try and now() < self._until:
            self._refuse_to_wait_for_oneself()
            self._resume_at = min(self._queue_at, self._until)
        # If an administrator ended the lease, the client must not queue again.
        elif error.code not in WAIT_IS_OVER or error.problem.get("lease_end") == "lease_revoked_by_id":
            raise self._explain(error) from None
        elif self._until - now() >= 1:
            self._resume_at = now() + random.random()
        elif error.code in LEASE_IS_GONE and not was_try:
            self._must_try = True  # The end of a lease does not say what blocks the lock, such as a restore.
        else:
            raise self._explain(error) from None
        self.must_end_lease = True

    def _wait_through_outage(self, error: Unavailable) -> None:
        """Raises the error unless the wait goes on."""
        error.maybe_applied = self._maybe_applied = error.maybe_applied or self._maybe_applied
        is_over = now() >= self._until or self._nodes.has_closed(self._lease.since)
        if is_over or not self._options.through_outages or (error._is_permanent and self._options.job is not None):
            raise error
        warn("still trying: %s", error)
        self._is_in_outage = True
        # Pause, because some errors come at once, for example errors about certificates.
        self._resume_at = min(max(self._began + self._nodes.timeout, now() + random.random()), self._until)

    def _check_stop(self) -> None:
        """Raises an exception if the program has set `stop`, or no longer wants the lock."""
        if self._options.is_stopped:
            raise Stopped(f"{self._options.names}: the application has stopped waiting")
        if not self._lease.is_wanted:
            raise self._lease.loss_error("it is no longer wanted")
        if now() >= self._warn_at:
            self._warn_at = math.inf
            if name := self._own_obstacle(_is_acquired_by):
                message = "a %s waits for %s, which it has acquired itself; it waits until another one releases that"
                warn(message, self._kind_of_caller(), name)

    def _refuse_to_wait_for_oneself(self) -> None:
        """Raises `LockHeld` if only the caller could free what it would wait for."""
        if name := self._own_obstacle(_is_kept_by):
            detail = f"this {self._kind_of_caller()} already holds {name}; release it first, or use that lock"
            raise LockHeld({"code": "already_held", "detail": detail}) from None

    def _kind_of_caller(self) -> str:
        return "task" if isinstance(self._lease.caller, asyncio.Task) else "thread"

    def _own_obstacle(self, is_own: Callable[[Lease, object], bool]) -> str | None:
        """Returns the name of a lock if the caller's own leases are enough to prevent the grant."""
        blocked = []
        for lock in self._options.locks:
            leases = [it for it in self._local.keeper.holders_of(lock["name"]) if is_own(it, self._lease.caller)]
            # A lock without permits counts as infinitely many.
            own = sum(
                each.get("permits", 1) if "limit" in each and "limit" in lock else math.inf
                for other in leases
                for each in other.options.locks
                if each["name"] == lock["name"]
            )
            if own and own + lock.get("permits", 1) > lock.get("limit", 0):
                blocked.append(lock["name"])
        return blocked[0] if len(blocked) >= (len(self._options.locks) if self._options.is_one_of else 1) else None

    def _explain(self, error: Refused) -> Refused | Unavailable:
        """Rewrites an error of the HTTP API so that it uses the terms of this client."""
        problem, timeout = error.problem, self._options.timeout
        if error.code in IS_TAKEN or error.code in WAIT_IS_OVER:
            if self._restore is not None:
                # Nobody holds the lock, so a program must not skip its work as if another process did it.
                return Unavailable(str(self._restore), error.maybe_applied)
            reason = problem["detail"].partition(";")[0]
            if timeout != 0:
                why = reason
                if error.code in WAIT_IS_OVER:
                    # In these messages, the reason follows a colon.
                    why = reason.partition(": ")[2] if "reason" in problem or "lease_end" in problem else ""
                reason = f"{self._options.names} did not become free within {timeout} s" + (why and f": {why}")
            return LockHeld({**problem, "detail": f"{reason}; try again later, or wait longer with timeout=..."})
        if error.code == "run_failed":
            return RunFailed(problem)
        return error


def _is_acquired_by(lease: Lease, caller: object) -> bool:
    return lease.caller is caller and bool(lease.tokens) and lease.is_wanted and not lease.is_lost


def _is_kept_by(lease: Lease, caller: object) -> bool:
    """Whether the lease's locks stay held for as long as this thread or task waits.

    That is not known after `acquire`, because the caller may have passed the lock on.
    """
    if caller not in lease.work:
        if lease.caller is not caller or lease.statement is None:
            return False
        # A thread that waits also stops its asyncio loop, and so the coroutine with the statement.
        stops_loop = lease.statement.is_in_coroutine and not isinstance(caller, asyncio.Task)
        if not (stops_loop or lease.statement.is_on_stack()):
            return False
    return bool(lease.tokens) and lease.is_wanted and lease.lock_ref() is not None and not lease.is_lost
