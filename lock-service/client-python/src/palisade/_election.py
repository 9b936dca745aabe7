"""Tells a program who leads, also while it does not lead itself."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable
from typing import Any, Callable
from urllib.parse import urlencode

from ._answers import lease_id
from ._background import warn
from ._cluster import Cluster
from ._connection import CHECK_INTERVAL, Json
from ._errors import Refused, Unavailable
from ._http import Sockets
from ._watch import Stream


class Follower:
    """Follows the leaders of one election."""

    def __init__(self, cluster: Cluster, name: str, on_leader: Callable[[Any], Awaitable[object]]) -> None:
        self._cluster, self._name, self._on_leader = cluster, name, on_leader
        # The ids of the program's own leases. The follower does not report these leases as leaders.
        self.own_leases: set[str] = set()
        # Set this to end `follow_in_background`.
        self.is_over = False

    def add_own_lease(self, secret: str) -> None:
        self.own_leases.add(lease_id(secret))

    async def follow_in_background(self) -> None:
        """Runs `follow` in the background thread until `is_over` is set."""
        following = asyncio.ensure_future(self.follow(self._cluster.tasks()))
        while not self.is_over:
            await asyncio.sleep(CHECK_INTERVAL)
        following.cancel()

    async def follow(self, sockets: Sockets) -> None:
        """Calls the program whenever another process has become the leader, or nobody leads any more."""
        stream = Stream(self._cluster, {"lock": self._name}, None)
        leader: Json | None = None
        seen: str | None = None
        try:
            while True:
                try:
                    reply = await self._cluster.call(sockets, f"/v1/locks?{urlencode({'name': self._name})}")
                    if self.is_over:
                        return
                    newest = next(iter(reply["holders"]), None)
                    if (newest and newest["token"]) != (leader and leader["token"]):
                        leader = newest
                        if newest is None or newest["lease_id"] not in self.own_leases:
                            await self._on_leader(newest)
                    seen, _ = await stream.next(sockets, seen or reply["position"])
                except (Refused, Unavailable) as error:
                    if isinstance(error, Refused) and error.code != "position_gone":
                        warn("cannot tell who leads %s: %s", self._name, error)
                        return
                    seen = None
                    await sockets.sleep(random.random())
        finally:
            stream.close()
