"""Tells a program who leads, also while it does not lead itself."""

from __future__ import annotations

import random
from typing import Any, Callable
from urllib.parse import urlencode

from ._answers import Json, lease_id
from ._background import start, warn
from ._cluster import Cluster
from ._errors import Refused, Stopped, Unavailable
from ._keeper import pausables
from ._sockets import Sockets, run_job
from ._watch import Stream


class Follower:
    """Follows the leaders of one election."""

    def __init__(self, cluster: Cluster, name: str, on_leader: Callable[[Any], object]) -> None:
        self._cluster, self._name, self._on_leader = cluster, name, on_leader
        # The ids of the program's own leases. The follower does not report these leases as leaders.
        self.own_leases: set[str] = set()
        self._stream = Stream(cluster, {"lock": name}, None)
        self._leader: Json | None = None

    def add_own_lease(self, secret: str) -> None:
        self.own_leases.add(lease_id(secret))

    def follow_in_background(self) -> None:
        """Runs `follow` in a new thread until `stop`."""
        pausables.add(self)
        self.resume()

    def stop(self) -> None:
        pausables.discard(self)
        self.pause()

    def pause(self) -> None:
        self._stream.stop()

    def resume(self) -> None:
        self.pause()
        stream = self._stream = Stream(self._cluster, {"lock": self._name}, None)
        if self in pausables:
            start(lambda: run_job(self.follow(self._cluster.local.background, stream)))

    async def follow(self, sockets: Sockets, stream: Stream | None = None) -> None:
        """Calls the program whenever another process has become the leader, or nobody leads any more."""
        stream = stream or self._stream
        seen: str | None = None
        try:
            while not stream.is_over:
                try:
                    reply = await self._cluster.call(sockets, f"/v1/locks?{urlencode({'name': self._name})}")
                    if stream.is_over:
                        return
                    newest = next(iter(reply["holders"]), None)
                    if (newest and newest["token"]) != (self._leader and self._leader["token"]):
                        self._leader = newest
                        if newest is None or newest["lease_id"] not in self.own_leases:
                            self._on_leader(newest)
                    seen, _ = await stream.next(sockets, seen or reply["position"])
                except Stopped:
                    return
                except (Refused, Unavailable) as error:
                    if isinstance(error, Refused) and error.code != "position_gone":
                        warn("cannot tell who leads %s: %s", self._name, error)
                        return
                    seen = None
                    await sockets.sleep(random.random())
        finally:
            stream.close()
