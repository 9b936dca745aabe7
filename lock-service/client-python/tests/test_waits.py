"""The first request of a wait, which is sent before the client knows whether its lock is free."""

from __future__ import annotations

import tempfile
import time
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE, eventually
from palisade import _acquisition, _call, _threads
from test_retries import GRANT, LEASE, STILL_WAITING, Nodes, Request

UNAUTHENTICATED = 401, {"code": "unauthenticated"}
HELD = 409, {"code": "lock_held", "detail": "the lock is held"}
LIMIT_REACHED = 503, {"code": "limit_reached", "retryable": True, "outcome": "not_applied", "retry_after_ms": 5000}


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


class AccessTokens(unittest.TestCase):
    def setUp(self) -> None:
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory()), "token")
        self.file.write_text("old")
        self.enterContext(mock.patch.object(_call, "ATTEMPT", PATIENCE))

    def client(self, nodes: Nodes) -> palisade.Client:
        return palisade.Client(nodes.urls, token=self.file, timeout=PATIENCE)

    def test_first_poll_keeps_its_place_if_the_nodes_get_a_new_token_first(self) -> None:
        def answer(*_: object) -> Any:
            if nodes.authorizations[-1] == "Bearer new":
                return 200, GRANT
            if len(nodes.requests) > 2:
                self.file.write_text("new")
            return UNAUTHENTICATED if len(nodes.requests) > 1 else None

        nodes = Nodes(self, 1, answer)
        self.client(nodes).lock("a", ttl=600).acquire().release()
        self.assertEqual(len({body["request_id"] for body in nodes.bodies("/v1/acquire")}), 1)

    def test_first_poll_without_a_response_is_cancelled_after_later_refusals(self) -> None:
        def answer(_: int, path: str, __: Request) -> Any:
            if path != "/v1/acquire":
                return 200, LEASE
            if len(nodes.requests) == 1:
                return None
            time.sleep(0.3)
            return UNAUTHENTICATED if len(nodes.requests) == 2 else (403, {"code": "forbidden"})

        nodes = Nodes(self, 1, answer)
        with self.assertRaisesRegex(palisade.Refused, "forbidden") as caught:
            self.client(nodes).lock("a", ttl=600).acquire()
        self.assertTrue(caught.exception.maybe_applied)
        cancel = eventually("it is cancelled", lambda: nodes.bodies("/v1/cancel"))[0]
        self.assertEqual(cancel["request_id"], nodes.bodies("/v1/acquire")[0]["request_id"])

    def test_first_poll_keeps_its_place_if_its_token_is_replaced_while_it_waits(self) -> None:
        def answer(*_: object) -> Any:
            if nodes.authorizations[-1] == "Bearer new":
                return 200, GRANT
            if len(nodes.requests) > 1:
                self.file.write_text("new")
            time.sleep(1)
            return UNAUTHENTICATED

        nodes = Nodes(self, 1, answer)
        self.client(nodes).lock("a", ttl=600).acquire().release()
        self.assertEqual(len({body["request_id"] for body in nodes.bodies("/v1/acquire")}), 1)

    def test_slow_rejection_of_a_wrong_token_is_not_retried_for_a_whole_ttl(self) -> None:
        def answer(*_: object) -> Any:
            time.sleep(0.3)
            return UNAUTHENTICATED if len(nodes.requests) < 4 else (200, GRANT)

        nodes = Nodes(self, 1, answer)
        self.enterContext(mock.patch.object(_acquisition, "TOKEN_RETRY_TIME", 0.5))
        self.assertRaisesRegex(palisade.Refused, "unauthenticated", self.client(nodes).lock("a", ttl=600).acquire)

    def test_rejected_waiter_gives_up_at_its_timeout(self) -> None:
        def answer(*_: object) -> Any:
            if len(nodes.requests) == 1:
                return STILL_WAITING
            return UNAUTHENTICATED if len(nodes.requests) < 6 else (200, GRANT)

        nodes = Nodes(self, 1, answer)
        lock = self.client(nodes).lock("a", ttl=600, timeout=1)
        self.assertRaisesRegex(palisade.Refused, "unauthenticated", lock.acquire)


class Reasons(unittest.TestCase):
    def test_wait_outlasts_a_full_queue(self) -> None:
        def answer(_: int, path: str, body: Request) -> Any:
            if body.get("wait_ms") == 0:
                return HELD
            return LIMIT_REACHED if len(nodes.requests) == 1 else (200, GRANT)

        nodes = Nodes(self, 1, answer)
        palisade.Client(nodes.urls).lock("a").acquire().release()

    def test_wait_at_a_full_queue_ends_as_held_even_after_a_lost_response(self) -> None:
        def answer(_: int, path: str, body: Request) -> Any:
            if path != "/v1/acquire":
                return 200, LEASE
            if len(nodes.requests) == 1:
                return None
            return LIMIT_REACHED if body["wait_ms"] else HELD

        nodes = Nodes(self, 1, answer)
        self.assertRaises(palisade.LockHeld, palisade.Client(nodes.urls).lock("a", timeout=2).acquire)
        self.assertTrue(nodes.bodies("/v1/cancel"))
        self.assertLess(len(nodes.bodies("/v1/acquire")), 10)

    def test_limit_that_also_rejects_a_free_lock_ends_the_wait(self) -> None:
        nodes = Nodes(self, 1, lambda *_: LIMIT_REACHED)
        self.assertRaisesRegex(palisade.Refused, "limit_reached", palisade.Client(nodes.urls).lock("a").acquire)

    def test_lease_that_ends_late_in_the_wait_after_a_restore_means_unavailable(self) -> None:
        def answer(_: int, __: str, body: Request) -> Any:
            return 409, {"code": "lease_ended" if body["wait_ms"] else "held_back", "detail": "no lock yet"}

        lock = palisade.Client(Nodes(self, 1, answer).urls).lock("a", timeout=0.5)
        self.assertRaisesRegex(palisade.Unavailable, "held_back", lock.acquire)


class Jobs(unittest.TestCase):
    def test_job_costs_a_start_and_a_finish(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
        with mock.patch.object(_call, "ATTEMPT", PATIENCE), palisade.Client(nodes.urls, timeout=PATIENCE) as client:
            self.assertTrue(client.once("a", "v1", lambda _: None))
        self.assertEqual([path for _, path, _ in nodes.requests], ["/v1/start", "/v1/finish"])
