"""The loop that renews all leases of a client, and notices their losses.

Its thread only reads the clock, and leaves requests and the program's functions to other threads. It never waits for a
mutex that another thread uses. So nothing that is slow delays a renewal, or the report of a loss. In case the
process reaches its limit of threads, the threads for that are started in advance.
"""

from __future__ import annotations

import _thread
import atexit
import contextlib
import functools
import math
import os
import sys
import time
from collections.abc import Callable, Collection, Iterator
from typing import Protocol

from ._background import (
    CHECK_INTERVAL,
    Reserve,
    Resident,
    Workers,
    chores,
    has_free_thread,
    log,
    now,
    pause,
    start,
    unfinished,
    wait_for_threads,
    warn,
)
from ._call import LONGEST_PAUSE
from ._connections import close_idle_connections
from ._delivery import PROBE, Delivery
from ._diagnosis import Pauses
from ._errors import PalisadeError, Refused, Unavailable
from ._lease import Lease, Retry, Ticket
from ._nodes import SHORTEST_PROBE, NoAnswer, Node, Nodes
from ._renewal import Renewal, count_full_requests, gather_batches
from ._request import LEASE_IS_GONE, Request
from ._threads import Threads

# How many leases the background ends at the same time.
PARALLEL_RELEASES = 16
# At the limit of threads, how many `lost` callbacks can run at the same time.
PARALLEL_CALLBACKS = 8
# How long `close`, or a process that ends, waits for the next of the leases that are being freed.
LONGEST_END = 3.0
# How often the loop probes the nodes at which requests wait.
PROBE_INTERVAL = 1.0
# Nothing tells the loop of a lock object that was deleted, so it checks all leases once a second, even if none is due.
# With thousands of leases, that would be a third of its work, so it checks only this many a second.
CHECKS_PER_SECOND = 2_500
# The shortest pause between two checks. Thousands of leases could otherwise leave little time for the requests.
SHORTEST_PAUSE = 0.04
NO_THREAD = "cannot start the threads that renew locks"


class Pausable(Protocol):
    """Something with a thread that ends before a fork, and begins again after it."""

    def pause(self) -> None: ...

    def resume(self) -> None: ...


pausables: set[Pausable] = set()
# The keepers that have leases.
_keepers: set[Keeper] = set()
# Has an item for each lease that the background is ending.
_ending: set[int] = set()
# The process in which `_finish_process` was last registered.
_registered_in = os.getpid()


