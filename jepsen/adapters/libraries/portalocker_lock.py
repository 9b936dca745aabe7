#!/usr/bin/env python3
"""portalocker's RedisLock, which lasts as long as its subscription."""

from typing import Any

import portalocker
import redis
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    flags = portalocker.LockFlags.SHARED if request.shared else portalocker.LockFlags.EXCLUSIVE
    lock = portalocker.RedisLock(request.name, connection=client, flags=flags, interrupt_on_lost=False)
    try:
        return lock.acquire(timeout=request.wait, fail_when_locked=not request.wait)
    except portalocker.AlreadyLocked:
        return None


serve(
    features=["wait", "auto-renew", "shared"],
    faults=["clients"],
    fixed_ttl=1,  # Others evict a holder that has not responded for this long.
    connect=lambda host, port: redis.Redis(host, port, socket_timeout=10, decode_responses=True),
    acquire=acquire,
    release=lambda lock: lock.release(),
    is_held=lambda lock: not lock.lost,
)
