"""Lets the judge of the clients test redis-py's `Lock` on the Redis port.

`Lock` promises one thing: after `acquire` or `reacquire` has succeeded, nobody else gets the lock until its timeout is
over. So the lock counts as held for this time, from the moment at which the call began.
"""

from __future__ import annotations

import asyncio
import math
import time
from pathlib import Path

import redis
from protocol import PLANTED_BUG, Failure, Json, serve
from redis.exceptions import LockNotOwnedError, RedisError
from redis.lock import Lock

# The clocks of the nodes may be 1% faster.
SAFE_PART = 0.99
# `acquire` cannot be interrupted, so it waits for this long at a time.
WAIT = 0.1


class RedisLock:
    def __init__(self) -> None:
        self.urls: list[str] = []
        self.token_file = Path()
        self.client = redis.Redis()
        self.held: Lock | None = None
        self.renewing: asyncio.Task[None] | None = None
        self.timeout = 0.0
        self.deadline = 0.0
        self.was_taken_early = False
        self.is_cancelled = False

    async def open(self, request: Json) -> Json:
        self.urls, self.token_file = request["redis"].split(","), Path(request["token_file"])
        self.use_next_node()
        return {"uses_redis": True}

    def use_next_node(self) -> None:
        self.urls.append(self.urls.pop(0))
        password = self.token_file.read_text().strip()
        self.client = redis.Redis.from_url(self.urls[0], password=password, socket_timeout=self.socket_timeout())

    def socket_timeout(self) -> float:
        # Wait longer for a long lock: if its grant is missed, it stays taken until its timeout.
        return max(self.timeout / 4, 0.5)

    async def lock(self, request: Json) -> Json:
        self.is_cancelled = self.was_taken_early = False
        if self.timeout != request["ttl_ms"] / 1000:
            self.timeout = request["ttl_ms"] / 1000
            self.use_next_node()
        wait = request.get("timeout_ms", math.inf) / 1000
        until = time.monotonic() + wait
        while True:
            lock = self.client.lock(request["name"], timeout=self.timeout, sleep=WAIT / 4, thread_local=False)
            began, kind = time.monotonic(), "held"
            try:
                if await asyncio.to_thread(lock.acquire, blocking=wait > 0, blocking_timeout=WAIT):
                    self.held, self.deadline = lock, began + SAFE_PART * self.timeout
                    self.renewing = asyncio.create_task(self.renew(lock))
                    return {}
            except RedisError:
                kind = "unavailable"
                self.use_next_node()
                await asyncio.sleep(WAIT)
            if self.is_cancelled or time.monotonic() >= until:
                raise Failure("cancelled" if self.is_cancelled else kind, "the lock was not acquired")

    async def renew(self, lock: Lock) -> None:
        while time.monotonic() < self.deadline:
            await asyncio.sleep(self.timeout / 8)
            lock.redis, began = self.client, time.monotonic()
            try:
                await asyncio.to_thread(lock.reacquire)
                self.deadline = began + SAFE_PART * self.timeout
            except LockNotOwnedError:
                self.was_taken_early = time.monotonic() < self.deadline
                return
            except RedisError:
                self.use_next_node()

    async def cancel(self, _: Json) -> None:
        self.is_cancelled = True

    async def check(self, _: Json) -> None:
        if self.was_taken_early:
            raise Failure("refused", "reacquire says that the lock is gone, before its timeout was over")
        if time.monotonic() >= self.deadline and PLANTED_BUG != "ignores-the-timeout":
            await self.close()
            raise Failure("lost", "the timeout of the lock is over")

    async def unlock(self, _: Json) -> None:
        await self.close()

    async def close(self) -> None:
        lock, self.held = self.held, None
        if lock is None or self.renewing is None:
            return
        self.renewing.cancel()
        lock.redis = self.client
        try:
            await asyncio.to_thread(lock.release)
        except RedisError as error:
            raise Failure("lost" if isinstance(error, LockNotOwnedError) else "unavailable", str(error)) from error


if __name__ == "__main__":
    asyncio.run(serve(RedisLock()))
