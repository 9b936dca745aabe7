"""Explains why no renewal was confirmed before the local deadline. Nothing here decides whether a lock is lost."""

from __future__ import annotations

import math
from typing import NamedTuple, Self

from ._errors import LossCause

# A shorter delay is less than a quarter of every TTL.
SHORTEST_PAUSE = 0.25
MAX_PAUSES = 16
# A delivery that fails this close to the deadline was probably cut off by it.
CUT_OFF_TIME = 0.1
# In place of a node's URL, for a failure that is not about one node.
CLUSTER = ""


class Pauses:
    """Measures how late the keeper's loop runs. Only that loop writes, and any thread may read."""

    def __init__(self) -> None:
        self._due_at = math.inf
        # The end and the length of each pause that is longer than all later ones.
        self._past: list[tuple[float, float]] = []

    def expect(self, time: float, due_at: float) -> None:
        """Records that the loop has run at `time`, and when it should run again."""
        if (length := time - self._due_at) >= SHORTEST_PAUSE:
            self._past = [*(it for it in self._past if it[1] > length), (time, length)][-MAX_PAUSES:]
        self._due_at = due_at

    def longest(self, since: float, time: float) -> float:
        """Includes a pause that the loop has not noticed yet."""
        current = time, time - self._due_at  # Read this first, because `expect` may move it to `_past`.
        return max(min(length, end - since) for end, length in (current, *self._past))


class Failure(NamedTuple):
    reason: str
    # Whether an access token or a certificate was rejected.
    is_rejected: bool


class NotRenewed(str):
    """The reason for a loss together with its cause, so that one atomic operation stores both."""

    cause: LossCause

    @classmethod
    def of(cls, cause: LossCause, why: str) -> Self:
        reason = cls(f"no node confirmed a renewal in time: {why}")
        reason.cause = cause
        return reason


class Diagnosis:
    """What has happened to a lease since its last confirmed renewal was `sent`. The next one was due at `due_at`."""

    def __init__(self, sent: float, due_at: float) -> None:
        self._sent, self._due_at = sent, due_at
        self.has_attempted = False
        # The last failure of each node. So a dead node does not hide that the others reject the credential.
        self._failures: dict[str, Failure] = {}

    def record(self, node: str, failure: Failure, time_left: float) -> None:
        if time_left <= 0 or (time_left < CUT_OFF_TIME and self._failures and not failure.is_rejected):
            return
        others = {url: it for url, it in self._failures.items() if CLUSTER not in (url, node)}
        self._failures = others | {node: failure}

    def explain(self, time: float, ttl: float, pauses: Pauses) -> NotRenewed:
        failures, pause = self._failures, pauses.longest(self._sent, time)
        if rejections := {url: it for url, it in failures.items() if it.is_rejected}:
            return NotRenewed.of("rejected", f"a credential was rejected ({_describe(rejections)})")
        if pause >= ttl / 4 or not self.has_attempted:
            pause = pause if self.has_attempted else max(pause, time - self._due_at)
            return NotRenewed.of("paused", f"this process was paused for {pause:.1f} s")
        return NotRenewed.of("unreachable", f"the cluster was unreachable ({_describe(failures) or 'no response'})")


def _describe(failures: dict[str, Failure]) -> str:
    return "; ".join(it.reason if url == CLUSTER else f"{url}: {it.reason}" for url, it in failures.items())
