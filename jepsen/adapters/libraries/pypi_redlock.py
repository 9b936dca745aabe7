#!/usr/bin/env python3
"""PyPI's redlock, used as a context manager, on one Redis server."""

from contextlib import ExitStack
from typing import Any

from lock_adapter import Request, serve
from redlock.lock import RedLockError, RedLockFactory


def acquire(factory: Any, request: Request) -> Any:
    block = ExitStack()
    try:
        block.enter_context(factory.create_lock(request.name, ttl=request.ttl * 1000, retry_times=1, retry_delay=0))
    except RedLockError:
        return None
    return block


serve(
    connect=lambda host, port: RedLockFactory([{"host": host, "port": port, "socket_timeout": 10}]),
    acquire=acquire,
    release=lambda block: block.close(),
)
