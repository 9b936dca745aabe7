"""For mypy, which must find each mistake that is marked as ignored, and no other. Nobody runs this."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, assert_type

import palisade
from palisade.testing import FakeCluster, TestNode

client, async_client = palisade.Client(), palisade.AsyncClient()


@client.with_lock("a", ttl=30)
def bill(customer: str, *, cents: int = 0) -> int:
    return cents


@client.with_lock(lambda customer: f"a/{customer}", skip=True)
def skip(customer: str) -> int:
    return 0


@client.with_lock("a")
def with_lock_first(lock: palisade.Lock, customer: str, data: Any = None) -> int:
    return lock.token


@client.with_lock("a", skip=bool(input()))
def with_lock_last(customer: Any, lock: palisade.Lock, **named: int) -> int:
    return lock.token


@client.with_lock("a")
def with_further_arguments(customer: str, **named: Any) -> int:
    return 0


@client.with_lock("a")
def with_one_object(anything: Any, count: int) -> int:
    return count


@client.with_lock("a")
def with_any_arguments(*arguments: Any, **named: Any) -> int:
    return 0


@client.with_lock("a")
def with_only_the_lock(lock: palisade.Lock) -> dict[str, Any]:
    return {}


class Shop:
    @client.with_lock("a")
    def bill(self, customer: str) -> int:
        return 0

    @client.with_lock(one_of=["a", "b"])
    def with_lock(self, lock: palisade.Lock, customer: str, data: Any = None) -> int:
        return lock.token

    @client.with_lock("a")
    def handle(self, *args: Any, lock: palisade.Lock, **options: Any) -> int:
        return lock.token


@async_client.with_lock("a")
async def bill_later(customer: str) -> int:
    return 0


@async_client.with_lock("a", skip=True)
async def skip_later(lock: palisade.AsyncLock, customer: str) -> int:
    return lock.token


@async_client.with_lock("a")
async def with_named_lock(customer: str, cents: int, *, lock: palisade.AsyncLock) -> int:
    return lock.token


@async_client.with_lock("a")
async def with_further_arguments_later(**named: int) -> int:
    return 0


async def work(lock: palisade.AsyncLock) -> int:
    return lock.token


async def parameters_and_results() -> None:
    assert_type(bill(customer="Ada", cents=1), int)
    assert_type(skip("Ada"), "int | None")
    assert_type(with_lock_first("Ada"), int)
    assert_type(with_lock_last(customer="Ada"), "int | None")
    assert_type(with_further_arguments("Ada", cents=1), int)
    assert_type(with_one_object("Ada", 1), int)
    assert_type(Shop().bill("Ada") + Shop().with_lock(customer="Ada") + Shop().handle(), int)
    assert_type(await bill_later("Ada"), int)
    assert_type(await skip_later("Ada"), "int | None")
    assert_type(await with_named_lock("Ada", 1), int)
    await with_further_arguments_later(5)  # type: ignore[call-arg]
    assert_type(with_any_arguments(1, a=2), int)
    assert_type(with_only_the_lock(), "dict[str, Any]")
    with_only_the_lock(1)  # type: ignore[call-arg]
    bill(5)  # type: ignore[arg-type]
    bill("Ada", cent=1)  # type: ignore[call-arg]
    skip()  # type: ignore[call-arg]
    with_lock_first(5)  # type: ignore[arg-type]
    with_further_arguments(5)  # type: ignore[arg-type]
    with_one_object("Ada", "1")  # type: ignore[arg-type]
    Shop().bill(5)  # type: ignore[arg-type]
    Shop().with_lock(5)  # type: ignore[arg-type]
    await bill_later(5)  # type: ignore[arg-type]
    await skip_later(5)  # type: ignore[arg-type]
    async_client.with_lock("a")(len)  # type: ignore[arg-type]


async def options(node: TestNode) -> None:
    client.lock("a", timout=3)  # type: ignore[call-arg]
    client.lead("a", print, tll=3)  # type: ignore[call-overload]
    client.with_lock("a", timout=3)  # type: ignore[call-overload]
    client.with_lock("a", timeout="3")  # type: ignore[call-overload]
    client.once("a", "v7", print, timout=3)  # type: ignore[call-arg]
    client.once("a", "v7", print, timeout="3")  # type: ignore[arg-type]
    client.once("a", "v7", print, shared=True)  # type: ignore[call-arg]
    client.record("a", print, timout=3)  # type: ignore[call-arg]
    async_client.with_lock("a", skip=True, timout=3)  # type: ignore[call-overload]
    await async_client.lead("a", work, tll=3)  # type: ignore[call-arg]
    await async_client.once("a", "v7", work, timout=3)  # type: ignore[call-arg]
    await async_client.record("a", work, ttl="3")  # type: ignore[arg-type]
    FakeCluster().client(timout=3)  # type: ignore[call-arg]
    FakeCluster().async_client(timeout="3")  # type: ignore[arg-type]
    node.client(timout=3)  # type: ignore[call-arg]
    node.async_client(owner=3)  # type: ignore[arg-type]


class CountingLock(palisade.Lock):
    def acquire(self) -> palisade.Lock:
        return super().acquire()


class CountingAsyncLock(palisade.AsyncLock):
    async def acquire(self) -> palisade.AsyncLock:
        return await super().acquire()


async def locks(lock: palisade.Lock, async_lock: palisade.AsyncLock) -> None:
    _blocking: AbstractContextManager[palisade.Lock] = lock
    _asynchronous: AbstractAsyncContextManager[palisade.AsyncLock] = async_lock
    lock.acquire(False)  # type: ignore[call-arg]
    await async_lock.acquire(blocking=False)  # type: ignore[call-arg]
