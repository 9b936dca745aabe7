#!/usr/bin/env python3
"""tooz's lock on Redis, with the coordinator's heartbeats in the background."""

import uuid
from typing import Any

from lock_adapter import Request, serve
from tooz import coordination

TTL_SECONDS = 2


def connect(host: str, port: int) -> Any:
    url = f"redis://{host}:{port}?lock_timeout={TTL_SECONDS}&socket_timeout=10"
    coordinator = coordination.get_coordinator(url, uuid.uuid4().hex.encode())
    coordinator.start(start_heart=True)
    return coordinator


def acquire(coordinator: Any, request: Request) -> Any:
    lock = coordinator.get_lock(request.name)
    return lock.acquire(blocking=request.wait or False) and lock


serve(
    features=["wait", "auto-renew"],
    fixed_ttl=TTL_SECONDS,
    connect=connect,
    acquire=acquire,
    release=lambda lock: lock.release(),
)
