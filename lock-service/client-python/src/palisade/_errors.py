"""The errors of this package. Each error says what to do, and can be pickled, which task queues need."""

from __future__ import annotations

from typing import Any, Literal

type LossCause = Literal["rejected", "paused", "unreachable"]


class JobError(Exception):
    """Raise this in the work of `once` or `record` to store a message in the job history, which everybody can read.

    The message is cut to 512 bytes. Of any other exception, the history gets only the type.
    """


class PalisadeError(Exception):
    """The base of all errors that this package raises, except for wrong arguments and wrong calls."""

    # Whether the request may have had its effect, because an answer was lost or only a part of it failed.
    maybe_applied = False


class Refused(PalisadeError):
    """The cluster rejected the request, which had no effect unless `maybe_applied` is set.

    `code` is one of the codes in the HTTP API's reference; `problem` is the cluster's whole error reply. A test
    can pass a message instead: `LockHeld("busy")`.
    """

    _default_code = "refused"

    def __init__(self, problem: dict[str, Any] | str = "the cluster has rejected the request") -> None:
        if isinstance(problem, str):
            problem = {"code": self._default_code, "detail": problem}
        super().__init__(problem)
        self.problem = problem
        self.code: str = problem["code"]

    def __str__(self) -> str:
        return f"{self.problem.get('detail') or self.problem.get('title')} ({self.code})"


class LockHeld(Refused):
    """Somebody else has the lock, and it did not become free within `timeout`."""

    _default_code = "lock_held"


class RunFailed(Refused):
    """The run gets no further attempt: its last attempt has failed, or its attempts are used up."""

    _default_code = "run_failed"


class Unavailable(PalisadeError):
    """No node could serve the request, or the cluster grants no locks yet because it has just been restored."""

    # Whether the client is set up wrongly, for example with another CA, so that waiting does not help.
    _is_permanent = False

    def __init__(self, reason: str = "no reason given", maybe_applied: bool = False) -> None:
        super().__init__(reason, maybe_applied)
        self.reason = reason
        self.maybe_applied = maybe_applied

    def __str__(self) -> str:
        effect = "; the request may have been applied" if self.maybe_applied else ""
        return f"no node could serve the request ({self.reason}){effect}"


class RefusedForNow(Refused, Unavailable):
    """The cluster kept rejecting the request because of a quota, a limit or a full disk. It may work later.

    Programs may catch this as either of its bases.
    """

    def __init__(self, problem: dict[str, Any], reason: str) -> None:
        PalisadeError.__init__(self, problem, reason)
        self.problem, self.code, self.reason, self.maybe_applied = problem, problem["code"], reason, False


class Stopped(PalisadeError):
    """The program has set its `stop`, so a wait for a lock has ended, or the result of a job is not recorded."""


class LockLost(PalisadeError):
    """You no longer hold the lock, or never held it. Stop using the resource that the lock protects.

    If no renewal was confirmed in time, `loss_cause` says why: an access token or a certificate was `"rejected"`, this
    process was `"paused"`, or the cluster was `"unreachable"`. After any other loss, it is None.
    """

    loss_cause: LossCause | None = None
