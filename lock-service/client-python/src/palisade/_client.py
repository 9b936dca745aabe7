"""The clients: the same for threads and for asyncio."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import math
import os
import socket
from collections.abc import Coroutine, Iterable, Mapping
from pathlib import Path
from typing import Any, Callable, Generic, Optional, Protocol, TypedDict, TypeVar, cast, overload
from urllib.parse import urlencode

from ._background import start, wait_aside
from ._cluster import Cluster
from ._connection import Json
from ._election import Follower
from ._errors import LockHeld, LockLost, Stopped
from ._http import Sockets
from ._keeper import finish
from ._lease import Lease, Options
from ._lock import AsyncLock, BaseLock, Lock, Lost
from ._login import find_cluster
from ._sockets import run
from ._watch import AsyncEvents, Events

T = TypeVar("T")
L = TypeVar("L", bound=BaseLock)
# The name of a host can have any bytes.
HOST = os.fsencode(socket.gethostname()).decode(errors="replace")


class Holder(TypedDict, total=False):
    """Who holds a lock. The HTTP API's reference has all fields."""

    owner: str | None
    value: str | None
    token: int
    mode: str
    age_ms: int
    remaining_ms: int


OnLeader = Callable[[Optional[Holder]], object]


class Stop(Protocol):
    """`threading.Event`, or whatever else says that the program should stop."""

    def is_set(self) -> bool: ...


class BaseClient(Generic[L]):
    """What `Client` and `AsyncClient` have in common."""

    _lock_type: type[L]

    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        token: str | Path | None = None,
        ca: str | Path | None = None,
        owner: str | None = None,
        timeout: float = 5.0,
    ) -> None:
        """Names the nodes of a cluster; sends nothing yet.

        urls: `http://HOST:PORT` of several nodes, as a list or separated by commas. Any node answers any request.
            Without a port, http means 7101 and https 443. By default, the cluster of the environment or of
            `palisade login`, with its token and CA.
        token: the bearer token, for clusters with an `--auth-file`. As a `Path`, the file that has it, which can be
            replaced at any time.
        ca: a PEM file with the CAs to trust for `https`; by default those of the machine.
        owner: who takes the locks, for people; by default host and process id.
        timeout: how long a call may take, retries included, in seconds. Waiting for a lock comes on top.
        """
        pem = None
        if urls is None:
            urls, token, ca, pem = find_cluster(token, ca)
        self._cluster = Cluster(urls, token, ca, pem, timeout)
        self._owner = owner

    def lock(
        self,
        name: str | Mapping[str, Any],
        *others: str | Mapping[str, Any],
        ttl: float = 15.0,
        timeout: float | None = None,
        shared: bool = False,
        permits: int | None = None,
        limit: int | None = None,
        minimum_hold: float = 0.0,
        value: str | None = None,
        stop_time: float = 1.0,
        through_outages: bool = False,
        lost: Lost | None = None,
        traceparent: str | None = None,
        maximum_hold: float | None = None,
        stop: Stop | None = None,
    ) -> L:
        """Prepares a lock; `with` or `acquire` takes it. Several names are taken together or not at all.

        ttl: how long the lock stays taken if this process dies, in seconds.
        timeout: how long to wait for it; 0 tries once, None waits for as long as it takes.
        shared: share it with others who do.
        permits, limit: take so many of the lock's `limit` permits. Everybody must name the same limit.
        minimum_hold: nobody else gets the lock for so many seconds, even if it is released earlier.
        value: a text that everybody can read while the lock is held.
        stop_time: how long you need to stop after a loss. The lock counts as lost so much earlier.
        through_outages: go on if no node answers, instead of raising `Unavailable`.
        lost: is called with the `LockLost` if the lock is lost: in a thread of its own, or in the asyncio loop.
        traceparent: the W3C trace context to pass on; by default that of OpenTelemetry's current span, if there is one.
        maximum_hold: the longest time that you may hold it. After that, it counts as lost, and is freed.
        stop: an event, for example of `threading`, that ends the wait with `Stopped` when any thread sets it.

        For several locks in different modes, write some as in the HTTP API: `{"name": "stock", "mode": "shared"}`.
        """
        for each in (name, *others):
            if not isinstance(each, (str, Mapping)):
                raise TypeError(f"{each!r} is no lock's name; write lock('a', 'b', ttl=15)")
        mode: dict[str, Any] = {"mode": "shared"} if shared else {}
        if permits is not None or limit is not None:
            if shared:
                raise ValueError("a lock is either shared or has permits: leave out shared=True, or permits and limit")
            mode = {"mode": "permits", "permits": permits or 1, "limit": limit}
        locks = [{"name": name, **mode} if isinstance(name, str) else dict(name) for name in (name, *others)]
        request: Json = {} if value is None else {"value": value}
        if minimum_hold:
            request["minimum_hold_ms"] = math.ceil(minimum_hold * 1000)
        if maximum_hold is not None and maximum_hold <= 0:
            raise ValueError(f"maximum_hold must be more than 0 s, not {maximum_hold}")
        options = Options(
            locks=locks,
            request=request,
            owner=self._owner or f"{HOST}:{os.getpid()}",
            ttl=ttl,
            stop_time=stop_time,
            timeout=timeout,
            through_outages=through_outages,
            maximum_hold=math.inf if maximum_hold is None else maximum_hold,
            traceparent=traceparent,
            stop=stop,
        )
        return self._lock_type(Lease(self._cluster, options), lost)


