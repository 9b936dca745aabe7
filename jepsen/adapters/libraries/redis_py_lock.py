#!/usr/bin/env python3
"""redis-py's Lock. Version 2.9 can neither extend a lock nor wait with a timeout."""

from typing import Any

import redis
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    lock = client.lock(request.name, timeout=request.ttl)
    return lock.acquire(blocking=False) and lock


serve(
    connect=lambda host, port: redis.StrictRedis(host, port, socket_timeout=10),
    acquire=acquire,
    release=lambda lock: lock.release(),
)
