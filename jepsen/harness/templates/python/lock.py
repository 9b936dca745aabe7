#!/usr/bin/env python3
"""Tests a lock library with palisade-jepsen. Replace the calls to redis-py with calls to your library."""

from typing import Any

import redis
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    """Returns the acquired lock, or None. `request.ttl` and `request.wait` are in seconds, and `wait` can be 0."""
    lock = client.lock(request.name, timeout=request.ttl)
    return lock if lock.acquire(blocking=request.wait > 0, blocking_timeout=request.wait) else None


serve(
    # "wait": acquire can block. "auto-renew": the library keeps a lock alive by itself.
    # "shared": a read lock if request.shared. "permits": a semaphore if request.limit is set.
    features=["wait"],
    connect=lambda host, port: redis.Redis(host, port, socket_timeout=10),
    acquire=acquire,
    release=lambda lock: lock.release(),
    # Optional: extends the lock to `ttl` seconds. Returns False, or raises, if it could not.
    renew=lambda lock, ttl: lock.extend(ttl, replace_ttl=True),
    # Optional: whether the library believes that it still holds the lock.
    is_held=lambda lock: lock.owned(),
)
