"""The observer must not disturb the locks. test_testing.py shows what it hears."""

from __future__ import annotations

import asyncio
import threading
import unittest
from unittest import mock

from cluster import PATIENCE, SHORT_TTL, eventually
from palisade import _observer
from palisade.testing import FakeCluster


class Observers(unittest.TestCase):
    def setUp(self):
        self.cluster, self.seen, self.go_on = FakeCluster(), [], threading.Event()
        self.addCleanup(self.go_on.set)

    def hang(self, observation):
        self.go_on.wait(2 * PATIENCE)
        self.seen.append((observation.kind, *observation.locks))

    def test_observer_that_hangs_delays_no_renewal_and_no_loss(self):
        async def main():
            client = self.cluster.async_client(observer=self.hang)
            async with client.lock("kept", ttl=SHORT_TTL) as kept:
                losses = asyncio.Queue()
                lost = await client.lock("lost", lost=losses.put_nowait).acquire()
                self.cluster.lose("lost")
                await asyncio.wait_for(losses.get(), PATIENCE)
                self.assertFalse(lost.held)
                first = kept._lease.deadline
                eventually("it is renewed", lambda: kept._lease.deadline > first)

        asyncio.run(main())
        self.assertEqual(self.seen, [])
        self.go_on.set()
        eventually("it catches up", lambda: self.seen[4:] == [("lost", "lost"), ("released", "kept")])

    def test_observer_that_is_far_behind_misses_whole_locks(self):
        client = self.cluster.client(observer=self.hang)
        with mock.patch.object(_observer, "MAX_BACKLOG", 2), self.assertLogs("palisade", "WARNING") as logs:
            for name in "ab":
                client.lock(name).acquire().release()
            eventually("it is logged", lambda: "too slow" in str(logs.output))
        self.go_on.set()
        eventually("it has heard of the first", lambda: len(self.seen) >= 3)
        client.lock("c").acquire().release()
        eventually("it catches up", lambda: ("released", "c") in self.seen)
        self.assertEqual("".join(name for _, name in self.seen), "aaaccc")

    def test_observer_is_called_if_no_thread_can_start(self):
        lock = self.cluster.client(observer=lambda observation: self.seen.append(observation.kind)).lock("a").acquire()
        eventually("it has heard both", lambda: len(self.seen) == 2)
        with mock.patch("_thread.start_new_thread", side_effect=RuntimeError("can't create new thread")):
            lock.release()
            eventually("it has heard of the release", lambda: self.seen[2:] == ["released"])

    def test_cancelled_wait_is_observed_as_failed(self):
        async def main():
            with self.assertRaises(TimeoutError):
                await asyncio.wait_for(self.cluster.async_client(observer=self.seen.append).lock("a").acquire(), 1)

        self.cluster.hold("a")
        asyncio.run(main())
        eventually("it has heard both", lambda: len(self.seen) == 2)
        self.assertEqual((self.seen[1].kind, type(self.seen[1].error)), ("failed", asyncio.CancelledError))


if __name__ == "__main__":
    unittest.main()
