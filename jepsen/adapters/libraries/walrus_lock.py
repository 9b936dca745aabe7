#!/usr/bin/env python3
"""walrus's Lock, which either does not wait, or waits without a timeout."""

from typing import Any

import walrus
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    lock = client.lock(request.name, ttl=request.ttl * 1000)
    return lock.acquire(block=request.wait > 0) and lock


serve(
    features=["wait"],
    connect=lambda host, port: walrus.Database(host, port, socket_timeout=10),
    acquire=acquire,
    release=lambda lock: lock.release(),
)
