"""Tests with scripted nodes that hang. A program must notice nothing but a delay of a second or two."""

from __future__ import annotations

import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE
from palisade import _call
from test_retries import Nodes, Request

TASKS = 300
# On a busy machine, hundreds of calls can take longer than the default TTL.
LEASE = {"ttl_ms": 1_800_000, "renew_after_ms": 600_000}
GRANT = {**LEASE, "granted": True}


class Outages(unittest.TestCase):
    def setUp(self) -> None:
        # Nodes that hang wait for this event.
        self.end = threading.Event()
        self.addCleanup(self.end.set)

    def hang(self) -> None:
        self.end.wait(10 * PATIENCE)

    def test_a_hung_node_costs_many_calls_a_second_together(self) -> None:
        def answer(node: int, path: str, _: Request) -> Any:
            if node == 0:
                self.hang()
            return 200, GRANT

        nodes = Nodes(self, 3, answer)
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        client._cluster.nodes._preferred = 0

        def take(_: int) -> None:
            client.lock("a").acquire().release()

        begin = time.monotonic()
        with ThreadPoolExecutor(TASKS) as threads:
            list(threads.map(take, range(TASKS)))
        took = time.monotonic() - begin
        self.assertLess(took, 3 * PATIENCE)
        # Expect the requests that were already running, and after them at most one attempt every half second.
        asked = [node for node, *_ in nodes.requests].count(0)
        self.assertLess(asked, 60 + 2 * took)

    def test_many_threads_share_few_connections(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        # An attempt that times out closes its connection, and a busy machine must not cause that.
        patience = mock.patch.object(_call, "ATTEMPT", PATIENCE)
        with patience, mock.patch("palisade._lease.LONGEST_RELEASE", PATIENCE), ThreadPoolExecutor(TASKS) as threads:
            list(threads.map(lambda _: client.lock("a").acquire().release(), range(2 * TASKS)))
        self.assertLessEqual(nodes.connections, 64)

    def test_a_client_recovers_at_once_after_an_outage(self) -> None:
        """The retry budget must not keep calls waiting that a node would answer."""
        is_back = threading.Event()
        no_leader = {"code": "no_leader", "retryable": True, "outcome": "not_applied", "detail": "no leader"}
        nodes = Nodes(self, 3, lambda *_: (200, GRANT) if is_back.is_set() else (503, no_leader))
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        with ThreadPoolExecutor(TASKS) as threads:
            calls = [threads.submit(client.lock("a").acquire) for _ in range(TASKS)]
            time.sleep(2)
            is_back.set()
            begin = time.monotonic()
            locks = [call.result() for call in calls]
            self.assertLess(time.monotonic() - begin, PATIENCE)
            list(threads.map(lambda lock: lock.release(), locks))


if __name__ == "__main__":
    unittest.main()
