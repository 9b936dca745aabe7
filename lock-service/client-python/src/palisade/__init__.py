"""The client of Palisade, the distributed lock service.

    import palisade

    client = palisade.Client("http://n1:7101,http://n2:7101,http://n3:7101")
    with client.lock("invoices") as lock:  # waits, and renews in the background
        db.execute("UPDATE invoice SET sent = true, fence = %s WHERE id = %s AND fence <= %s", ...)
        lock.check()  # raises LockLost once the lock is no longer safe to use
        db.commit()  # before the release, or the next holder reads the old data

`AsyncClient` offers the same methods for asyncio.

An invalid argument raises `TypeError` or `ValueError`. The logger `palisade` emits a warning when a lock is lost.

Rare cases:

- `gevent.Timeout` and `kill` end a wait, unless you give them an `OSError` with a socket's own message, such as
  `timed out`.
- The client stops its threads before each fork. If a request hangs, the first fork waits a second for it, and Python
  can warn about forking a multi-threaded process.
- While locks are held, the client keeps a few idle threads, so that it renews them and reports their loss even at the
  process's limit of threads. There, up to 8 `lost` callbacks run at once.
- `Client` ignores the frozen time of freezegun and time-machine.
- With `transport`, the client's threads drop httpcore's debug records, so that a stuck log handler stops no renewal.
- With gevent and gunicorn's `--preload`, apply gevent's monkey patching first, or Django's own database connections
  fail.
- In a traceback, the frames of a request and of the client's constructor have no local variables, so that crash
  reporters such as Sentry do not leak secrets. Your own frames can still expose an access token, so pass it as a
  `Path`.

To understand the source, read `_client.py` first, then `_lock.py`. Decisions need no IO, and are shared by threads and
asyncio: `_acquisition.py`, `_lease.py` and `_renewal.py` for locks, and `_call.py` and `_delivery.py` for requests.
`_threads.py` sends the requests of threads, and `_tasks.py` those of asyncio. `_keeper.py` renews the locks.
"""

from ._client import AsyncClient, Client, Holder
from ._errors import JobError, LockHeld, LockLost, PalisadeError, Refused, RunFailed, Stopped, Unavailable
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
    "JobError",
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
