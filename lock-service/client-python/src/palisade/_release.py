"""Ends a lease, for the caller or in the background."""

from __future__ import annotations

from ._background import now, warn
from ._cluster import Cluster
from ._errors import PalisadeError, Refused
from ._keeper import unfinished
from ._sockets import Sockets, run_job

LEASE_IS_GONE = ("lease_ended", "lease_not_found")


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
    """Calls `free` in a background thread. Tries for one TTL, because the lease expires after that anyway."""

    def free_here() -> None:
        try:
            run_job(free(cluster.local.background, cluster, secret, undecided, until, None))
        except PalisadeError as error:
            warn("a lock could not be released and becomes free after its TTL of %s s: %s", ttl, error)
        finally:
            unfinished.discard(secret)

    until = now() + ttl
    unfinished.add(secret)
    cluster.local.releases.submit(free_here)
