#!/usr/bin/env python3
"""python-redis-lock, with automatic renewal."""

import math
from typing import Any

import redis
import redis_lock
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    lock = redis_lock.Lock(client, request.name, expire=request.ttl, auto_renewal=True)
    # The library only accepts whole seconds, up to the TTL.
    timeout = min(math.ceil(request.wait), request.ttl)
    return lock.acquire(blocking=timeout > 0, timeout=timeout or None) and lock


serve(
    features=["wait", "auto-renew"],
    connect=lambda host, port: redis.StrictRedis(host, port, socket_timeout=10),
    acquire=acquire,
    release=lambda lock: lock.release(),
)
