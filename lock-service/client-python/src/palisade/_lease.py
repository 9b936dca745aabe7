"""The lease of one lock object: how long its locks are safe to use, when to renew it, and how it ends."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import os
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from ._background import CHECK_INTERVAL, Workers, call_in_thread, now, warn
from ._block import Block
from ._diagnosis import Diagnosis, Failure, NotRenewed, Pauses
from ._errors import JobError, LockLost, PalisadeError, Refused, Stopped, Unavailable
from ._exchange import LONGEST_OVERTIME
from ._observer import Observer, Reporter
from ._request import LEASE_IS_GONE, NOT_HELD, Json, Position, Request, position_of
from ._secret import Secret
from ._statement import Statement

# How long a caller waits for a release, unless the client's timeout is shorter. After this time, the client keeps
# trying in the background.
LONGEST_RELEASE = 5.0
# The result of a job is sent for one TTL, or for this long if that is longer. Without it, the work runs again.
SHORTEST_FINISH = 30.0
MAX_MESSAGE_BYTES = 512
# A renewal gives up this long before the deadline, so that `LockLost` can say why it failed.
REPORT_TIME = 0.05
# What a lock adds to the reply to a renewal besides its name, in bytes. Counting it keeps the reply small.
HOLD_BYTES = 64
RELEASED = "it has been released"

# Returns the requests for another attempt to end a lease, or none to give up.
Retry = Callable[[], list[Request]]


class Stop(Protocol):
    """`threading.Event`, or any other object whose `is_set` says that the program should stop."""

    def is_set(self) -> bool: ...


@dataclass(repr=False)
class Options:
    """The options of a lock, which `BaseClient.lock` explains. Times are in seconds."""

    locks: list[Json]
    is_one_of: bool  # whether only one of `locks` is wanted; after the grant, `locks` has only that one
    request: Json  # further fields of the acquire request, as in the HTTP API
    owner: str
    metadata: dict[str, str]
    ttl: float
    stop_time: float
    timeout: float | None
    through_outages: bool
    maximum_hold: float
    traceparent: str | None
    stop: Stop | None
    observer: Observer | None
    job: Json | None = None  # if the hold is recorded: the fields of the request that are about its run

    @property
    def is_stopped(self) -> bool:
        return self.stop is not None and bool(self.stop.is_set())

    @property
    def names(self) -> str:
        if self.is_one_of and len(self.locks) > 1:
            return f"one of {len(self.locks)} locks ({self.locks[0]['name']}, ...)"
        return ", ".join(lock["name"] for lock in self.locks)

    @property
    def wanted(self) -> Json:
        """The fields of the acquire request that name the locks, and the run."""
        if self.job is not None:
            return {"lock": self.locks[0]["name"], **self.job}
        return {"one_of": [lock["name"] for lock in self.locks]} if self.is_one_of else {"locks": self.locks}


class Ticket(NamedTuple):
    """The state of a lease when its renewal begins. The renewal says nothing about a later secret or grant."""

    lease: Lease
    secret: str
    granted: dict[str, int] | None
    position: Position
    # From when on a renewal is of no use to this lease.
    until: float


class Keeping(Protocol):
    """What a lease needs from its `Keeper`."""

    pauses: Pauses

    def add(self, secret: str, lease: Lease) -> None: ...

    def add_holder(self, secret: str, lease: Lease) -> None: ...

    def remove(self, secret: str) -> None: ...

    def check_by(self, time: float) -> None: ...

    def end_later(self, requests: list[Request], retry: Retry | None = None, held: Collection[str] = ()) -> None: ...


class Lease:
    """The caller creates and ends the lease, and the keeper renews it.

    Both change this object only with single atomic operations. So they need no mutex, which an interrupted caller could
    leave locked.
    """

    def __init__(self, options: Options, keeper: Keeping, call_timeout: float) -> None:
        # A renewal is due after a third of the TTL. It must have half a second before the local deadline, which
        # `_times` computes.
        smallest = (0.75 + options.stop_time) / (1 - 0.01 - 1 / 3)
        if options.ttl < smallest:
            raise ValueError(
                f"a ttl of {options.ttl} s is too short to stop in {options.stop_time} s: use {smallest:.1f} s or more"
            )
        self.options, self._keeper, self._call_timeout = options, keeper, call_timeout
        self.reporter = Reporter(options.observer, options.locks)
        # Called once, in the keeper's thread, if the lock is lost. Must not block. It tells the program first, and then
        # calls `report_end`.
        self.on_loss: Callable[[Lease, LockLost], object] = lambda *_: None
        # Whether `on_loss` needs a thread for a callback of the program.
        self.has_callback = False
        # False after the caller has finished with the lock, or was interrupted. If the caller does not manage to end
        # the lease itself, the keeper ends it.
        self.is_wanted = True
        # When the program's call began, or 0 before that. See `Request.since`.
        self.since = 0.0
        # The thread or task that acquires the lock.
        self.caller: object = None
        # The tasks that are cancelled if the lock is lost, and whether that has happened.
        self.work: set[asyncio.Future[Any]] = set()
        self.has_cancelled_work = False
        self.block: Block | None = None
        # Whether a loss has made the client cancel the work, or stop waiting for it. A thread or process of the work
        # may then still run after the release.
        self.needs_stop_time = False
        # A weak reference, which returns None after the lock object has been deleted. A finalizer is not used, because
        # it would swallow the exceptions of signal handlers. Such an exception can also keep Python from calling
        # `__exit__`.
        self.lock_ref: Callable[[], object] = lambda: True
        # Whether a wrong `await` or `with` on the result of `acquire` has raised an error.
        self.is_misused = False
        # The `with` statement that holds the lock. If the lock object is deleted, that block has ended.
        self.statement: Statement | None = None
        self.tokens: dict[str, int] = {}
        # What the grant says about the run.
        self.attempt: int | None = None
        self.previous_attempt: str | None = None
        self.deadline = 0.0
        # When a renewal is due, and from when on the lease joins the renewal of others. Infinite during a renewal.
        self.renew_at = self.may_renew_at = math.inf
        # Only similar TTLs share a request. On a slow cluster, the time limits of a short TTL would otherwise cut off
        # every renewal of a long one.
        self.ttl_group = math.ceil(options.ttl * 1000).bit_length()
        # At most how much the lease's locks add to the reply to a renewal.
        self.held_bytes = sum(
            len(str(lock.get("name")).encode(errors="replace")) + HOLD_BYTES for lock in options.locks
        )
        # The fencing tokens of the grant, even before the program gets them.
        self._granted: dict[str, int] | None = None
        # The positions of the last confirmation, and of the last change of the value.
        self._position: Position = ()
        self._value_position: Position = ()
        # Set when a renewal shows that the grant has ended. Says how.
        self._grant_end: str | None = None
        # Whether the whole lease has ended with it, so that a revocation frees nothing.
        self._is_gone = False
        self._hold_until = math.inf
        self._process: int | None = None
        # The lease's secret, or None if there is no lease.
        self.secret: str | None = None
        # Called with each new secret before the secret is sent.
        self.on_secret: Callable[[str], object] = lambda _: None
        # Whether the lease belongs to a call of `lead` that has not returned.
        self.is_campaigning: Callable[[], bool] = lambda: False
        # The id of the acquire request, as long as its outcome is unknown.
        self.undecided: str | None = None
        # Why the lock is not held, or None while it is held.
        self._loss: str | None = "it has not been acquired"
        self._reported_at: float | None = None
        # Why the last failed renewal failed, as a suffix for error messages.
        self._failure = ""
        self._diagnosis = Diagnosis(0.0, 0.0)
        # Until this time, the caller tries to end the lease, and the keeper does not interfere.
        self._caller_ends_until = 0.0
        # The caller's requests for that. Their time in the client's queue extends it.
        self._caller_sends: list[Request] = []
        self._unwanted_since = math.inf
        # The result of a job, while the caller sends it. If the caller is interrupted, the lease's end sends it.
        self._result: Json | None = None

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
                self._loss = f"it was held for longer than its maximum hold of {self.options.maximum_hold} s"
            else:
                reason = self._diagnosis.explain(time, self.options.ttl, self._keeper.pauses)
                self._loss = self._loss or reason  # Another thread may have run meanwhile.
        if self._loss is not None:
            raise self.loss_error(self._loss)
        return left

    def first_name(self) -> str:
        """Raises `LockLost` if one of several locks is wanted, and none has been granted yet."""
        if self.options.is_one_of and not self.tokens:
            raise self.loss_error("it has not been acquired")
        return str(self.options.locks[0]["name"])

    def loss_error(self, reason: str) -> LockLost:
        error = LockLost(f"{self.options.names}: the lock is not held: {reason}")
        if isinstance(reason, NotRenewed):
            error.loss_cause = reason.cause
        return error

    @property
    def is_lost(self) -> bool:
        """Whether the lock is not held, for another reason than a release."""
        try:
            self.check()
        except LockLost:
            return self._loss != RELEASED
        return False

    def check_not_lost(self) -> None:
        """Like `check`, but the program may have released the lock."""
        if self.is_lost:
            self.check()

    def check_while_work_runs(self) -> None:
        """Like `check_not_lost`, for a caller that then stops waiting for the work."""
        if self.is_lost:
            self.needs_stop_time = True
            self.check()

    @property
    def stopped_at(self) -> float:
        """From when on the lease may be revoked, once the program has released it."""
        if self._is_gone or not self.needs_stop_time:
            return 0.0
        return (self._reported_at or min(self._unwanted_since, now())) + self.options.stop_time

    @property
    def is_abandoned(self) -> bool:
        return (self.statement is not None or self.is_misused) and self.lock_ref() is None

    def report_end(self, error: BaseException | None = None) -> None:
        """Tells the observer, once, how the wait or the hold has ended. `error` is why a wait has failed."""
        if self._process != os.getpid():
            return
        if self.tokens:
            error = None if self._loss in (None, RELEASED) else self.loss_error(self._loss or "")
        self.reporter.end(error, self._reported_at)

    def end_grant(self, reason: str, is_lease_gone: bool = False) -> None:
        """Records that the cluster has taken the locks away."""
        self._is_gone, self._grant_end = is_lease_gone, reason
        self._keeper.check_by(0)

    # The steps of `Acquisition`.

    def begin_wait(self, keeper: Keeping, observations: Workers) -> None:
        """Takes the threads of this process, which may be a child of the one that has created the lock object."""
        self._process, self._keeper, self.since = os.getpid(), keeper, self.since or now()
        self.reporter.begin_wait(observations)

    def choose_secret(self) -> None:
        """Stores the secret before anything is sent, so that the lease can be ended after an interruption."""
        self.renew_at = self.may_renew_at = math.inf
        self._granted, self._position, self._grant_end, self._is_gone = None, (), None, False
        self.secret, self.undecided = Secret(os.urandom(16).hex()), None
        self.on_secret(self.secret)
        self._keeper.add(self.secret, self)

    def extend_wait(self, sent: float, reply: Json) -> None:
        """For a lease that was created before its acquire. Nodes renew only the other leases that wait."""
        self._schedule_renewal(sent, self._times(sent, reply)[1])

    def record_grant(self, sent: float, reply: Json) -> Ticket | None:
        """Returns a ticket if the reply may be old, so that only a renewal shows whether the locks are still held."""
        # Count only from the grant's own reply. The renewals during the wait may have reached another lease with the
        # same secret: a delayed duplicate request creates one, after the lease that got the grant has expired.
        self._position, self._granted = position_of(reply), _tokens(reply["locks"])
        self.attempt, self.previous_attempt = reply.get("attempt"), reply.get("previous_attempt")
        self.deadline, renew_at = self._times(sent, reply)
        self._diagnosis = Diagnosis(sent, renew_at)
        if now() >= min(renew_at, self.deadline):
            return self.begin_renewal()
        self._schedule_renewal(sent, renew_at)
        return None

    def begin_hold(self) -> None:
        granted, options = self._granted or {}, self.options
        if self._grant_end is not None or now() >= self.deadline:
            raise Unavailable(f"the lock was granted, but could not be renewed{self._failure}", maybe_applied=True)
        options.locks = [lock for lock in options.locks if lock["name"] in granted]
        tokens = {lock["name"]: granted[lock["name"]] for lock in options.locks}
        self.reporter.begin_hold(tuple(tokens), next(iter(tokens.values())))
        self._hold_until = now() + options.maximum_hold
        # The keeper treats the lock as held once it has fencing tokens, so set these after `_loss`.
        self._loss, self.tokens, self.undecided = None, tokens, None
        self._keeper.add_holder(self.secret or "", self)
        self._keeper.check_by(0 if self._grant_end else min(self.deadline, self._hold_until))

    # The steps of the keeper.

    def poll(self, time: float) -> float:
        """Ends an unwanted lease, or reports a lost lock. Returns the time at which it must be called again."""
        if self.lock_ref() is None and self.is_wanted:
            if self.statement is not None:
                self.is_wanted = False
            elif self.is_misused:
                message = "the lock %s is released, because its object was dropped after a wrong `await` or `with`"
                warn(message, self.options.names)
                self.is_wanted = False
            else:
                # The program may want to hold the lock for as long as it runs.
                message = "the lock %s was leaked without a release, and stays held until this process exits"
                warn(message, self.options.names)
                self.lock_ref = lambda: True
        if not self.is_wanted:
            return self._end_unwanted(time)
        if not self.tokens:
            return math.inf
        ends_at = min(self.deadline, self._hold_until)
        if time >= ends_at or self._loss or self._grant_end:
            try:
                self.check()
            except LockLost as loss:
                return self._report_loss(loss, time)
        return ends_at

    def _end_unwanted(self, time: float) -> float:
        # Wait a moment, because the caller may be about to end the lease itself.
        self._unwanted_since = min(self._unwanted_since, time)
        busy_until = (request.busy_until + LONGEST_OVERTIME for request in self._caller_sends)
        end_at = max(self._unwanted_since + CHECK_INTERVAL, self._caller_ends_until, self.stopped_at, *busy_until)
        if time < end_at:
            return end_at
        if self.reporter.is_open:
            report = functools.partial(self.report_end, self.loss_error("it is no longer wanted"))
            call_in_thread("palisade-observer", report)
        self.end_later()
        return math.inf

    def _report_loss(self, loss: LockLost, time: float) -> float:
        """Reports a loss once. After the maximum hold, it gives the program time to stop, and then frees the lock."""
        if not self.is_wanted:
            return 0.0  # The caller has just released it.
        if self._reported_at is None:
            self._reported_at = now()
            warn("%s", loss)
            self.on_loss(self, loss)
        # Count from the report, which is late if the process was paused.
        free_at = self._reported_at + self.options.stop_time
        # Until then, `ending` may leave the lease to the keeper. So `time` must be older than the look at `is_wanted`.
        if time < free_at and not self._is_gone:
            return free_at
        if self._reported_at < self._hold_until:
            self._stop_renewals()
        else:
            self.end_later()
        return math.inf

    # The steps of `Renewal`.

    def begin_renewal(self) -> Ticket | None:
        """Returns None if the lease needs no more renewals."""
        # Do this before reading the state. If a grant comes in between, it schedules its own renewal.
        self.renew_at = self.may_renew_at = math.inf
        until = self.deadline - REPORT_TIME if self.tokens else now() + self._call_timeout
        ticket = Ticket(self, self.secret or "", self._granted, self._position, until)
        return ticket if now() < until and self.needs_renewal(ticket) else None

    def needs_renewal(self, ticket: Ticket) -> bool:
        if not self._is_current(ticket) or not self.is_wanted or self._caller_ends_until or self._grant_end:
            return False
        if self.tokens:
            return self._loss is None and now() < min(self.deadline, self._hold_until)
        return True

    def record_renewal(self, ticket: Ticket, sent: float, position: Position, renewal: Json) -> None:
        if not self._is_current(ticket):
            return
        self._failure = ""
        if ticket.granted is None:
            self.extend_wait(sent, renewal)
        elif _has_all(renewal["holds"], ticket.granted):
            self._extend_deadline(sent, position, renewal)
        else:
            self._failure = " (its lease no longer holds it)"
            self.end_grant("its lease no longer holds it")

    def record_refusal(self, ticket: Ticket, error: Refused, retry_at: float) -> None:
        """Records an error that is about this lease alone."""
        self.record_failure(ticket, error, retry_at)
        if self._is_current(ticket) and ticket.granted is not None and error.code in LEASE_IS_GONE:
            self.end_grant(f"its lease expired or was revoked ({error})", is_lease_gone=True)

    def record_failure(self, ticket: Ticket, error: Exception | str, retry_at: float) -> None:
        if self._is_current(ticket):
            self._failure = f" ({error})"
            self._schedule_renewal(retry_at, retry_at)

    def note_attempt(self) -> None:
        self._diagnosis.has_attempted = True

    def note_failure(self, ticket: Ticket, node: str, failure: Failure) -> None:
        """Keeps the reason for the message of a loss, which can come before the renewal gives up."""
        if self._is_current(ticket):
            self._diagnosis.record(node, failure, self.deadline - now())

    def _is_current(self, ticket: Ticket) -> bool:
        return ticket.secret == self.secret and ticket.granted is self._granted

    def _extend_deadline(self, sent: float, position: Position, renewal: Json) -> None:
        if self._loss is None and now() >= self.deadline:
            return  # The reply is too late: the program may already have seen that the lock is lost.
        self._position = position
        self.deadline, renew_at = self._times(sent, renewal)
        self._diagnosis = Diagnosis(sent, renew_at)
        self._schedule_renewal(sent, renew_at)
        self._keeper.check_by(self.deadline)

    def _schedule_renewal(self, last: float, renew_at: float) -> None:
        """From half-way between the last renewal and the next, the lease joins the renewal of others."""
        self.may_renew_at = min((last + renew_at) / 2, renew_at)
        self.renew_at = renew_at
        self._keeper.check_by(renew_at)

    def _times(self, sent: float, reply: Json) -> tuple[float, float]:
        """Returns until when the lease is safe to use, and when to renew it.

        The node made its reply after `sent`, so it is safe to count from then. The margin covers three things: clocks
        whose rates differ by 1%, delays in scheduling, and the time that the holder needs to stop.
        """
        ttl = reply["ttl_ms"] / 1000
        # A repeated request does not renew the lease, so a part of the TTL may be over.
        began = sent - max(ttl - reply["remaining_ms"] / 1000, 0)
        period = max(min(reply["renew_after_ms"] / 1000, ttl / 3), ttl / 20)
        return began + ttl * 0.99 - 0.25 - self.options.stop_time, began + period

    # The value.

    def update_request(self, name: str, value: str | None, check: Callable[[], object]) -> Request:
        """Returns the request that changes the value of one lock. Pass its answer to `record_update`."""
        body = {"lease": self.secret, "token": self.tokens[name], "value": value}
        after, traceparent = max(self._position, self._value_position), self.options.traceparent
        return Request("/v1/update", body, check_stop=check, after=after, lock=name, traceparent=traceparent)

    def record_update(self, reply: Json) -> None:
        self._value_position = position_of(reply)

    def record_failed_update(self, error: PalisadeError, requests: list[Request]) -> None:
        """The last of `requests` has failed. Raises `LockLost` if the error says that the lock is not held."""
        failure = requests[-1].failure
        error.maybe_applied |= len(requests) > 1 or (failure is not None and failure.maybe_applied)
        if isinstance(error, Refused) and error.code in NOT_HELD:
            self.end_grant(f"the cluster rejected to change its value ({error})")
            try:
                self.check()
            except LockLost as loss:
                loss.maybe_applied = error.maybe_applied
                raise

    # The result of a job.

    def begin_finish(self, error: Exception | None, is_closed: bool) -> Request:
        """Ends the hold, and returns the request that records how the work has ended. The caller then ends the lease.

        Raises `Stopped` if the work may have returned early.
        """
        if self.options.is_stopped:
            raise Stopped(
                f"{self.options.names}: the application has stopped, so the result of the work is not recorded"
            )
        [(name, token)] = self.tokens.items()
        body = {"lock": name, "lease": self.secret, "token": token, "result": "succeeded"}
        if error is not None:
            body |= {"result": "failed", "message": _message_of(error)}
        limit = self._call_timeout if is_closed else max(self.options.ttl, SHORTEST_FINISH)
        self._result, until = body, now() + limit
        # In this order, so that the keeper neither ends the lease nor reports a loss.
        self._caller_ends_until, self.is_wanted, self._loss = until + LONGEST_OVERTIME, False, RELEASED
        request = Request("/v1/finish", body, patience=limit, traceparent=self.options.traceparent)
        self._caller_sends = [request]
        return request

    def record_finish(self) -> None:
        self._result = None
        if not self.options.metadata:
            self.forget_secret()  # Unless it was created first, the lease has ended with its only hold.
            self._caller_ends_until, self._caller_sends = 0.0, []

    def record_failed_finish(self, error: Refused | Unavailable, request: Request) -> LockLost | Unavailable:
        """Returns the error for the caller. It is never `Refused`, which would say that the work has not run."""
        self._result = None
        maybe_applied = error.maybe_applied or (request.failure is not None and request.failure.maybe_applied)
        code = error.code if isinstance(error, Refused) else None
        # After a lost answer, later holds may have pushed a recorded result out of the history.
        if code in NOT_HELD or (code == "hold_not_found" and not maybe_applied):
            self._loss = f"the cluster rejected the result of the work ({error})"
            return self.loss_error(self._loss)
        reason = error.reason if isinstance(error, Unavailable) else error
        return Unavailable(f"the work has finished, but its result is not confirmed: {reason}", maybe_applied)

    # The end.

    @contextlib.contextmanager
    def ending(self) -> Iterator[list[Request]]:
        """Gives the requests that end the lease, which frees its locks and removes its requests from the queues.

        If the caller's `with` block does not succeed soon, or is interrupted, the background continues. An application
        may stop its work only after the release returns, so the caller never waits past a loss or the deadline.
        """
        is_own = self._process == os.getpid()
        if is_stopping := now() < self.stopped_at:
            self._loss = self._loss or RELEASED
            self._keeper.check_by(0)  # The keeper ends the lease at that time.
        elif is_own and self.tokens and self._loss not in (None, RELEASED):
            self.end_later()
        if self.secret is None or is_stopping or not is_own:
            yield []
            return
        self._loss = self._loss or RELEASED
        patience, deadline = min(LONGEST_RELEASE, self._call_timeout), self.deadline if self.tokens else math.inf
        self._caller_ends_until = min(now() + patience, deadline) + LONGEST_OVERTIME
        try:
            request = functools.partial(
                Request, patience=patience, deadline=deadline, traceparent=self.options.traceparent
            )
            self._caller_sends = self._end_requests(self.secret, request)
            yield self._caller_sends
            self.forget_secret()
        except Unavailable:
            pass  # The background continues.
        except Refused as error:
            self.forget_secret()
            if error.code not in LEASE_IS_GONE:
                warn("%s could not be released and becomes free after its TTL: %s", self.options.names, error)
        finally:
            self.end_later()
            self._caller_ends_until, self._caller_sends = 0.0, []

    def forget_secret(self) -> None:
        self._stop_renewals()
        self.secret = None

    def end_later(self) -> None:
        """Ends the lease in the background. Tries for one TTL, and for a former leader as long as it campaigns.

        Leases do not expire during an outage, so the leader's old lease would block the next election.
        """
        if (secret := self.secret) is None:
            return

        def requests() -> list[Request]:
            request = functools.partial(Request, since=self.since, until=now() + self.options.ttl)
            return self._end_requests(secret, request)

        def retry() -> list[Request]:
            return requests() if self.is_campaigning() else []

        self._keeper.end_later(requests(), retry if self.tokens else None, self.tokens)
        self.forget_secret()

    def _end_requests(self, secret: str, request: Callable[[str, Json], Request]) -> list[Request]:
        steps: list[tuple[str, Json]] = []
        if (undecided := self.undecided) is not None:
            # That request may have been granted. Cancelling it frees the lock even before its minimum hold is over.
            steps.append(("/v1/cancel", {"lease": secret, "request_id": undecided}))
        if (result := self._result) is not None:
            steps.append(("/v1/finish", result))
        steps.append(("/v1/leases/revoke", {"lease": secret}))
        return [request(path, body) for path, body in steps]

    def _stop_renewals(self) -> None:
        self._keeper.remove(self.secret or "")


def _message_of(error: Exception) -> str:
    """The text of an error may contain secrets, and everybody can read a history."""
    message = str(error) if isinstance(error, JobError) else ""
    return (message or type(error).__name__).encode(errors="replace")[:MAX_MESSAGE_BYTES].decode(errors="ignore")


def _tokens(holds: list[Json]) -> dict[str, int]:
    return {hold["lock"]: hold["token"] for hold in holds}


def _has_all(holds: list[Json], tokens: dict[str, int]) -> bool:
    """Whether `holds` names each of the locks with its fencing token."""
    return tokens.items() <= _tokens(holds).items()
