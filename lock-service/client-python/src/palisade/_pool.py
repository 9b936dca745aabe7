"""Which idle connection a request may use."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from ._background import now
from ._call import PARALLEL_REQUESTS
from ._delivery import Delivery, Target
from ._nodes import Address, Node

# How long an idle connection is kept. If it has died in silence, a long request would notice that only at its end.
LONGEST_IDLE, LONGEST_IDLE_BEFORE_WAIT = 60.0, 1.0
# How many idle connections to keep for each node: one for each turn, including the urgent ones.
MAX_IDLE = 2 * PARALLEL_REQUESTS


class Closable(Protocol):
    def close(self) -> None: ...


class Pool[C: Closable]:
    """The idle connections to all nodes. Each change is a single atomic operation, so threads need no mutex."""

    def __init__(self, is_silent: Callable[[C], bool]) -> None:
        """`is_silent` says whether the other side has neither closed an idle connection, nor sent anything."""
        self._is_silent = is_silent
        # Connections, each with its `_generation` and the time of its last use.
        self._idle: dict[tuple[Node, Address], deque[tuple[C, object, float]]] = {}

    def take(self, delivery: Delivery, target: Target) -> tuple[C | None, Callable[[C], None]]:
        """Returns the connection that was used last unless it is useless, and the function that gives one back."""
        pools, generation = self._idle, _generation(delivery)
        if (idle := pools.get(key := (delivery.node, target.address))) is None:
            idle = pools.setdefault(key, deque())

        def give_back(connection: C) -> None:
            if pools is self._idle and len(idle) < MAX_IDLE:
                idle.append((connection, generation, now()))
            else:
                connection.close()

        while entry := _pop(idle):
            connection, age = entry[0], now() - entry[2]
            if delivery.is_long and age >= LONGEST_IDLE_BEFORE_WAIT:
                idle.append(entry)  # Quick requests can still use it.
                break
            if entry[1] == generation and age < LONGEST_IDLE and self._is_silent(connection):
                return connection, give_back
            connection.close()
        return None, give_back

    def close(self) -> None:
        """Closes the idle connections, and the others as soon as their requests have ended."""
        pools, self._idle = self._idle, {}
        for idle in list(pools.values()):
            while entry := _pop(idle):
                entry[0].close()


def _generation(delivery: Delivery) -> object:
    """No connection is reused after its node has failed, or after the CAs that it was verified with have changed."""
    return delivery.node.generation, delivery.route.tls.authorities


def _pop[T](items: deque[T]) -> T | None:
    try:
        return items.pop()
    except IndexError:
        return None
