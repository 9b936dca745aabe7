"""The thread that watches all leases of this process.

It only reads the clock, and leaves requests and the program's functions to other threads. It never waits for a mutex
that another thread uses. So nothing that is slow delays a renewal, or the report of a loss.
"""

from __future__ import annotations

import _thread
import atexit
import contextlib
import os
from collections.abc import Awaitable
from typing import Callable, Protocol

from ._background import CHECK_INTERVAL, now, start, wait_for_threads
from ._cluster import PROBE_INTERVAL, Cluster
from ._sockets import Threads, close_idle_connections, run

# How long `close`, or a process that ends, waits for the leases that are being freed.
LONGEST_END = 3.0
# The shortest pause between two checks. With thousands of leases, some renewal is always due, and checks without a
# pause would leave little time for the requests.
SHORTEST_PAUSE = 0.04


class Kept(Protocol):
    """What the thread needs of a lease."""

    cluster: Cluster
    is_wanted: bool

    def poll(self) -> float:
        """Does what is due, without waiting. Returns the time at which it must be called again."""


class Pausable(Protocol):
    """Something with a thread that ends before a fork, and begins again after it."""

    def pause(self) -> None: ...

    def resume(self) -> None: ...


pausables: set[Pausable] = set()
# The leases that the thread watches, by secret. Any thread may add or remove a lease. Each change is a single atomic
# operation, so it needs no mutex.
leases: dict[str, Kept] = {}
# Has an item for each background job that `finish` waits for.
unfinished: set[object] = set()
# Interrupted or simultaneous callers can start several threads. The one that gets this mutex stays.
_is_keeping = _thread.allocate_lock()
_is_paused = False
# Releasing this wakes the thread. `Mailbox` says why it is no `SimpleQueue`.
_wake_up = _thread.allocate_lock()


def start_renewals(secret: str, lease: Kept) -> None:
    """Lets the thread watch a lease until the lease is removed from `leases`."""
    leases[secret] = lease
    if not _resume():
        del leases[secret]
        raise RuntimeError("cannot start the thread that renews locks")


def wake() -> None:
    """Lets the thread check all leases now."""
    with contextlib.suppress(RuntimeError):  # It is already released.
        _wake_up.release()


async def finish(sleep: Callable[[float], Awaitable[None]]) -> None:
    """Waits until leases that are being freed have ended and observers know it, but at most for `LONGEST_END`."""
    until = now() + LONGEST_END
    while (any(not lease.is_wanted for lease in list(leases.values())) or unfinished) and now() < until:
        await sleep(0.01)


def _keep_all() -> None:
    # Check again after the release, because `_resume` starts no thread while the mutex is locked.
    mutex = _is_keeping  # Under gevent, this thread may live on in a forked child, which has a new mutex.
    while not _is_paused and mutex.acquire(blocking=False):
        try:
            _poll_leases()
        finally:
            mutex.release()


def _poll_leases() -> None:
    global _wake_up
    allocate, probed_at = None, 0.0
    while not _is_paused:
        if allocate is not _thread.allocate_lock:
            # gevent can replace this function at any time. Its greenlets run only while we wait for a mutex of its own.
            allocate = _thread.allocate_lock
            _wake_up = allocate()
        kept = list(leases.values())
        next_poll = min([now() + CHECK_INTERVAL, *(lease.poll() for lease in kept)])
        if now() - probed_at >= PROBE_INTERVAL:
            probed_at = now()
            for cluster in {lease.cluster for lease in kept}:
                cluster.probe_nodes_with_waits()
        del kept
        # Timers do not run while the machine is suspended, so read the clock often.
        _wake_up.acquire(timeout=max(next_poll - now(), SHORTEST_PAUSE))


def _pause() -> None:
    """Ends the threads before a fork."""
    global _is_paused
    for each in pausables.copy():
        each.pause()
    # This module's thread ends last, and only if the others have ended. So a job that hangs does not stop it.
    if wait_for_threads():
        _is_paused = True
        wake()
        wait_for_threads()


def _resume_after_fork() -> None:
    _resume()
    for each in pausables.copy():
        each.resume()


def _resume() -> bool:
    """Starts the thread if it is needed. Returns False if that is impossible."""
    global _is_paused
    _is_paused = False
    return not leases or _is_keeping.locked() or start(_keep_all, is_long=lambda: not _is_paused)


def _begin_child() -> None:
    """Forgets the parent's leases in a forked child."""
    global _is_keeping
    _is_keeping = _thread.allocate_lock()
    leases.clear()
    unfinished.clear()
    pausables.clear()


def _finish_process() -> None:
    with contextlib.suppress(Exception):
        run(finish(Threads.sleep))
        if not leases:  # Otherwise, a finalizer may still need a connection to release its lock.
            close_idle_connections()


atexit.register(_finish_process)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_pause, after_in_parent=_resume_after_fork, after_in_child=_begin_child)