class Keeper:
    """Its thread runs while there are leases."""

    def __init__(self, nodes: Nodes, background: Threads) -> None:
        self._nodes, self._background = nodes, background
        self._releases = Workers(PARALLEL_RELEASES)
        # By secret. Any thread may add or remove a lease. Each change is a single atomic operation.
        self.leases: dict[str, Lease] = {}
        # The leases that have got each lock, by their secrets.
        self._holders: dict[str, dict[str, Lease]] = {}
        # The locks that the background is freeing, and until when a new request for them should wait for that.
        self.freeing: dict[str, float] = {}
        # The secrets of the leases whose `lost` callback needs a thread.
        self._with_callback: set[str] = set()
        # Those whose callback runs or is queued in the reserve. It may outlast its lease.
        self._calling_back: set[str] = set()
        self._thread = Resident(self._run, self._is_needed)
        self._renewals, self._callbacks = Reserve(), Reserve(PARALLEL_CALLBACKS)
        # Releasing this wakes the thread. `Mailbox` says why it is no `SimpleQueue`.
        self._bell = _thread.allocate_lock()
        self._next_check = self._next_probe = 0.0
        self.pauses = Pauses()
        _register_in_child()

    def add(self, secret: str, lease: Lease) -> None:
        """Watches a lease until it is removed."""
        self.leases[secret] = lease
        if lease.has_callback:
            self._with_callback.add(secret)
        _keepers.add(self)
        pause.is_on = False
        if not self.resume():
            if not sys.is_finalizing():
                lease.forget_secret()
                raise RuntimeError(NO_THREAD)
            # While Python exits, it may start no thread. A lock then lasts until its first deadline.
            log.warning("%s, so %s will not be renewed", NO_THREAD, lease.options.names)

    def add_holder(self, secret: str, lease: Lease) -> None:
        for name in lease.tokens:
            # Call nothing here, or in the loop of `remove`: CPython switches threads at calls.
            if name not in self._holders:
                self._holders[name] = {}
            self._holders[name][secret] = lease

    def holders_of(self, name: str) -> list[Lease]:
        """Some of these leases may be released or lost by now."""
        return list(self._holders.get(name, {}).values())

    def remove(self, secret: str) -> None:
        lease = self.leases.pop(secret, None)
        self._with_callback.discard(secret)
        for name in lease.tokens if lease else ():
            if name in self._holders and secret in self._holders[name]:
                del self._holders[name][secret]
                if not self._holders[name]:
                    del self._holders[name]

    def end_later(self, requests: list[Request], retry: Retry | None = None, held: Collection[str] = ()) -> None:
        """Sends the requests that end a lease, in the background. Calls `retry` if no node responds."""
        _ending.add(id(requests))
        self.freeing.update(dict.fromkeys(held, now() + LONGEST_END))
        self._releases.submit(functools.partial(self._end, requests, retry, held))

    def call_back_in_reserve(self, secret: str, callback: Callable[[], object]) -> None:
        """Runs the `lost` callback of a lease in the thread that was started for it in advance."""

        def call() -> None:
            try:
                callback()
            finally:
                self._calling_back.discard(secret)

        self._calling_back.add(secret)
        self._callbacks.submit(call)

    def resume(self) -> bool:
        """Starts the threads if they are needed. Returns False if that is impossible."""
        return not self.leases or (
            self._thread.ensure()
            and self._renewals.fill(self._is_needed)
            and self._callbacks.fill(self._is_needed, self._count_callbacks())
            and chores.fill(_is_any_needed)
        )

    def resume_after_fork(self) -> None:
        """If the threads' places have been taken meanwhile, the locks are lost, and the program must learn that."""
        if self.leases and not self._thread.ensure():
            for lease in list(self.leases.values()):
                lease.end_grant(f"{NO_THREAD} after a fork")
                lease.poll(now())
        self.resume()  # Without a reserve, the keeper's thread does that work itself.

    def check_by(self, time: float) -> None:
        """Makes sure that the loop checks all leases at this time at the latest."""
        if time < self._next_check:
            with contextlib.suppress(RuntimeError):  # It is already released.
                self._bell.release()

    def _count_callbacks(self) -> int:
        return len(self._with_callback) + len(self._calling_back - self._with_callback)

    def _is_needed(self) -> bool:
        return bool(self.leases) and not pause.is_on

    def _run(self) -> None:
        self._loop()
        self.pauses.expect(now(), math.inf)
        # In this order, a lease that is added just now is not missed.
        if not self.leases:
            _keepers.discard(self)
        if self.leases:
            _keepers.add(self)
        for reserve in (self._renewals, self._callbacks, chores):
            reserve.wake()

    def _loop(self) -> None:
        allocate, is_woken = None, True
        while self._is_needed():
            if allocate is not _thread.allocate_lock:
                # gevent can replace this function at any time. Its greenlets run only while we wait for its own mutex.
                allocate = _thread.allocate_lock
                self._bell = allocate()  # It is not locked, so a call of the old bell is not lost.
            if now() >= self._next_probe:
                self._probe_nodes()
            if is_woken or now() >= self._next_check:
                self._check_leases()
            # Timers do not run while the machine is suspended, so read the clock often.
            time = now()
            timeout = max(min(self._next_check - time, self._next_probe - time, CHECK_INTERVAL), SHORTEST_PAUSE)
            self.pauses.expect(time, time + timeout)
            is_woken = self._bell.acquire(timeout=timeout)

    def _probe_nodes(self) -> None:
        time = now()
        self._next_probe = time + PROBE_INTERVAL
        for node in self._nodes.all:
            if time - node.waited_at < PROBE_INTERVAL and time >= node.probing_until:
                start(functools.partial(self._probe, node))  # Without a probe, a wait only ends later.

    def _check_leases(self) -> None:
        time = now()
        # Set this first. If a lease changes after its turn below, `check_by` compares with the latest possible time.
        self._next_check = latest = time + max(1, len(self.leases) / CHECKS_PER_SECOND)
        leases = list(self.leases.values())
        next_check = min([latest, *[lease.poll(time) for lease in leases]])
        batches = gather_batches(leases, time)
        full_requests = count_full_requests(batches)
        for batch in batches:
            self._renewals.start(functools.partial(self._renew, batch, full_requests))
        self._next_check = min([next_check, *[lease.renew_at for lease in leases]])

    def _renew(self, batch: list[Ticket], full_requests: int) -> None:
        renewal = Renewal(batch, full_requests)
        try:
            renewal.record(self._background.call(renewal.request))
        except Exception as error:
            if not isinstance(error, PalisadeError):
                warn("a renewal has failed: %r", error)
            renewal.record_error(error)

    def _end(self, requests: list[Request], retry: Retry | None, held: Collection[str]) -> None:
        try:
            for request in requests:
                self._background.call(request)
        except PalisadeError as error:
            if isinstance(error, Unavailable) and retry and (next_requests := retry()):
                time.sleep(LONGEST_PAUSE)  # Some errors come at once.
                self.end_later(next_requests, retry)
            elif not (isinstance(error, Refused) and error.code in LEASE_IS_GONE):
                warn("a lock could not be released and becomes free after its TTL: %s", error)
        finally:
            for name in held:
                self.freeing.pop(name, None)
            _ending.discard(id(requests))

    def _probe(self, node: Node) -> None:
        """Nothing else detects a hung node, whose connections stay open."""
        delivery = Delivery(self._nodes, node, Request(PROBE), {}, SHORTEST_PROBE + self._nodes.slack())
        node.probing_until = delivery.began + 2 * delivery.limit  # Connecting has its own timeout.
        try:
            self._background.send(delivery)
            self._nodes.record_leader(node, delivery.leader)
        except NoAnswer as failure:
            node.hung_at = now()
            self._nodes.record_failure(node, delivery.began, failure)
        self._nodes.record_probe(now() - delivery.began)
        node.probing_until = 0.0


