"""The client believes no more than the answers say. tests/clients/protocol has the cases with foreign answers."""

from __future__ import annotations

import contextlib
import gc
import threading
import time
import unittest
from typing import Any

import palisade
from cluster import PATIENCE, eventually
from palisade import _keeper
from test_retries import GRANT, Nodes, Request, complete

TAKEN = 409, {"code": "lock_held", "detail": "taken"}
# A grant whose first renewal is due soon, and whose deadline no test reaches.
LONG = {**GRANT, "ttl_ms": 600_000, "renew_after_ms": 300}


def is_try(path: str, body: Request) -> bool:
    return path == "/v1/acquire" and not body["wait_ms"]


class Answers(unittest.TestCase):
    def client(self, nodes: Nodes) -> palisade.Client:
        return palisade.Client(nodes.urls, timeout=PATIENCE)

    def in_turn(self, *answers: Any) -> Nodes:
        """A node that gives these answers, and then repeats the last."""
        left = list(answers)
        return Nodes(self, 1, lambda *_: left.pop(0) if len(left) > 1 else left[0])

    def test_acquire_counts_with_the_remaining_time(self) -> None:
        nodes = self.in_turn((200, {**GRANT, "ttl_ms": 600_000, "renew_after_ms": 200_000, "remaining_ms": 500_000}))
        with self.client(nodes).lock("a", ttl=600) as lock:
            self.assertLess(lock.check(), 500)

    def test_acquire_counts_with_the_ttl_of_the_grant(self) -> None:
        nodes = self.in_turn(TAKEN, (200, {"ttl_ms": 600_000, "renew_after_ms": 200_000}), (200, GRANT))
        with self.client(nodes).lock("a", ttl=600) as lock:
            self.assertLess(lock.check(), 15)

    def test_acquire_refuses_an_old_grant_that_has_ended(self) -> None:
        def answer(_: int, path: str, body: Request) -> Any:
            if path == "/v1/acquire" and body["wait_ms"]:
                eventually("a new lease is renewed", lambda: len(nodes.bodies("/v1/renew")) >= 2)
            return TAKEN if is_try(path, body) else (200, {**LONG, "holds": []})

        nodes = Nodes(self, 1, answer)
        with self.assertRaisesRegex(palisade.Unavailable, "no longer holds"):
            self.client(nodes).lock("a").acquire()

    def test_renewal_from_before_the_grant_is_no_loss(self) -> None:
        is_renewing, is_held = threading.Event(), threading.Event()

        def answer(_: int, path: str, body: Request) -> Any:
            if path == "/v1/renew" and not is_renewing.is_set():
                early = complete(path, body, {**LONG, "holds": []})
                is_renewing.set()
                is_held.wait(PATIENCE)
                return 200, early
            if path == "/v1/acquire" and body["wait_ms"]:
                is_renewing.wait(PATIENCE)
            return TAKEN if is_try(path, body) else (200, LONG)

        nodes = Nodes(self, 1, answer)
        with self.client(nodes).lock("a") as lock:
            is_held.set()
            eventually("it is renewed", lambda: len(nodes.bodies("/v1/renew")) >= 4)
            self.assertTrue(lock.held)

    def test_enter_keeps_the_lock_of_a_dropped_exit_stack(self) -> None:
        nodes = self.in_turn((200, LONG))
        lease = contextlib.ExitStack().enter_context(self.client(nodes).lock("a"))._lease
        self.addCleanup(lease._stop_renewals)
        gc.collect()
        renewals = len(nodes.requests)
        eventually("time passes", lambda: len(nodes.requests) >= renewals + 3 or nodes.bodies("/v1/leases/revoke"))
        self.assertEqual(nodes.bodies("/v1/leases/revoke"), [])

    def test_maximum_hold_leaves_the_stop_time_after_a_pause(self) -> None:
        nodes = self.in_turn((200, GRANT))
        lock = self.client(nodes).lock("a", maximum_hold=0.5, stop_time=1).acquire()
        paused_until = time.monotonic() + 1.5
        _keeper._pause()
        time.sleep(1.5)
        _keeper._resume()
        eventually("it is freed", lambda: nodes.bodies("/v1/leases/revoke"))
        self.assertGreaterEqual(time.monotonic(), paused_until + 1)
        self.assertFalse(lock.held)


if __name__ == "__main__":
    unittest.main()
