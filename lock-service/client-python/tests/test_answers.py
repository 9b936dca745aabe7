"""The client believes only answers to its own requests, and no more than they say."""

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
from test_retries import GRANT, LEASE, Nodes, Request, complete

OTHER = "0" * 32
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

    def test_acquire_repeats_after_a_foreign_answer(self) -> None:
        for foreign in (
            {**GRANT, "lease_id": OTHER},
            {**GRANT, "request_id": OTHER},
            {**GRANT, "locks": [{"lock": "b", "token": 7}]},
            {"code": "lease_ended", "lease_id": OTHER},
            {"result": "cancelled", "position": "1.0"},
        ):
            with self.subTest(foreign):
                nodes = self.in_turn((200, foreign), TAKEN)
                with self.assertRaises(palisade.LockHeld):
                    self.client(nodes).lock("a", timeout=0).acquire()
                first, second = nodes.bodies("/v1/acquire")[:2]
                self.assertEqual(first, second)
                self.assertGreaterEqual(nodes.connections, 2)

    def test_one_of_believes_only_one_lock_of_its_list(self) -> None:
        for names in ("c", "ab", ""):
            grant = {**GRANT, "locks": [{"lock": name, "token": 7} for name in names]}
            with self.subTest(names), self.assertRaises(palisade.LockHeld):
                self.client(self.in_turn((200, grant), TAKEN)).lock(one_of=["a", "b"], timeout=0).acquire()

    def test_release_repeats_after_a_foreign_answer(self) -> None:
        nodes = self.in_turn((200, GRANT), (200, {**LEASE, "lease_id": OTHER}), (200, LEASE))
        self.client(nodes).lock("a").acquire().release()
        eventually("it is repeated", lambda: len(nodes.bodies("/v1/leases/revoke")) >= 2)

    def test_fence_ignores_the_verdict_on_another_token(self) -> None:
        about = {"lock": "a", "position": "1.0"}
        current, superseded = {"token": 8, "verdict": "current"}, {"token": 7, "verdict": "superseded"}
        nodes = self.in_turn((200, {**about, **current}), (409, {**about, **superseded}))
        self.assertEqual(self.client(nodes).fence("a", 7), "superseded")

    def test_holders_ignores_the_view_of_another_lock(self) -> None:
        other, own = {"lock": "b", "holders": [{"token": 7}]}, {"lock": "a", "holders": []}
        nodes = self.in_turn((200, {**other, "position": "1.0"}), (200, {**own, "position": "1.0"}))
        self.assertEqual(self.client(nodes).holders("a"), [])

    def test_acquire_skips_interim_responses(self) -> None:
        nodes = self.in_turn((200, GRANT, 103, 100))
        with palisade.Client(nodes.urls).lock("a") as lock:
            self.assertEqual(lock.token, 7)

    def test_renewal_ignores_foreign_and_old_answers(self) -> None:
        for foreign in ({"lease_id": OTHER}, {"position": "0.0"}):
            with self.subTest(foreign):
                self.check_ignored(foreign)

    def check_ignored(self, foreign: Request) -> None:
        # A late grant is renewed before `acquire` returns, so the answers change only afterwards.
        answer = {**LONG, "ttl_ms": 100_000}
        nodes = Nodes(self, 1, lambda *_: (200, answer))
        with self.client(nodes).lock("a") as lock:
            answer = {**LONG, **foreign}
            renewals = len(nodes.bodies("/v1/renew"))
            eventually("it is repeated", lambda: len(nodes.bodies("/v1/renew")) >= renewals + 2)
            left = lock.check()
            answer = LONG
            eventually("a true answer counts", lambda: lock.check() > 100)
        self.assertLess(left, 100)

    def test_renewal_without_the_lock_is_a_loss(self) -> None:
        both = [{"lock": "a", "token": 7}, {"lock": "b", "token": 7}]
        for holds in ([], both[:1], [both[0], {"lock": "b", "token": 8}]):
            with self.subTest(holds):
                self.check_loss(both, holds)

    def check_loss(self, before: list[Request], after: list[Request]) -> None:
        renewal = {**LONG, "holds": before}
        nodes = Nodes(self, 1, lambda *_: (200, renewal))
        losses: list[palisade.LockLost] = []
        lock = self.client(nodes).lock("a", "b", lost=losses.append).acquire()
        renewal["holds"] = after
        eventually("the loss is reported", lambda: losses)
        self.assertEqual(nodes.bodies("/v1/leases/revoke"), [], "the program may still use the other lock")
        with self.assertRaisesRegex(palisade.LockLost, "no longer holds"):
            lock.release()
        self.assertEqual(len(losses), 1)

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
