#!/usr/bin/env python3
"""sherlock's RedisLock."""

from typing import Any

import redis
import sherlock
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    lock = sherlock.RedisLock(request.name, client=client, expire=request.ttl, timeout=request.wait)
    try:
        return lock.acquire(blocking=request.wait > 0) and lock
    except sherlock.LockTimeoutException:
        return None


serve(
    features=["wait"],
    connect=lambda host, port: redis.StrictRedis(host, port, socket_timeout=10),
    acquire=acquire,
    release=lambda lock: lock.release(),
    renew=lambda lock, ttl: lock.renew(),
)