class Client(BaseClient[Lock]):
    """A client of one cluster, for programs with threads. Make one for the whole process; forks may use it too."""

    _lock_type = Lock

    def with_lock(
        self, name: str | Callable[..., str], *, skip: bool = False, **options: Any
    ) -> Callable[[Callable[..., T]], Callable[..., T]]:
        """A decorator for functions that only one process may run at a time, such as tasks of Celery.

        name: the lock, or a function that names it for the same arguments: `lambda customer: f"customers/{customer}"`.
        skip: return None at once if somebody else is at it, instead of waiting.
        options: those of `lock`.

        A function with a parameter `lock` gets the lock there. Its callers do not see this parameter.
        """
        options = {"timeout": 0, **options} if skip else options

        def decorate(function: Callable[..., T]) -> Callable[..., T]:
            if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
                raise TypeError(f"{function.__name__} goes on after it has returned: use `with client.lock(...)` in it")

            @functools.wraps(function)
            def call(*arguments: Any, **named: Any) -> T:
                lock = self.lock(name(*arguments, **named) if callable(name) else name, **options)
                try:
                    with lock:
                        return function(*arguments, **named, **({"lock": lock} if takes_lock else {}))
                except LockHeld:
                    if skip and not lock._lease.tokens:
                        return cast(T, None)
                    raise

            takes_lock = _hide_lock(function, call)
            return call

        return decorate

    @overload
    def lead(
        self,
        name: str,
        work: Callable[[Lock], T],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
    ) -> T: ...

    @overload
    def lead(
        self,
        name: str,
        work: Callable[[Lock], T],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
        stop: Stop | None,
    ) -> T | None: ...

    def lead(
        self,
        name: str,
        work: Callable[[Lock], T],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
        stop: Stop | None = None,
    ) -> T | None:
        """Calls `work` when this process has become the leader, again after each loss, until it returns.

        The leader is the holder of the lock `name`; `value` is what it publishes, such as its address. `work` must stop
        when the leadership is lost, so it should call `check` often.

        on_leader: is called with the `Holder` whenever another process has become the leader, and with None when nobody
            leads any more, in a thread of its own.
        stop: an event, for example of `threading`. When any thread sets it, this stops waiting and returns None. `work`
            must look at it too.
        """
        tell = functools.partial(wait_aside, "palisade-leader", on_leader or (lambda _: None))
        follower = Follower(self._cluster, name, tell)
        if on_leader is not None:
            # Without the caller's trace, because an election may go on for days.
            contextvars.Context().run(start, follower.follow_aside)
        try:
            while True:
                leadership = self.lock(
                    name, value=value, ttl=ttl, through_outages=True, maximum_hold=maximum_hold, stop=stop
                )
                leadership._lease.on_secret = follower.add_ours
                try:
                    with leadership:
                        return work(leadership)
                except LockLost:
                    if not leadership._lease.is_lost:
                        raise  # It was another lock.
                except Stopped:
                    if leadership._lease.tokens:
                        raise
                    return None
        finally:
            follower.is_over = True

    def holders(self, name: str) -> list[Holder]:
        """Who holds the lock now. The first is the leader, if it is an election's."""
        return run(_holders(self._cluster, self._cluster.threads, name))

    def fence(self, name: str, token: int) -> str:
        """Compares a token with the newest of the lock: `superseded` is final, `current` was true a moment ago, and
        `unknown` was never issued."""
        return run(_fence(self._cluster, self._cluster.threads, name, token))

    def watch(self, name: str | None = None, *, prefix: str = "", after: str | None = None) -> Events:
        """The events of one lock, or of all whose names begin with `prefix`: from the first `next` on, or after the
        `position` of an earlier event. It goes on through outages, without gaps, until you stop reading, or any thread
        calls its `close`."""
        return Events(self._cluster, {"prefix": prefix} if name is None else {"lock": name}, after)

    def close(self) -> None:
        """Waits a few seconds for locks that are being freed in the background, and closes idle connections. The end of
        the process does the same."""
        run(finish(self._cluster.threads))
        self._cluster.threads.close()


