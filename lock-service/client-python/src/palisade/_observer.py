"""Tells the program's observer and OpenTelemetry of the wait for a lock, and of its hold."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from ._background import Workers, call_safely, now, unfinished, warn
from ._request import Json
from ._trace import end_span, start_span, traceparent_of

Kind = Literal["waiting", "acquired", "failed", "released", "lost"]

# If the observer is behind by this many observations, it hears nothing of further locks until it has caught up.
MAX_BACKLOG = 10_000


@dataclass(frozen=True)
class Observation:
    """What has happened to a lock of this program.

    `acquired` or `failed` follows each `waiting`, and `released` or `lost` follows each `acquired`.

    locks: the names of the locks. With `one_of`, only the granted lock is left from `acquired` on.
    token: the fencing token of the first lock, once it is acquired.
    duration: how long the program has waited (`acquired`, `failed`) or held the lock (`released`, `lost`), in seconds.
    error: the exception, for `failed` and `lost`.
    """

    kind: Kind
    locks: tuple[str, ...]
    token: int | None = None
    duration: float = 0.0
    error: BaseException | None = None


Observer = Callable[[Observation], object]


class _Phase(NamedTuple):
    """A wait, or a hold with its fencing token."""

    began: float
    span: Any
    token: int | None


class Reporter:
    """Reports on one lock object. Several threads may call `end`, and only the first call counts."""

    # Calls the observer. It is known from `begin_wait` on.
    _observations: Workers

    def __init__(self, observer: Observer | None, locks: list[Json]) -> None:
        self._observer = observer
        self._names = tuple(str(lock.get("name")) for lock in locks)
        # Has the current phase, if there is one. Taking it out is atomic.
        self._phase: list[_Phase] = []
        # Names the span of the wait.
        self.traceparent: str | None = None

    @property
    def is_open(self) -> bool:
        return bool(self._phase)

    def begin_wait(self, observations: Workers) -> None:
        self._observations = observations
        if self._observer and len(observations.waiting) >= MAX_BACKLOG:
            warn("the observer is too slow, so the events for this use of %s are dropped", ", ".join(self._names))
            self._observer = None
        span = start_span("palisade.wait", self._attributes(None))
        if span is None and self._observer is None:
            return
        self.traceparent = span and traceparent_of(span)
        self._phase.append(_Phase(now(), span, None))
        self._tell(Observation("waiting", self._names))

    def begin_hold(self, names: tuple[str, ...], token: int) -> None:
        if not self.is_open:
            return
        self._names = names
        hold = _Phase(now(), start_span("palisade.hold", self._attributes(token)), token)
        wait, self._phase[0] = self._phase[0], hold
        self._end_phase(wait, Observation("acquired", self._names, token, hold.began - wait.began))

    def end(self, error: BaseException | None, ended_at: float | None) -> None:
        """Ends the wait as failed. Or ends the hold: as lost if there is an error, and else as released."""
        try:
            phase = self._phase.pop()
        except IndexError:
            return
        kind: Kind = "failed" if phase.token is None else "released" if error is None else "lost"
        self._end_phase(phase, Observation(kind, self._names, phase.token, (ended_at or now()) - phase.began, error))

    def _end_phase(self, phase: _Phase, observation: Observation) -> None:
        self._tell(observation)
        attributes = {**self._attributes(observation.token), "palisade.outcome": observation.kind}
        end_span(phase.span, attributes, observation.error if observation.kind == "lost" else None)

    def _attributes(self, token: int | None) -> dict[str, Any]:
        return {"palisade.locks": self._names, **({} if token is None else {"palisade.fencing_token": token})}

    def _tell(self, observation: Observation) -> None:
        if self._observer is not None:
            unfinished.add(id(observation))
            self._observations.submit(functools.partial(_call, self._observer, observation))


def _call(observer: Observer, observation: Observation) -> None:
    try:
        call_safely("the observer", observer, observation)
    finally:
        unfinished.discard(id(observation))
