"""The loop that renews all locks of a client. tests/clients/protocol has the cases with wrong answers."""

from __future__ import annotations

import contextlib
import gc
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE, eventually
from palisade import _call, _keeper, _renewal
from palisade._lease import Lease
from palisade.testing import FakeCluster
from test_retries import GRANT, LEASE, Nodes, Request

LONG = {**GRANT, "ttl_ms": 600_000, "renew_after_ms": 200_000}


def leases_of(body: Request) -> list[str]:
    return body.get("leases") or [body["lease"]]


def make_due(*locks: palisade.Lock) -> None:
    """Lets the last lock become due, when the others are half due."""
    for lock in locks:
        lock._lease.may_renew_at = 0
    locks[-1]._lease.renew_at = 0


class Renewals(unittest.TestCase):
    def hold(self, client: palisade.Client, *names: str, **options: Any) -> palisade.Lock:
        lock = client.lock(*names, **{"ttl": 600, **options}).acquire()
        self.addCleanup(lock._lease.forget_secret)
        return lock

    def test_a_request_has_a_limited_number_of_leases_and_none_that_is_new(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, LONG))
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        *locks, new = (self.hold(client, "a") for _ in range(6))
        with mock.patch.object(_renewal, "MAX_LEASES", 3):
            make_due(*locks)
            eventually("all are renewed", lambda: min(lock._lease.deadline for lock in locks) > new._lease.deadline)
        self.assertEqual({len(leases_of(body)) for body in nodes.bodies("/v1/renew")}, {3, 2})

    def test_full_requests_that_are_due_together_get_longer_attempts(self) -> None:
        client = palisade.Client(Nodes(self, 1, lambda *_: (200, LONG)).urls, timeout=PATIENCE)
        ticket = self.hold(client, "a", ttl=15)._lease.begin_renewal()
        for leases, held_bytes, seconds in ((2_047, 70, 1), (3_072, 70, 3), (6, 1 << 19, 3), (10_000, 70, 5)):
            ticket.lease.held_bytes = held_bytes
            full_requests = _renewal.count_full_requests([[ticket] * leases])
            self.assertEqual(_renewal.Renewal([ticket], full_requests).request.attempt, seconds)
        urgent = ticket._replace(until=_call.now() + 4)
        self.assertLessEqual(_renewal.Renewal([urgent], 9).request.attempt, 2)

    def test_a_retry_leaves_out_a_lock_that_was_released(self) -> None:
        def answer(_: int, path: str, body: Request) -> Any:
            if "leases" in body:
                released.release()
                return None
            return 200, LONG

        client = palisade.Client(Nodes(self, 1, answer).urls, timeout=PATIENCE)
        kept, released = self.hold(client, "a"), self.hold(client, "a")
        first = released._lease.deadline
        make_due(kept, released)
        eventually("the other is renewed", lambda: kept._lease.deadline > first)

    def test_a_lock_that_no_thread_can_renew_is_logged(self) -> None:
        client = palisade.Client(Nodes(self, 1, lambda *_: (200, LONG)).urls, timeout=PATIENCE)
        with mock.patch("sys.is_finalizing", return_value=True), self.assertLogs("palisade") as logs:
            self.hold(client, "a")
        self.assertIn("a will not be renewed", "".join(logs.output))

    def test_a_long_wait_for_ones_own_lock_is_logged(self) -> None:
        def release() -> None:
            try:
                eventually("it is logged", lambda: "waits for mine, which it has acquired" in "".join(logs.output))
            finally:
                first.release()

        client = FakeCluster().client(timeout=PATIENCE)
        first = self.hold(client, "mine")
        with mock.patch("palisade._acquisition.LONG_WAIT_FOR_ONESELF", 0), self.assertLogs("palisade") as logs:
            with ThreadPoolExecutor() as pool:
                released = pool.submit(release)
                client.lock("mine", ttl=600).acquire().release()
                released.result()
        self.assertEqual(sum("waits for mine" in line for line in logs.output), 1)

    def test_a_cycle_does_not_check_the_other_locks(self) -> None:
        client, checks = FakeCluster().client(timeout=PATIENCE), []
        held, began = self.hold(client, "held"), _call.now()
        with mock.patch.object(held._lease, "poll", lambda at: checks.append(at) or Lease.poll(held._lease, at)):
            for _ in range(200):
                client.lock("a", ttl=600).acquire().release()
        self.assertLess(len(checks), 5 + _call.now() - began)

    def test_the_loop_runs_only_while_there_are_locks(self) -> None:
        client = FakeCluster().client(timeout=PATIENCE)
        is_running = client._cluster.local.keeper._thread.is_running
        for _ in range(2):
            with client.lock("a", ttl=600):
                eventually("it runs", is_running)
            eventually("it has ended", lambda: not is_running())

    def test_enter_keeps_the_lock_of_a_dropped_exit_stack(self) -> None:
        # The first renewal is due soon.
        nodes = Nodes(self, 1, lambda *_: (200, {**GRANT, "ttl_ms": 30_000, "renew_after_ms": 1_500}))
        client = palisade.Client(nodes.urls, timeout=PATIENCE)
        lease = contextlib.ExitStack().enter_context(client.lock("a"))._lease
        self.addCleanup(lease._stop_renewals)
        gc.collect()
        renewals = len(nodes.requests)
        eventually("time passes", lambda: len(nodes.requests) >= renewals + 3 or nodes.bodies("/v1/leases/revoke"))
        self.assertEqual(nodes.bodies("/v1/leases/revoke"), [])

    def test_maximum_hold_leaves_the_stop_time_after_a_pause(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
        lock = palisade.Client(nodes.urls, timeout=PATIENCE).lock("a", maximum_hold=0.5, stop_time=1).acquire()
        paused_until = time.monotonic() + 1.5
        _keeper._pause()
        time.sleep(1.5)
        _keeper._resume()
        eventually("it is freed", lambda: nodes.bodies("/v1/leases/revoke"))
        self.assertGreaterEqual(time.monotonic(), paused_until + 1)
        self.assertFalse(lock.held)


class Values(unittest.TestCase):
    def test_a_refusal_says_whether_a_value_may_have_changed(self) -> None:
        refusal = 403, {"code": "permission_denied", "detail": "no"}
        for updates, expected in (([refusal], False), ([None, refusal], True), ([(200, LEASE), refusal], True)):
            nodes = Nodes(self, 1, lambda _, path, __, left=updates: left.pop(0) if "update" in path else (200, LONG))
            with palisade.Client(nodes.urls, timeout=PATIENCE).lock("a", "b", ttl=600) as lock:
                with self.assertRaises(palisade.Refused) as refused:
                    lock.set_value("1")
            self.assertEqual(refused.exception.maybe_applied, expected)


if __name__ == "__main__":
    unittest.main()