class AsyncClient(BaseClient[AsyncLock]):
    """A client of one cluster, for asyncio. The methods are those of `Client`."""

    _lock_type = AsyncLock

    def with_lock(
        self, name: str | Callable[..., str], *, skip: bool = False, **options: Any
    ) -> Callable[[Callable[..., Coroutine[Any, Any, T]]], Callable[..., Coroutine[Any, Any, T]]]:
        """Like `Client.with_lock`, for coroutine functions. Cancels the work when the lock is lost."""
        options = {"timeout": 0, **options} if skip else options

        def decorate(function: Callable[..., Coroutine[Any, Any, T]]) -> Callable[..., Coroutine[Any, Any, T]]:
            if not inspect.iscoroutinefunction(function):
                raise TypeError(f"{function.__name__} is no coroutine function: use `Client`")

            @functools.wraps(function)
            async def call(*arguments: Any, **named: Any) -> T:
                lock = self.lock(name(*arguments, **named) if callable(name) else name, **options)
                try:
                    async with lock:
                        return await lock.run(function(*arguments, **named, **({"lock": lock} if takes_lock else {})))
                except LockHeld:
                    if skip and not lock._lease.tokens:
                        return cast(T, None)
                    raise

            takes_lock = _hide_lock(function, call)
            return call

        return decorate

    async def lead(
        self,
        name: str,
        work: Callable[[AsyncLock], Coroutine[Any, Any, T]],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
    ) -> T:
        """Like `Client.lead`. Cancels `work` when the leadership is lost. To stop, cancel the task that calls this.

        on_leader: is called in this loop.
        """

        async def tell(leader: Holder | None) -> None:
            if on_leader is not None:
                on_leader(leader)

        follower = Follower(self._cluster, name, tell)
        following = on_leader and asyncio.ensure_future(follower.follow(self._cluster.tasks()))
        try:
            while True:
                leadership = self.lock(name, value=value, ttl=ttl, through_outages=True, maximum_hold=maximum_hold)
                leadership._lease.on_secret = follower.add_ours
                try:
                    async with leadership:
                        return await leadership.run(work(leadership))
                except LockLost:
                    if not leadership._lease.is_lost:
                        raise
        finally:
            if following:
                following.cancel()

    async def holders(self, name: str) -> list[Holder]:
        """Like `Client.holders`."""
        return await _holders(self._cluster, self._cluster.tasks(), name)

    async def fence(self, name: str, token: int) -> str:
        """Like `Client.fence`."""
        return await _fence(self._cluster, self._cluster.tasks(), name, token)

    def watch(self, name: str | None = None, *, prefix: str = "", after: str | None = None) -> AsyncEvents:
        """Like `Client.watch`. Its `aclose` ends it."""
        return AsyncEvents(self._cluster, {"prefix": prefix} if name is None else {"lock": name}, after)

    async def close(self) -> None:
        """Like `Client.close`."""
        await finish(self._cluster.tasks())
        self._cluster.tasks().close()


async def _holders(cluster: Cluster, sockets: Sockets, name: str) -> list[Holder]:
    reply = await cluster.call(sockets, f"/v1/locks?{urlencode({'name': name})}")
    return cast("list[Holder]", reply["holders"])


async def _fence(cluster: Cluster, sockets: Sockets, name: str, token: int) -> str:
    reply = await cluster.call(sockets, f"/v1/fence?{urlencode({'lock': name, 'token': token})}")
    return str(reply["verdict"])


def _hide_lock(function: Callable[..., object], call: Callable[..., object]) -> bool:
    """Whether the function has a parameter `lock`. `call` looks as if it had none, because Celery checks arguments."""
    signature = inspect.signature(function)
    seen = [parameter for parameter in signature.parameters.values() if parameter.name != "lock"]
    call.__signature__ = signature.replace(parameters=seen)  # type: ignore[attr-defined]
    return len(seen) < len(signature.parameters)
