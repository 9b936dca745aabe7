"""`palisade.testing`. The same tests run against the fake and against a real node, so the two agree."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import threading
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import palisade
from cluster import PATIENCE, SHORT_TTL, eventually, get
from palisade.testing import FakeCluster, TestNode, _node

EXAMPLES = Path(__file__).parents[1] / "examples"
node: TestNode


def setUpModule():
    global node
    node = TestNode()
    unittest.addModuleCleanup(node.close)


class RealCluster:
    """The methods of `FakeCluster`, on the real node."""

    def __init__(self):
        self.client, self.async_client = node.client, node.async_client
        self.other, self.held = node.client(owner="somebody else", timeout=PATIENCE), {}

    def hold(self, name):
        self.held[name] = self.other.lock(name, timeout=0, ttl=600).acquire()

    def free(self, name):
        self.held.pop(name).release()

    def lose(self, name):
        """Sends what `palisade force-release --now` sends."""
        body = json.dumps({"lease_id": self.other.holders(name)[0]["lease_id"], "now": True}).encode()
        request = urllib.request.Request(
            f"{node.endpoint}/v1/leases/revoke", body, {"content-type": "application/json"}
        )
        urllib.request.urlopen(request, timeout=PATIENCE).close()

    def is_held(self, name):
        return bool(self.other.holders(name))


class Agreement:
    def setUp(self):
        self.cluster = self.create_cluster()
        self.seen = []
        self.client = self.cluster.client(owner="program", timeout=PATIENCE, observer=self.seen.append)
        self.name = self.id().rpartition(".")[2]

    def kinds(self, count):
        eventually("the observer has heard it", lambda: len(self.seen) >= count)
        return [observation.kind for observation in self.seen]

    def test_client_is_the_real_one(self):
        self.assertIs(type(self.client), palisade.Client)

    def test_lock_gets_one_of_a_pool(self):
        pool = [f"{self.name}/{number}" for number in (2, 1, 0)]
        self.cluster.hold(pool[0])
        with self.client.lock(one_of=pool) as first, self.client.lock(one_of=iter(pool)) as second:
            self.assertEqual([first.name, *second.tokens], pool[1:])
            with self.assertRaises(palisade.LockHeld):
                self.client.lock(one_of=pool, timeout=0).acquire()
            with self.assertRaisesRegex(palisade.LockHeld, "already holds"):
                self.client.lock(one_of=pool[1:]).acquire()
            # This thread holds two of the three, and may wait for the third.
            freeing = threading.Timer(0.3, self.cluster.free, [pool[0]])
            freeing.start()
            with self.client.lock(one_of=pool) as third:
                self.assertEqual(third.name, pool[0])
                self.assertGreater(third.token, second.token)
            freeing.join()
        self.kinds(2)
        self.assertEqual([seen.locks for seen in self.seen[:2]], [tuple(pool), (pool[1],)])
        work = self.client.with_lock(one_of=iter(pool))(lambda lock: lock.name)
        self.assertEqual([work(), work()], [pool[0]] * 2)

    def test_set_value_needs_a_string_and_a_held_lock(self):
        with self.client.lock(self.name) as lock:
            self.assertRaisesRegex(TypeError, "^value", lock.set_value, 5)
        self.assertRaises(palisade.LockLost, lock.set_value, "late")

    def test_leader_has_an_owner_and_a_value(self):
        async def work(leadership):
            await leadership.set_value("ready")
            return await client.holders(self.name)

        client = self.cluster.async_client(timeout=PATIENCE)
        [leader] = asyncio.run(client.lead(self.name, work, owner="Ada", metadata={"zone": "b"}))
        self.assertEqual((leader["owner"], leader["value"]), ("Ada", "ready"))

    def test_lock_rejects_a_wrong_owner_or_metadata(self):
        for wrong in ({"owner": 5}, {"metadata": "a=b"}, {"metadata": {"a": 1}}):
            self.assertRaisesRegex(TypeError, f"^{next(iter(wrong))}", self.client.lock, "a", **wrong)

    def test_error_names_a_minimum_hold_as_its_reason(self):
        self.client.lock(self.name, minimum_hold=600).acquire().release()
        with self.assertRaises(palisade.LockHeld) as held:
            self.client.lock(self.name, timeout=0).acquire()
        self.assertEqual((held.exception.problem["reason"], self.cluster.is_held(self.name)), ("minimum_hold", False))

    def test_several_locks_are_renewed(self):
        locks = [self.client.lock(f"{self.name}/{number}", ttl=SHORT_TTL).acquire() for number in range(3)]
        first = max(lock._lease.deadline for lock in locks)
        eventually("all are renewed", lambda: min(lock._lease.deadline for lock in locks) > first)
        for lock in locks:
            lock.release()

    def test_lock_rejects_a_wrong_one_of(self):
        for wrong in ({"one_of": "ab"}, {"one_of": []}, {"one_of": [1]}, {"one_of": ["a"], "shared": True}):
            with self.subTest(wrong), self.assertRaisesRegex((TypeError, ValueError), "one_of"):
                self.client.lock(**wrong)

    def test_name_is_known_early(self):
        lock = self.client.lock(self.name)
        self.assertEqual(lock.name, self.name)
        with self.assertRaises(palisade.LockLost):
            _ = self.client.lock(one_of=["a", "b"]).name

    def test_stop_ends_a_wait(self):
        self.cluster.hold(self.name)
        stop = threading.Event()
        lock = self.client.lock(self.name, stop=stop)
        with ThreadPoolExecutor() as pool:
            waiter = pool.submit(lock.acquire)
            eventually("it waits", lambda: lock._lease.undecided)
            stop.set()
            self.assertIsInstance(waiter.exception(), palisade.Stopped)
        self.cluster.free(self.name)
        eventually("nobody has it", lambda: not self.cluster.is_held(self.name))

    def test_loss_reaches_the_program_and_then_the_observer(self):
        with self.assertRaisesRegex(palisade.LockLost, "its lease expired or was revoked"):
            with self.client.lock(
                self.name, ttl=SHORT_TTL, lost=lambda _: self.seen.append(mock.Mock(kind="told"))
            ) as lock:
                token = lock.token
                self.kinds(2)
                self.cluster.lose(self.name)
                self.assertEqual(self.kinds(4), ["waiting", "acquired", "told", "lost"])
        self.client.close()
        self.assertEqual((len(self.seen), self.seen[3].token, type(self.seen[3].error)), (4, token, palisade.LockLost))
        self.assertFalse(self.cluster.is_held(self.name))

    def test_loss_cancels_asynchronous_work(self):
        async def work():
            self.cluster.lose(self.name)
            await asyncio.sleep(PATIENCE)
            self.fail("it was not cancelled")

        async def main():
            client = self.cluster.async_client(timeout=PATIENCE, observer=self.seen.append)
            async with client.lock(self.name, ttl=SHORT_TTL) as lock:
                await lock.run(work())

        self.assertRaises(palisade.LockLost, asyncio.run, main())
        self.assertEqual(self.kinds(3), ["waiting", "acquired", "lost"])


class Real(Agreement, unittest.TestCase):
    create_cluster = RealCluster


class Fake(Agreement, unittest.TestCase):
    create_cluster = FakeCluster

    def test_errors_can_be_constructed(self):
        for kind in (palisade.LockHeld, palisade.LockLost, palisade.Refused, palisade.Unavailable, palisade.Stopped):
            self.assertIn("busy", str(kind("busy")))
            self.assertRaises(kind, mock.Mock(side_effect=kind))
        self.assertEqual(palisade.LockHeld("busy").code, "lock_held")


class Node(unittest.TestCase):
    def test_close_stops_the_node_and_deletes_its_data(self):
        with tempfile.TemporaryDirectory() as folder, mock.patch("tempfile.tempdir", folder):
            with mock.patch.dict(os.environ, PALISADE_AUTH_FILE="/missing"), TestNode() as own:
                self.assertEqual(own.client(timeout=PATIENCE).holders("a"), [])
                self.assertTrue(os.listdir(folder))
            self.assertEqual(os.listdir(folder), [])
        self.assertRaises(OSError, get, f"{own.endpoint}/healthz")

    def test_start_says_why_it_fails(self):
        with tempfile.TemporaryDirectory() as folder:
            for name, script in {"ends": "echo no luck >&2; exit 3", "hangs": "exec cat"}.items():
                Path(folder, name).write_text(f"#!/bin/sh\n{script}\n")
                Path(folder, name).chmod(0o700)
            for name, reason in (
                ("missing", "set PALISADED"),
                ("ends", "(?s)status 3.*no luck"),
                ("hangs", "not ready"),
            ):
                with mock.patch.dict(os.environ, PALISADED=f"{folder}/{name}"):
                    with mock.patch.object(_node, "LONGEST_START", 0.2 if name == "hangs" else PATIENCE):
                        self.assertRaisesRegex(RuntimeError, reason, TestNode)


class Examples(unittest.TestCase):
    def run_python(self, *arguments):
        variables = {**os.environ, "PALISADE_ENDPOINTS": node.endpoint}
        done = subprocess.run([sys.executable, *arguments], cwd=EXAMPLES, env=variables, capture_output=True, text=True)
        self.assertEqual((done.returncode, done.stderr), (0, ""), done.stdout)
        return done.stdout

    def test_pytest_example_passes(self):
        self.assertIn("3 passed", self.run_python("-m", "pytest", "-p", "no:cacheprovider", "test_billing.py"))

    def test_first_example_prints_its_fencing_token(self):
        program = (EXAMPLES / "first_lock.py").read_text().replace("http://127.0.0.1:7101", node.endpoint)
        self.assertRegex(self.run_python("-c", program), r"fencing token \d+")

    def test_observer_example_prints_each_step(self):
        self.assertRegex(self.run_python("observe.py"), "(?s)^waiting invoices.*acquired invoices.*released invoices")


if __name__ == "__main__":
    unittest.main()
