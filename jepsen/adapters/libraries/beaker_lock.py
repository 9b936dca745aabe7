#!/usr/bin/env python3
"""Beaker's RedisSynchronizer."""

import uuid
from typing import Any

import redis
from beaker.ext.redisnm import RedisSynchronizer
from lock_adapter import Request, serve


def acquire(client: Any, request: Request) -> Any:
    lock = RedisSynchronizer(request.name, client)
    # Beaker's owner is the thread, but each lease must be a separate owner.
    lock.LOCK_EXPIRATION, lock.MACHINE_ID = request.ttl, uuid.uuid4()
    return lock.acquire_write_lock(wait=False) and lock


serve(
    connect=lambda host, port: redis.StrictRedis(host, port, socket_timeout=10),
    acquire=acquire,
    release=lambda lock: lock.release_write_lock(),
)
