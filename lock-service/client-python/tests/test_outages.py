"""Tests with scripted nodes that hang. A program must notice nothing but a delay of a second or two."""

from __future__ import annotations

import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import palisade
from cluster import PATIENCE
from palisade import _call, _delivery
from test_retries import Nodes

TASKS = 300
# On a busy machine, hundreds of calls can take longer than the default TTL.
LEASE = {"ttl_ms": 1_800_000, "renew_after_ms": 600_000}
GRANT = {**LEASE, "granted": True}


class Outages(unittest.TestCase):
    def setUp(self) -> None:
        # A busy machine must not make an acquire look queued, because it would then give up its turn.
        self.enterContext(mock.patch.object(_delivery, "QUEUED_AFTER", PATIENCE))

    def test_many_threads_share_few_connections(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        # An attempt that times out closes its connection, and a busy machine must not cause that.
        patience = mock.patch.object(_call, "ATTEMPT", PATIENCE)
        with patience, mock.patch("palisade._lease.LONGEST_RELEASE", PATIENCE), ThreadPoolExecutor(TASKS) as threads:
            list(threads.map(lambda _: client.lock("a").acquire().release(), range(2 * TASKS)))
        self.assertLessEqual(nodes.connections, 64)

    def test_connections_are_kept_when_all_turns_end_at_once(self) -> None:
        def answer(*_: object) -> tuple[int, object]:
            if is_full:
                all_turns.wait(PATIENCE)
            return 200, GRANT

        all_turns, is_full = threading.Barrier(2 * _call.PARALLEL_REQUESTS), False
        nodes = Nodes(self, 1, answer)
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        locks = [client.lock("a").acquire() for _ in range(_call.PARALLEL_REQUESTS)]
        patience, is_full = mock.patch.object(_call, "ATTEMPT", PATIENCE), True
        with patience, mock.patch("palisade._lease.LONGEST_RELEASE", PATIENCE), ThreadPoolExecutor(TASKS) as threads:
            for _ in range(2):
                releases = threads.map(palisade.Lock.release, locks)
                locks = list(threads.map(lambda _: client.lock("a").acquire(), locks))
                list(releases)
        is_full = False
        self.assertEqual(nodes.connections, all_turns.parties)
        for lock in locks:
            lock.release()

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
