"""The parts of `lead` that both clients share: when to campaign again, and who leads."""

from __future__ import annotations

import asyncio
import functools
import os
import random
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

from ._arguments import check_query
from ._background import log, now, start, warn
from ._cluster import Cluster
from ._errors import LockLost, Refused, Unavailable
from ._keeper import pausables
from ._lease import Lease
from ._request import Json, Request, lease_id
from ._watch import AsyncEvents, Events, Stream


def view_request(name: str) -> Request:
    check_query(name=name)
    return Request(f"/v1/locks?{urlencode({'name': name})}")


class Candidacy:
    """One call of `lead`. Each of its terms has a new lease."""

    def __init__(self, follower: Follower) -> None:
        self._follower, self._since, self._process = follower, now(), os.getpid()
        self.is_active = True

    def adopt(self, lease: Lease) -> None:
        lease.on_secret, lease.since = self._follower.add_own_lease, self._since
        lease.is_campaigning = lambda: self.is_active

    def continues_after(self, lease: Lease, error: BaseException) -> bool:
        """Whether to campaign again because the leadership was lost. If so, logs the work's failure."""
        # In a child that the work has forked, every lock of the parent counts as lost.
        if not (lease.tokens and lease.is_lost and self._process == os.getpid()) or _masks_exit(error):
            return False
        failure = error.__cause__ if isinstance(error, LockLost) else error
        if failure is not None and not isinstance(failure, LockLost):
            log.warning("%s: the work failed after the leadership was lost", lease.options.names, exc_info=failure)
        return True


def _masks_exit(error: BaseException | None) -> bool:
    """Whether the work's clean-up raised the error after Ctrl-C or `sys.exit`."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, (KeyboardInterrupt, SystemExit)):
            return True
        seen.add(id(error))
        error = error.__context__
    return False


class Follower:
    """Follows the leaders of one election. It reads the lock again after each of its events."""

    def __init__(self, cluster: Cluster, name: str, on_leader: Callable[[Any], object]) -> None:
        self._cluster, self._name, self._on_leader = cluster, name, on_leader
        # The ids of the program's own leases. The follower does not report these leases as leaders.
        self.own_leases: set[str] = set()
        self._events: Events | None = None
        self._leader: Json | None = None

    def add_own_lease(self, secret: str) -> None:
        self.own_leases.add(lease_id(secret))

    def follow_in_background(self) -> None:
        """Follows in a new thread until `stop`."""
        pausables.add(self)
        self.resume()

    def stop(self) -> None:
        pausables.discard(self)
        self.pause()

    def pause(self) -> None:
        if self._events is not None:
            self._events.close()

    def resume(self) -> None:
        self.pause()
        stream = Stream({"lock": self._name}, None)
        events = self._events = Events(lambda: self._cluster.local.background, stream)
        if self in pausables and not start(functools.partial(self._follow, stream, events)):
            warn("cannot start the thread that calls on_leader for %s", self._name)

    def _follow(self, stream: Stream, events: Events) -> None:
        try:
            while not stream.is_over:
                try:
                    self._record_view(stream, self._cluster.local.background.call(view_request(self._name)))
                    next(events, None)
                except (Refused, Unavailable) as error:
                    time.sleep(self._pause_after(stream, error))
        finally:
            events.close()

    async def follow_in_task(self) -> None:
        """Follows until it is cancelled."""
        stream = Stream({"lock": self._name}, None)
        events = AsyncEvents(self._cluster.tasks, stream)
        try:
            while not stream.is_over:
                try:
                    self._record_view(stream, await self._cluster.tasks().call(view_request(self._name)))
                    await events.__anext__()
                except (Refused, Unavailable) as error:
                    await asyncio.sleep(self._pause_after(stream, error))
        finally:
            await events.aclose()

    def _record_view(self, stream: Stream, view: Json) -> None:
        """Calls the program if another process has become the leader, or nobody leads any more."""
        stream.position = stream.position or view["position"]
        newest = next(iter(view["holders"]), None)
        if not stream.is_over and (newest and newest["token"]) != (self._leader and self._leader["token"]):
            self._leader = newest
            if newest is None or newest["lease_id"] not in self.own_leases:
                self._on_leader(newest)

    def _pause_after(self, stream: Stream, error: Refused | Unavailable) -> float:
        if not isinstance(error, Unavailable) and error.code != "position_gone":
            warn("cannot determine the leader of %s: %s", self._name, error)
            stream.is_over = True
            return 0.0
        stream.position = None
        return random.random()
