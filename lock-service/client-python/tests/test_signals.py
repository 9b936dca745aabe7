"""Exceptions from signal handlers, such as the soft time limits of task queues, in the middle of the client's calls."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import time
import traceback
import unittest
from collections.abc import Callable
from concurrent import futures
from pathlib import Path
from types import FrameType

import palisade
from cluster import PATIENCE, eventually, get, seeded_random
from palisade import _background
from palisade.testing import FakeCluster, TestNode

HITS = 150


class SoftLimit(Exception):
    pass


class Interrupted(unittest.TestCase):
    node: TestNode

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = TestNode()
        cls.addClassCleanup(cls.node.close)

    def setUp(self) -> None:
        self.client = palisade.Client(self.node.endpoint)
        self.name = self.id().rpartition(".")[2]
        self.begin = 0.0
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, self.interrupt))

    def interrupt(self, _: int, frame: FrameType | None) -> None:
        # The handler can run after the timer was stopped, for example if the signal went to another thread.
        if all(caller.f_code is not self.call_with_timer.__code__ for caller, _ in traceback.walk_stack(frame)):
            return
        if time.monotonic() - self.begin > PATIENCE:
            raise AssertionError("the call hangs")
        raise SoftLimit

    def call_with_timer(self, call: Callable[[str], object], name: str, delay: float) -> None:
        self.begin = time.monotonic()
        # The second signal is for calls that hang.
        signal.setitimer(signal.ITIMER_REAL, delay, PATIENCE + 1)
        call(name)

    def hit(self, call: Callable[[str], object]) -> None:
        """Interrupts calls at random moments. Each call gets a new name."""
        moments, hits, calls = seeded_random(), 0, 0
        while hits < HITS:
            calls += 1
            try:
                self.call_with_timer(call, f"{self.name}/{calls}", moments.uniform(0.0001, 0.008))
            except SoftLimit:
                hits += 1
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)

    def test_no_lock_stays_taken(self) -> None:
        def take(name: str) -> None:
            with self.client.lock(name, ttl=3600):
                pass

        def lead(name: str) -> None:
            self.client.lead(name, lambda leadership: leadership.token, ttl=3600)

        for call in (take, lead):
            with self.subTest(call.__name__):
                self.hit(call)
                url = f"{self.node.endpoint}/v1/locks?prefix={self.name}"
                eventually("all are free", lambda url=url: not get(url)["locks"])  # type: ignore[misc]

    def test_no_waiter_stays_in_the_queue(self) -> None:
        def wait(_: str) -> None:
            with self.client.lock(self.name, ttl=3600):
                self.fail("it is taken")

        with palisade.Client(self.node.endpoint).lock(self.name):
            self.hit(wait)
            url = f"{self.node.endpoint}/v1/locks?name={self.name}"
            eventually("the queue is empty", lambda: not get(url)["queue"])

    def test_other_threads_keep_their_locks(self) -> None:
        with futures.ThreadPoolExecutor() as pool:
            lock = pool.submit(self.client.lock(self.name, ttl=2 * PATIENCE).acquire).result()
            # A short TTL would make a renewal due just as soon, but a busy machine could then lose the lock.
            first, lock._lease.renew_at = lock._lease.deadline, _background.now() + 2
            while lock.held and lock._lease.deadline == first:  # until it has been renewed
                self.hit(self.client.holders)
                self.hit(lambda name: next(self.client.watch(self.name, after="1.0")))
            self.assertTrue(lock.held)
            lock.release()

    def test_a_timeout_error_of_a_handler_is_not_taken_for_that_of_a_socket(self) -> None:
        def time_out(*_: object) -> None:
            raise TimeoutError("timed out")

        def interrupt_the_wait() -> None:
            eventually("it waits", lambda: get(f"{self.node.endpoint}/v1/locks?name={self.name}")["queue"])
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGALRM)

        signal.signal(signal.SIGALRM, time_out)
        with palisade.Client(self.node.endpoint).lock(self.name, ttl=3600), self.assertRaises(TimeoutError):
            threading.Thread(target=interrupt_the_wait).start()
            self.client.lock(self.name, ttl=3600, timeout=PATIENCE).acquire()

    def test_an_exception_of_another_greenlet_is_not_taken_for_that_of_a_socket(self) -> None:
        program = Path(__file__).with_name("programs") / "killed_greenlet.py"
        with self.client.lock(self.name, ttl=3600):
            command = [sys.executable, program, self.node.endpoint, self.name]
            output = subprocess.check_output(command, text=True, timeout=5 * PATIENCE)
        self.assertEqual(output.split(), ["TimeoutError", "ConnectionResetError"])


class Keeper(unittest.TestCase):
    def test_signal_to_the_thread_of_the_renewals_does_not_stop_them(self) -> None:
        def check_twice() -> None:
            before = len(threads)
            eventually("the leases are checked", lambda: len(threads) > before + 1)

        threads: list[int] = []
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: None))
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        with FakeCluster().client().lock("a", ttl=3600) as lock:
            lock._lease.lock_ref = lambda: threads.append(threading.get_ident()) or True
            for _ in range(3):
                check_twice()
                # Keep the interpreter until the interrupted wait is overdue.
                sys.setswitchinterval(1)
                signal.pthread_kill(threads[-1], signal.SIGUSR1)
                until = time.monotonic() + 0.3
                while time.monotonic() < until:
                    pass
            check_twice()


if __name__ == "__main__":
    unittest.main()
