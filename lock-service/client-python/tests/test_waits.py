"""The first request of a wait, which is sent before the client knows whether its lock is free."""

from __future__ import annotations

import tempfile
import time
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE
from palisade import _call, _threads
from test_retries import GRANT, STILL_WAITING, Nodes, Request


class FirstPoll(unittest.TestCase):
    def test_it_allows_for_a_slow_network(self) -> None:
        def answer(_: int, path: str, __: Request) -> Any:
            node_limit = nodes.timeouts_ms[-1] / 1000
            if path != "/v1/acquire" or node_limit > 20:  # Only later polls are so long.
                return 200, GRANT
            time.sleep(1.25 * node_limit)
            return STILL_WAITING

        nodes = Nodes(self, 1, answer)
        palisade.Client(nodes.urls, timeout=20).lock("a", ttl=600).acquire().release()

    def test_time_in_the_queue_of_a_burst_counts_against_the_timeout(self) -> None:
        def take_late(*_: object) -> None:
            time.sleep(0.5)

        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
        with mock.patch.object(_threads.Turns, "take", take_late):
            palisade.Client(nodes.urls, timeout=PATIENCE).lock("a", timeout=30).acquire().release()
        self.assertLessEqual(nodes.bodies("/v1/acquire")[0]["wait_ms"], 29_500)

    def test_it_keeps_its_place_if_the_nodes_get_a_new_access_token_first(self) -> None:
        def answer(*_: object) -> Any:
            if nodes.authorizations[-1] == "Bearer new":
                return 200, GRANT
            if len(nodes.requests) > 1:
                file.write_text("new")
            time.sleep(1)
            return 401, {"code": "unauthenticated"}

        file, nodes = Path(self.enterContext(tempfile.TemporaryDirectory()), "token"), Nodes(self, 1, answer)
        file.write_text("old")
        with mock.patch.object(_call, "ATTEMPT", PATIENCE):
            palisade.Client(nodes.urls, token=file, timeout=PATIENCE).lock("a", ttl=600).acquire().release()
        self.assertEqual(len({body["request_id"] for body in nodes.bodies("/v1/acquire")}), 1)