def _is_any_needed() -> bool:
    return not pause.is_on and any(keeper.leases for keeper in _keepers.copy())


def _unwanted_leases() -> list[Lease]:
    leases = (lease for keeper in _keepers.copy() for lease in list(keeper.leases.values()))
    return [lease for lease in leases if not lease.is_wanted or lease.is_abandoned]


def pauses_until_finished() -> Iterator[float]:
    """Gives the pauses to make while leases are being freed, or observers have not heard everything yet.

    Only a new minimum of pending releases extends the wait. Otherwise, a busy client could extend it for ever.
    """
    fewest, until = math.inf, 0.0
    # Count in this order, because a lease moves from its keeper to `_ending`.
    while (pending := len(leases := _unwanted_leases()) + len(_ending)) or unfinished:
        if pending < fewest:
            fewest, until = pending, max([now(), *(lease.stopped_at for lease in leases)]) + LONGEST_END
        elif now() >= until:
            if pending:
                log.warning("%s releases are not confirmed, so their locks may stay held for their TTL", pending)
            return
        yield 0.01


def wait_until_finished() -> None:
    for seconds in pauses_until_finished():
        time.sleep(seconds)


def _pause() -> None:
    """Ends the threads before a fork."""
    for each in pausables.copy():
        each.pause()
    # At the limit of threads, the child would take the place of a keeper's thread.
    may_end = not _is_any_needed() or has_free_thread()
    # The keepers' threads end last, and only if the others have ended. So a job that hangs does not stop them.
    if wait_for_threads() and may_end:
        pause.is_on = True
        for keeper in _keepers.copy():
            keeper.check_by(0)
        wait_for_threads()


def _resume() -> None:
    pause.is_on = False
    for keeper in _keepers.copy():
        keeper.resume_after_fork()
    for each in pausables.copy():
        each.resume()


def _begin_child() -> None:
    """Forgets the parent's leases in a forked child. Under gevent, the keepers' threads may live on in it."""
    while _keepers:
        _keepers.pop().leases.clear()
    pausables.clear()
    _ending.clear()


def _register_in_child() -> None:
    """`multiprocessing` removes the exit handlers that its forked children inherit."""
    global _registered_in
    processes = sys.modules.get("multiprocessing.process")
    if _registered_in != os.getpid() and processes and processes.parent_process():
        _registered_in = os.getpid()
        atexit.register(_finish_process)


def _finish_process() -> None:
    with contextlib.suppress(Exception):
        wait_until_finished()
        # A finalizer may still need a connection to release its lock.
        if not any(keeper.leases for keeper in _keepers.copy()):
            close_idle_connections()


atexit.register(_finish_process)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_pause, after_in_parent=_resume, after_in_child=_begin_child)
