"""When a lease ends. tests/clients/protocol has the cases with wrong answers."""

from __future__ import annotations

import contextlib
import gc
import time
import unittest

import palisade
from cluster import PATIENCE, eventually
from palisade import _keeper
from test_retries import GRANT, Nodes

# A grant whose first renewal is due soon.
LONG = {**GRANT, "ttl_ms": 30_000, "renew_after_ms": 1_500}


class Answers(unittest.TestCase):
    def client(self, nodes: Nodes) -> palisade.Client:
        return palisade.Client(nodes.urls, timeout=PATIENCE)

    def test_enter_keeps_the_lock_of_a_dropped_exit_stack(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, LONG))
        lease = contextlib.ExitStack().enter_context(self.client(nodes).lock("a"))._lease
        self.addCleanup(lease._stop_renewals)
        gc.collect()
        renewals = len(nodes.requests)
        eventually("time passes", lambda: len(nodes.requests) >= renewals + 3 or nodes.bodies("/v1/leases/revoke"))
        self.assertEqual(nodes.bodies("/v1/leases/revoke"), [])

    def test_maximum_hold_leaves_the_stop_time_after_a_pause(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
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
