"""Renews all leases of this process, and ends the leases that are no longer needed, in the background thread."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
from typing import TYPE_CHECKING

from ._background import is_running, now, resume, start, warn
from ._cluster import PROBE_INTERVAL, Cluster
from ._errors import PalisadeError, Refused
from ._http import Sockets

if TYPE_CHECKING:
    from ._lease import Lease

# The longest pause between two checks of the leases.
CHECK_INTERVAL = 0.25
# How long `close`, or a process that ends, waits for the leases that are being freed.
LONGEST_END = 3.0
LEASE_IS_GONE = ("lease_ended", "lease_not_found")

# The leases that the background thread renews, by secret. Any thread may add or remove a lease. Each change is a single
# atomic operation, so it needs no mutex.
leases: dict[str, Lease] = {}
# The secrets of the leases that are being freed in the background.
_freeing: dict[str, None] = {}
# Whether `_keep_all` is running. Only the background thread changes this flag.
_is_keeping = False


def start_renewals(secret: str, lease: Lease) -> None:
    """Lets the background thread renew a lease until the lease is removed from `leases`."""
    leases[secret] = lease
    if not (_is_keeping and is_running()):
        start(_keep_all)


async def _keep_all() -> None:
    global _is_keeping
    if _is_keeping:
        return
    _is_keeping = True
    try:
        await _poll_leases()
    finally:
        _is_keeping = False
    if leases:  # Another thread added a lease while `_is_keeping` was still true.
        start(_keep_all)


async def _poll_leases() -> None:
    probed_at = 0.0
    while leases:
        kept = list(leases.values())
        next_poll = min([now() + CHECK_INTERVAL, *(lease.poll() for lease in kept)])
        if now() - probed_at >= PROBE_INTERVAL:
            probed_at = now()
            for cluster in {lease.cluster for lease in kept}:
                cluster.probe_nodes_with_waits()
        # asyncio's timers do not run while the machine is suspended, so read the clock often.
        await asyncio.sleep(max(next_poll - now(), 0.001))


async def free(
    sockets: Sockets, cluster: Cluster, secret: str, undecided: str | None, until: float, traceparent: str | None
) -> None:
    """Ends a lease, which frees its locks and removes its requests from the queues.

    `undecided` is the id of an acquire request whose outcome is unknown. That request may have been granted. So this
    function cancels it first, which frees the lock even before its minimum hold is over.
    """
    try:
        if undecided is not None:
            cancelled = {"lease": secret, "request_id": undecided}
            await cluster.call(sockets, "/v1/cancel", cancelled, until=until, traceparent=traceparent)
        await cluster.call(sockets, "/v1/leases/revoke", {"lease": secret}, until=until, traceparent=traceparent)
    except Refused as error:
        if error.code not in LEASE_IS_GONE:
            raise


def free_later(cluster: Cluster, secret: str, undecided: str | None, ttl: float) -> None:
    """Calls `free` in the background thread. Tries for one TTL, because the lease expires after that anyway."""

    async def free_here() -> None:
        try:
            await free(cluster.tasks(), cluster, secret, undecided, until, None)
        except PalisadeError as error:
            warn("a lock could not be released and becomes free after its TTL of %s s: %s", ttl, error)
        finally:
            _freeing.pop(secret, None)

    until = now() + ttl
    _freeing[secret] = None
    start(free_here)


async def finish(sockets: Sockets) -> None:
    """Waits until the leases that are being freed have ended, but at most for `LONGEST_END`."""
    until = now() + LONGEST_END
    while (_freeing or any(not lease.is_wanted for lease in list(leases.values()))) and now() < until:
        await sockets.sleep(0.01)


def _finish_process() -> None:
    from ._sockets import Threads, run

    with contextlib.suppress(Exception):
        run(finish(Threads()))


def _resume() -> None:
    """After a fork, the thread is only started again if there is something to do."""
    if leases or _freeing:
        resume()


def _begin_child() -> None:
    """Forgets the parent's leases in a forked child."""
    global _is_keeping
    _is_keeping = False
    leases.clear()
    _freeing.clear()


atexit.register(_finish_process)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_parent=_resume, after_in_child=_begin_child)
