"""The client of Palisade, the distributed lock service.

    import palisade

    client = palisade.Client("http://n1:7101,http://n2:7101,http://n3:7101")
    with client.lock("invoices") as lock:  # waits, and renews in the background
        db.execute("UPDATE invoice SET sent = true, fence = %s WHERE id = %s AND fence <= %s", ...)
        lock.check()  # raises LockLost once the lock is no longer safe to use

`AsyncClient` offers the same methods for asyncio.

To understand the source, read `_client.py` first, then `_lock.py`. Decisions need no IO, and are shared by threads and
asyncio: `_acquisition.py`, `_lease.py` and `_renewal.py` for locks, and `_call.py` and `_attempt.py` for requests.
`_threads.py` sends the requests with httpx, and `_tasks.py` with aiohttp. `_keeper.py` has the loop that renews.
"""

from ._client import AsyncClient, Client, Holder
from ._errors import LockHeld, LockLost, PalisadeError, Refused, RunFailed, Stopped, Unavailable
from ._history import History, RecordedHold, Run
from ._lock import AsyncLock, Lock
from ._observer import Observation
from ._watch import Event

__all__ = [
    "AsyncClient",
    "AsyncLock",
    "Client",
    "Event",
    "History",
    "Holder",
    "Lock",
    "LockHeld",
    "LockLost",
    "Observation",
    "PalisadeError",
    "RecordedHold",
    "Refused",
    "Run",
    "RunFailed",
    "Stopped",
    "Unavailable",
]
