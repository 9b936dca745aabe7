"""A process that can start no further thread still renews its locks, and reports their loss."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import unittest
import warnings
from collections.abc import Iterator
from typing import Any
from unittest import mock

import palisade
import test_testing
from cluster import PATIENCE, eventually
from palisade import _background, _keeper, _names
from palisade.testing import FakeCluster

setUpModule = test_testing.setUpModule


@contextlib.contextmanager
def no_more_threads() -> Iterator[None]:
    """No system has room for such a stack. Unlike `ulimit -u`, this also applies to root."""
    size = threading.stack_size(1 << 60)
    try:
        yield
    finally:
        threading.stack_size(size)


def renew(lock: palisade.Lock) -> None:
    first, lock._lease.renew_at = lock._lease.deadline, 0
    eventually("it is renewed", lambda: lock._lease.deadline > first)


def fork() -> None:
    with warnings.catch_warnings(action="ignore"):
        child = os.fork() or os._exit(0)
    os.waitpid(child, 0)


class ThreadLimit(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = FakeCluster()
        self.client = self.cluster.client(timeout=PATIENCE)

    def test_each_loss_is_reported_and_logged_while_other_callbacks_block(self) -> None:
        def lost(_: object) -> None:
            reports.append(self.client.holders("nobody's"))
            has_ended.wait(2 * PATIENCE)

        reports, has_ended = list[object](), threading.Event()
        self.addCleanup(has_ended.set)
        locks = [self.client.lock(name, lost=lost, ttl=600).acquire() for name in "abc"]
        with self.assertLogs("palisade") as logs, no_more_threads():
            for count, lock in enumerate(locks, 1):
                renew(lock)
                self.cluster.lose(lock.name)
                eventually("it is reported", lambda count=count: len(reports) == count)
            eventually("all are logged", lambda: str(logs.output).count("FakeCluster.lose") == 3)

    def test_acquire_does_not_count_on_the_thread_of_a_running_callback(self) -> None:
        def lost(_: object) -> None:
            has_begun.set()
            has_ended.wait(2 * PATIENCE)

        def acquire_with_callback() -> palisade.Lock | None:
            with contextlib.suppress(RuntimeError):
                return self.client.lock("b", lost=print).acquire()
            return None

        has_begun, has_ended = threading.Event(), threading.Event()
        self.addCleanup(has_ended.set)
        with self.client.lock("other", ttl=600):
            first = self.client.lock("a", lost=lost, ttl=600).acquire()
            with no_more_threads():
                self.cluster.lose("a")
                eventually("the callback runs", has_begun.is_set)
                self.assertRaises(palisade.LockLost, first.release)
                self.assertIsNone(acquire_with_callback())
                self.assertFalse(self.cluster.is_held("b"))
                self.client.lock("without a callback").acquire().release()
                has_ended.set()
                eventually("the thread is free again", acquire_with_callback).release()

    def test_renewal_that_hangs_hides_no_loss(self) -> None:
        def hang(*_: object) -> None:
            hangs.set()
            has_ended.wait(2 * PATIENCE)

        hangs, has_ended, losses = threading.Event(), threading.Event(), list[object]()
        self.addCleanup(has_ended.set)
        lock = self.client.lock("a", lost=losses.append, ttl=600).acquire()
        with no_more_threads(), mock.patch.object(_keeper.Keeper, "_renew", hang):
            lock._lease.renew_at = 0
            eventually("it hangs", hangs.is_set)
            self.cluster.lose("a")
            eventually("it is reported", lambda: losses)

    def test_acquire_fails_and_leaves_nothing_held(self) -> None:
        with no_more_threads():
            self.assertRaisesRegex(RuntimeError, "cannot start the threads", self.client.lock("a").acquire)
        self.assertFalse(self.cluster.is_held("a"))
        self.client.lock("a").acquire().release()

    def test_lock_is_renewed_after_a_fork(self) -> None:
        with self.client.lock("a", ttl=600) as lock, no_more_threads():
            fork()
            renew(lock)

    def test_lock_is_renewed_after_a_fork_that_comes_before_its_threads_run(self) -> None:
        def run_late(*arguments: Any) -> None:
            has_forked.wait(PATIENCE)
            run(*arguments)

        run, has_forked = _background.Resident._run, threading.Event()
        self.addCleanup(has_forked.set)
        with mock.patch.object(_background.Resident, "_run", run_late):
            lock = self.client.lock("a", ttl=600).acquire()
        with no_more_threads():
            fork()
            has_forked.set()
            lock.check()
            renew(lock)
        lock.release()

    def test_loss_is_reported_if_the_threads_cannot_start_again_after_a_fork(self) -> None:
        losses: list[object] = []
        lock = self.client.lock("a", ttl=600, lost=losses.append).acquire()
        keeper = self.client._cluster.local.keeper
        eventually("the thread has ended", lambda: _keeper._pause() or not keeper._thread.is_running())
        with no_more_threads():
            keeper.resume_after_fork()
        _keeper._resume()
        eventually("it is reported", lambda: losses)
        self.assertRaisesRegex(palisade.LockLost, "after a fork", lock.release)

    def test_name_of_a_node_that_has_moved_is_resolved_again(self) -> None:
        def resolve(host: str, *arguments: Any, **options: Any) -> Any:
            return real("127.0.0.1" if host == "localhost" and "flags" not in options else host, *arguments, **options)

        real = socket.getaddrinfo
        self.enterContext(mock.patch.object(socket, "getaddrinfo", resolve))
        self.enterContext(mock.patch.object(_names, "LOOKUP_INTERVAL", 0))
        client = palisade.Client(test_testing.node.endpoint.replace("127.0.0.1", "localhost"), timeout=PATIENCE)
        with client.lock(self.id(), ttl=600) as lock, no_more_threads():
            name = client._cluster.nodes.names._names["localhost"]
            eventually("no lookup runs", lambda: not name.is_pending())
            name.addresses = ["127.0.0.2"]
            renew(lock)


if __name__ == "__main__":
    unittest.main()
