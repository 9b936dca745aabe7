"""`Client` for threads and `AsyncClient` for asyncio, which have the same methods."""

from __future__ import annotations

import annotationlib
import asyncio
import contextlib
import functools
import inspect
import math
import os
import socket
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Self, TypedDict, Unpack, cast, overload
from urllib.parse import urlencode

from ._arguments import (
    check_callback,
    check_decorated,
    check_files,
    check_flags,
    check_metadata,
    check_names,
    check_optional,
    check_query,
    check_stop,
    check_work,
    due_field,
    duration,
    run_fields,
    seconds,
    wait_limit,
    wrong_kind,
)
from ._background import FAILURES, call_in_thread_and_wait, call_safely, now
from ._cluster import Cluster
from ._election import Candidacy, Follower, view_request
from ._errors import LockHeld, Refused, Stopped
from ._history import History, history_request
from ._keeper import pauses_until_finished, wait_until_finished
from ._lease import Lease, Options, Stop
from ._lock import AsyncLock, BaseLock, Lock, Lost
from ._login import find_cluster
from ._nodes import Nodes
from ._observer import Observer
from ._request import Json, Request
from ._route import Route, Tls, check_headers, parse_path_prefix, parse_proxy
from ._secret import hides_arguments
from ._settings import Credentials, Endpoint, choose_schemes, parse_endpoints
from ._watch import AsyncEvents, Events, Stream

if TYPE_CHECKING:
    import httpx

    from ._types import AsyncDecorator, Decorator, JobOptions, LockOptions

# A host name can contain bytes that are not valid UTF-8.
HOST = os.fsencode(socket.gethostname()).decode(errors="replace")


class Holder(TypedDict, total=False):
    """Who holds a lock. The HTTP API's reference has all fields."""

    owner: str | None
    value: str | None
    token: int
    lease_id: str
    mode: str
    permits: int
    age_ms: int
    remaining_ms: int
    ttl_ms: int


OnLeader = Callable[[Holder | None], object]
LockName = str | Callable[..., str] | None


class BaseClient[L: BaseLock]:
    """What `Client` and `AsyncClient` have in common."""

    _lock_type: type[L]

    @hides_arguments
    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        token: str | Path | None = None,
        ca: str | Path | None = None,
        owner: str | None = None,
        timeout: float = 5.0,
        proxy: str | None = None,
        certificate: str | Path | None = None,
        key: str | Path | None = None,
        headers: Mapping[str, str] | None = None,
        path_prefix: str | None = None,
        transport: httpx.BaseTransport | httpx.AsyncBaseTransport | None = None,
        observer: Observer | None = None,
    ) -> None:
        """Creates a client of a cluster. It sends nothing yet.

        urls: `http://HOST:PORT` of several nodes, as a list or separated by commas. Any node answers any request. The
            default port is 7101 for http, and 443 for https. Without `urls`, the client uses the cluster that
            environment variables name, or that `palisade login` has stored, with its access token and CA.
            `HOST:PORT` means https if there is a CA. Otherwise it means http, but is rejected if an access token would
            leave this machine.
        token: the access token, for clusters with an `--auth-file`. A `Path` names a file that contains the access
            token. The file can be replaced at any time.
        ca: a PEM file with the CAs to trust for `https`. By default, the client trusts the CAs of the machine. The
            client reads the file again if it cannot verify a node's certificate.
        owner: a text that shows people who holds the locks. By default, it is the host and the process id.
        timeout: how long a call may take, retries included, in seconds. The time spent waiting for a lock does not
            count.
        proxy: `http://[USER:PASSWORD@]HOST:PORT` of a proxy for all requests. Without it, connections are direct,
            whatever `HTTP_PROXY` says.
        certificate, key: PEM files with a client certificate and its private key. Leave out `key` if the file of the
            certificate contains it.
        headers: further headers for every request.
        path_prefix: the path under which a gateway serves the HTTP API, such as `/locks`.
        transport: your own transport of httpx, instead of `proxy`, `ca`, `certificate` and `key`. The client never
            closes it. `AsyncClient` needs an asynchronous one, and then renews its locks in your asyncio loop, so a
            blocked loop can lose them. Await `close` before the loop ends, or a release may not be sent. `Client` sends
            each request in a new thread, which costs more CPU time.
            Create the transport after a fork, because a forked child keeps its connections open. Give it
            `limits=httpx.Limits(max_connections=None)`, and a `keepalive_expiry` below the idle time of any load
            balancer, because the client cannot drop its idle connections. To reset the connections of abandoned
            requests, give it `socket_options=[(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))]`.
        observer: a function that gets an `Observation` for each wait, grant, release and loss. The client calls it in a
            separate thread, for one observation after the other. If 10,000 observations are waiting, it drops those of
            further lock requests, and logs a warning.
        """
        if (timeout := seconds("timeout", timeout, may_be_infinite=True)) <= 0:
            raise ValueError(f"timeout must be more than 0 s, not {timeout}; to try a lock once, pass 0 to lock()")
        check_callback("observer", observer, "an Observation")
        check_optional((str, Path), "a string, or the Path of a file", token=token or None)
        check_optional(str, "a string", owner=owner or None)
        check_files(ca=ca, certificate=certificate, key=key)
        if transport is not None:
            for name, value in {"proxy": proxy, "ca": ca, "certificate": certificate, "key": key}.items():
                if value:
                    raise ValueError(f"{name} has no effect together with transport: set it on the transport")
        pem, saved = None, list[Endpoint]()
        if urls is None:
            urls, token, ca, pem, saved = find_cluster(token, ca)
        endpoints, credentials, via = parse_endpoints(urls), Credentials(token), parse_proxy(proxy)
        headers = check_headers(headers, has_token=any(credentials.headers()))
        has_token = any(credentials.headers()) or "authorization" in headers
        endpoints = choose_schemes(endpoints, saved, has_ca=bool(ca), has_token=has_token, has_proxy=via is not None)
        needs_tls = transport is None and any(endpoint.is_https for endpoint in endpoints)
        route = Route(
            tls=Tls(needs_tls, ca, pem, certificate, key),
            proxy=via,
            headers=headers,
            path_prefix=parse_path_prefix(path_prefix),
            transport=transport,
        )
        self._cluster = Cluster(Nodes(endpoints, credentials, route, timeout), is_async=isinstance(self, AsyncClient))
        self._owner, self._observer = owner, observer

    def lock(
        self,
        name: str | Mapping[str, Any] | None = None,
        *others: str | Mapping[str, Any],
        one_of: Iterable[str] | None = None,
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
        owner: str | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> L:
        """Creates a lock object. Use `with` or `acquire` to acquire the lock.

        If you name several locks, they are acquired together or not at all.

        one_of: instead of `name`, up to 1,024 locks of which you get the first that is free. `Lock.name` says which.
        ttl: how long the lock stays held if this process dies, in seconds.
        timeout: how long to wait for the lock. 0 or less tries once. None waits without a limit.
        shared: hold the lock together with other clients that also set `shared`.
        permits, limit: acquire `permits` of the lock's `limit` permits. All clients must use the same limit.
        minimum_hold: nobody else gets the lock for this many seconds, even if you release it earlier.
        value: a text that everybody can read while the lock is held. `set_value` changes it.
        owner: a text that shows people who holds the lock, instead of the client's `owner`.
        metadata: further texts by name, which everybody can read in the lock's lease. They cost one more request.
        stop_time: how long your work needs to stop after the lock is lost. If renewals fail, the lock counts as lost
            earlier by this time. If a loss cancels the work, the client frees the lock only after this time.
        through_outages: keep trying until `timeout` if no node answers, instead of raising `Unavailable`.
        lost: a function that is called with the `LockLost` error if the lock is lost. `Client` calls it in another
            thread, and `AsyncClient` calls it in the asyncio loop.
        traceparent: the W3C trace context to send. By default, the client uses OpenTelemetry's current span, if there
            is one.
        maximum_hold: the longest time that you may hold the lock. After this time, the lock counts as lost, and is
            freed.
        stop: an event, such as `threading.Event`. When any thread sets it, the wait ends with `Stopped`.

        To give a lock its own mode, write it as in the HTTP API: `{"name": "stock", "mode": "shared"}`.

        Locks are not reentrant. A `with` inside a `with` of the same lock raises `LockHeld` with the code
        `already_held`. After `acquire()` or through a `@contextmanager`, another thread may release the lock. So a
        second request waits until `timeout`, and logs a warning after 5 s.
        """
        names = check_names(name, others, one_of)
        check_flags(shared=shared, through_outages=through_outages)
        check_optional(str, "a string", value=value, owner=owner, traceparent=traceparent)
        check_optional(int, "a whole number", permits=permits, limit=limit)
        check_callback("lost", lost, "the LockLost")
        check_stop(stop)
        mode: dict[str, Any] = {"mode": "shared"} if shared else {}
        if permits is not None or limit is not None:
            if shared:
                raise ValueError("a lock is either shared or has permits: leave out shared=True, or permits and limit")
            mode = {"mode": "permits", "permits": 1 if permits is None else permits, "limit": limit}
        if mode and one_of is not None:
            raise ValueError("one_of is always exclusive: leave out shared, permits and limit")
        locks = [{"name": each, **mode} if isinstance(each, str) else dict(each) for each in names]
        request: Json = {} if value is None else {"value": value}
        if minimum_hold is not None and (hold_ms := math.ceil(seconds("minimum_hold", minimum_hold) * 1000)):
            if hold_ms < 0:
                raise ValueError(f"minimum_hold must be 0 s or more, not {minimum_hold}")
            request["minimum_hold_ms"] = hold_ms
        maximum_hold = math.inf if maximum_hold is None else seconds("maximum_hold", maximum_hold, may_be_infinite=True)
        if maximum_hold <= 0:
            raise ValueError(f"maximum_hold must be more than 0 s, not {maximum_hold}")
        options = Options(
            locks=locks,
            is_one_of=one_of is not None,
            request=request,
            owner=owner or self._owner or f"{HOST}:{os.getpid()}",
            metadata=check_metadata(metadata),
            ttl=duration("ttl", ttl),
            stop_time=duration("stop_time", stop_time),
            timeout=wait_limit(timeout),
            through_outages=through_outages,
            maximum_hold=maximum_hold,
            traceparent=traceparent,
            stop=stop,
            observer=self._observer,
        )
        lease = Lease(options, self._cluster.local.keeper, self._cluster.nodes.timeout)
        return self._lock_type(self._cluster, lease, lost)

    def _job_lock(self, name: str, work: object, job: Json, next_due: datetime | None, options: Mapping[str, Any]) -> L:
        """Creates a lock object whose hold is recorded. `job` has the fields of the request that name its run."""
        if not isinstance(name, str):
            raise TypeError(f"a job needs the name of one lock, not {name!r}")
        for option in ("one_of", "shared", "permits", "limit"):
            if (value := options.get(option)) is not None and value is not False:
                raise ValueError(f"a job has one exclusive lock: leave out {option}")
        check_work(work, isinstance(self, AsyncClient))
        lock = self.lock(name, **{"through_outages": True, **options})
        lock._lease.options.job = job | due_field(next_due)
        return lock

    def _check_election(self, name: object, work: object, on_leader: object) -> None:
        check_names(name, (), None)
        check_work(work, isinstance(self, AsyncClient))
        check_callback("on_leader", on_leader or None, "the Holder or None")

    def _stream(self, name: str | None, prefix: str, after: str | None) -> Stream:
        check_query(
            **{key: it for key, it in {"name": name, "prefix": prefix, "after": after}.items() if it is not None}
        )
        if name is not None and prefix:
            raise TypeError("give either the name of a lock, or prefix")
        return Stream(
            {"prefix": "" if prefix is None else prefix} if name is None else {"lock": name}, after, self._cluster.nodes
        )


class Client(BaseClient[Lock]):
    """A client of one cluster, for programs with threads. Make one for the whole process.

    A forked child may use the client too, but does not inherit its locks: using one of them raises `LockLost`.
    A client cannot be pickled, so do not pass it as an argument to a task or a process pool.
    """

    _lock_type = Lock

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Calls `close`, which releases no lock."""
        self.close()

    @overload
    def with_lock(
        self, name: LockName = None, *, skip: Literal[False] = False, **options: Unpack[LockOptions]
    ) -> Decorator[NoReturn]: ...

    @overload
    def with_lock(self, name: LockName = None, *, skip: bool, **options: Unpack[LockOptions]) -> Decorator[None]: ...

    def with_lock(self, name: LockName = None, *, skip: bool = False, **options: Unpack[LockOptions]) -> Any:
        """A decorator for functions that only one process may run at a time, such as Celery tasks.

        name: the name of the lock, or a function that computes the name from the arguments of the decorated function:
            `lambda customer: f"customers/{customer}"`. Leave it out if you give `one_of`.
        skip: return None at once if somebody else holds the lock, instead of waiting. During the wait after a restore,
            nobody can hold it, so the call raises `Unavailable`.
        options: the same options as for `lock`.

        If the decorated function has a parameter `lock`, it receives the lock object. Callers do not pass this
        parameter. Type checkers know the other parameters only if `lock` is the first, or follows `self`.

        The function must finish before it returns. The call raises `TypeError` if it returns a coroutine, an unstarted
        generator, a `map` or `filter` object, a pending `Future`, or a running thread or process, even inside a list or
        dict. First it cancels futures and timers, and keeps the lock until all that runs has ended. Other lazy objects,
        such as `Pool.imap` or a Django `QuerySet`, are not detected.
        """
        lock_options = _decorator_options(name, skip, options)

        def decorate(function: Any) -> Callable[..., Any]:
            check_decorated(function, is_async=False)

            @functools.wraps(function)
            def call(*arguments: Any, **named: Any) -> Any:
                lock = self.lock(name(*arguments, **named) if callable(name) else name, **lock_options)
                try:
                    with lock:
                        return lock._ended(call_with(lock, arguments, named))
                except LockHeld:
                    if skip and not lock._lease.tokens:
                        return None
                    raise

            call_with = _hide_lock_parameter(function, call)
            return call

        return decorate

    @overload
    def lead[T](
        self,
        name: str,
        work: Callable[[Lock], T],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
        owner: str | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> T: ...

    @overload
    def lead[T](
        self,
        name: str,
        work: Callable[[Lock], T],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
        owner: str | None = None,
        metadata: Mapping[str, str] | None = None,
        stop: Stop | None,
    ) -> T | None: ...

    def lead[T](
        self,
        name: str,
        work: Callable[[Lock], T],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
        owner: str | None = None,
        metadata: Mapping[str, str] | None = None,
        stop: Stop | None = None,
    ) -> T | None:
        """Waits until this process is the leader, calls `work`, and returns its result.

        The leader is the holder of the lock `name`. If the process loses the leadership, this method waits and calls
        `work` again. `work` must stop when the leadership is lost, so it should call `check` often.
        An `Exception` after a loss is only logged. The lease is revoked when `work` returns or raises, so `work` must
        first wait for the threads that it uses. If it returns unfinished work, the rules of `with_lock` apply.

        value: a text that the leader publishes, such as its address. `work` can change it with `set_value`.
        owner, metadata: as for `lock`.
        on_leader: a function that is called with the `Holder` whenever another process has become the leader, and with
            None when nobody leads any more. It runs in a separate thread.
        stop: an event, such as `threading.Event`. When any thread sets it, this method stops waiting and returns None.
            `work` must check the event too.
        """
        self._check_election(name, work, on_leader)
        tell = functools.partial(call_in_thread_and_wait, "palisade-leader", call_safely, "on_leader", on_leader)
        options: Json = {"value": value, "ttl": ttl, "maximum_hold": maximum_hold, "owner": owner, "metadata": metadata}
        follower = Follower(self._cluster, name, tell)
        candidacy = Candidacy(follower)
        try:
            if on_leader is not None:
                follower.follow_in_background()
            while True:
                leadership = self.lock(name, through_outages=True, stop=stop, **options)
                candidacy.adopt(leadership._lease)
                try:
                    with leadership:
                        return leadership._ended(work(leadership))
                except FAILURES as error:
                    if isinstance(error, Stopped) and not leadership._lease.tokens:
                        return None
                    if not candidacy.continues_after(leadership._lease, error):
                        raise
        finally:
            candidacy.is_active = False
            follower.stop()

    def once(
        self,
        name: str,
        run: str,
        work: Callable[[Lock], object],
        *,
        max_attempts: int = 3,
        retry_failed: bool = False,
        next_due: datetime | None = None,
        **options: Unpack[JobOptions],
    ) -> bool:
        """Calls `work` with the lock, unless this run has succeeded. Returns whether it has called `work`.

        If `work` returns, the run has succeeded. If it raises an `Exception`, the run has failed. After a loss of the
        lock, an interruption or `stop`, the attempt is unfinished, and the next caller takes over. Work that dies just
        before its result is recorded runs again, so make it repeatable or use the fencing token.

        The job history records the type name of an exception, or the message of a `JobError`. `KeyboardInterrupt` and
        `sys.exit` are interruptions. If `stop` is set when `work` returns, this method raises `Stopped`.

        `work` must finish before it returns. Otherwise the attempt fails with `TypeError`, as `with_lock` explains. It
        also fails if `work` returns a future that has failed.

        A Celery task that retries this call needs `retry_failed=True`, or each retry raises `RunFailed` without calling
        `work`. Also set `max_attempts` to the task's `max_retries + 1`.

        Raises `RunFailed` if the run gets no further attempt, and `LockLost` or `Unavailable` if the cluster does not
        confirm the success.

        run: the name of the run, such as a date or a version.
        max_attempts: how many attempts the run may have, by all callers together.
        retry_failed: also try again after a failure, and not only after an unfinished attempt.
        next_due: when the job's next success is due, if this call succeeds: the next scheduled start, plus the time
            that the job may take. After this date, the job is shown as overdue. It must have a time zone.
        options: the same options as for `lock`, for one exclusive lock. `through_outages` is on by default.
        """
        lock = self._job_lock(name, work, run_fields(run, max_attempts, retry_failed), next_due, options)
        with _unless_done(lock):
            lock._do_job(work)
        return bool(lock._lease.tokens)

    def record[T](
        self, name: str, work: Callable[[Lock], T], *, next_due: datetime | None = None, **options: Unpack[JobOptions]
    ) -> T:
        """Like `once` without a run: always calls `work`, records how it has ended, and returns its result."""
        return self._job_lock(name, work, {}, next_due, options)._do_job(work)

    def history(self, name: str, run: str | None = None) -> History:
        """Returns the holds of `once` and `record`. With `run`, it returns only those of this run, and its state."""
        return cast(History, self._cluster.threads().call(history_request(name, run)))

    def holders(self, name: str) -> list[Holder]:
        """Returns who holds the lock now. If the lock is used with `lead`, the first holder is the leader."""
        return cast("list[Holder]", self._cluster.threads().call(view_request(name))["holders"])

    def fence(self, name: str, token: int) -> str:
        """Checks whether the lock is still held with this fencing token.

        Returns `current` if it was a moment ago. Returns `superseded` if the lock was released or lost, even if nobody
        has acquired it since, which is final. Returns `unknown` if the fencing token was never issued.
        """
        return str(self._cluster.threads().call(_fence_request(name, token))["verdict"])

    def watch(self, name: str | None = None, *, prefix: str = "", after: str | None = None) -> Events:
        """Returns an iterator over the events of one lock, or of all locks whose names begin with `prefix`.

        The watch begins with the first call of `next`. If `after` is the `position` of an earlier event, the watch
        begins after that event instead. It continues through outages without missing an event, until you stop reading
        or any thread calls the iterator's `close`.
        """
        return Events(self._cluster.threads, self._stream(name, prefix, after))

    def close(self) -> None:
        """Waits for locks that are being freed and for the observer, and closes idle connections.

        The same happens automatically when the process ends. Both stop waiting when no release has finished for 3 s,
        and log how many are left. During an outage, calls that still run then fail with `Unavailable`. Otherwise they
        continue, also through later outages. Held locks and later calls work as before.
        """
        threads = self._cluster.threads()
        wait_until_finished()
        self._cluster.nodes.closed_at = now()
        threads.close()
        self._cluster.local.background.close()


class AsyncClient(BaseClient[AsyncLock]):
    """A client of one cluster, for asyncio. It has the same methods as `Client`.

    A cancel scope of anyio, as in FastAPI, also applies to the work of `with_lock`, `lock.run`, `lead`, `once` and
    `record`. Shielded parts, such as `anyio.to_thread.run_sync`, finish before the lock is released, so shield your
    clean-up. A job that was cancelled is unfinished, even if its work then returns.

    asyncio cannot cancel a thread. So after any other cancellation, a worker thread of anyio or FastAPI keeps running
    without the lock. A thread of `asyncio.to_thread` does so after every cancellation. If a loss has cancelled
    the work, such a thread has `stop_time` to stop before the client frees the lock. `close` waits for that.
    """

    _lock_type = AsyncLock

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Calls `close`, which releases no lock."""
        await self.close()

    @overload
    def with_lock(
        self, name: LockName = None, *, skip: Literal[False] = False, **options: Unpack[LockOptions]
    ) -> AsyncDecorator[NoReturn]: ...

    @overload
    def with_lock(
        self, name: LockName = None, *, skip: bool, **options: Unpack[LockOptions]
    ) -> AsyncDecorator[None]: ...

    def with_lock(self, name: LockName = None, *, skip: bool = False, **options: Unpack[LockOptions]) -> Any:
        """Like `Client.with_lock`, for coroutine functions. Cancels the work when the lock is lost."""
        lock_options = _decorator_options(name, skip, options)

        def decorate(function: Any) -> Callable[..., Coroutine[Any, Any, Any]]:
            check_decorated(function, is_async=True)

            @functools.wraps(function)
            async def call(*arguments: Any, **named: Any) -> Any:
                lock = self.lock(name(*arguments, **named) if callable(name) else name, **lock_options)
                try:
                    async with lock:
                        return await lock._run_in_block(call_with(lock, arguments, named))
                except LockHeld:
                    if skip and not lock._lease.tokens:
                        return None
                    raise

            call_with = _hide_lock_parameter(function, call)
            return call

        return decorate

    async def lead[T](
        self,
        name: str,
        work: Callable[[AsyncLock], Coroutine[Any, Any, T]],
        *,
        value: str | None = None,
        ttl: float = 15.0,
        on_leader: OnLeader | None = None,
        maximum_hold: float | None = None,
        owner: str | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> T:
        """Like `Client.lead`. Cancels `work` when the leadership is lost. To stop, cancel the task that calls this.

        on_leader: a function that is called in the caller's asyncio loop.
        """
        self._check_election(name, work, on_leader)
        options: Json = {"value": value, "ttl": ttl, "maximum_hold": maximum_hold, "owner": owner, "metadata": metadata}
        tell = functools.partial(call_safely, "on_leader", on_leader or (lambda _: None))
        follower = Follower(self._cluster, name, tell)
        candidacy = Candidacy(follower)
        following = on_leader and asyncio.ensure_future(follower.follow_in_task())
        try:
            while True:
                leadership = self.lock(name, through_outages=True, **options)
                candidacy.adopt(leadership._lease)
                try:
                    async with leadership:
                        return await leadership.run(work(leadership))
                except Exception as error:
                    if not candidacy.continues_after(leadership._lease, error):
                        raise
        finally:
            candidacy.is_active = False
            if following:
                following.cancel()

    async def once(
        self,
        name: str,
        run: str,
        work: Callable[[AsyncLock], Coroutine[Any, Any, object]],
        *,
        max_attempts: int = 3,
        retry_failed: bool = False,
        next_due: datetime | None = None,
        **options: Unpack[JobOptions],
    ) -> bool:
        """Like `Client.once`. Cancels the work when the lock is lost. A cancelled attempt is unfinished.

        `work` must return a coroutine. A synchronous function is executed, but its attempt then fails with `TypeError`.

        To stop a job, cancel the task that calls this method, or all tasks. If you cancel only the task that runs
        `work`, and `work` suppresses the cancellation and returns, the attempt succeeds. The client runs a task of its
        own during a job, so `work` must not await or cancel `all_tasks()`.
        """
        lock = self._job_lock(name, work, run_fields(run, max_attempts, retry_failed), next_due, options)
        with _unless_done(lock):
            await lock._do_job(work)
        return bool(lock._lease.tokens)

    async def record[T](
        self,
        name: str,
        work: Callable[[AsyncLock], Coroutine[Any, Any, T]],
        *,
        next_due: datetime | None = None,
        **options: Unpack[JobOptions],
    ) -> T:
        """Like `Client.record`. Cancels the work when the lock is lost."""
        return await self._job_lock(name, work, {}, next_due, options)._do_job(work)

    async def history(self, name: str, run: str | None = None) -> History:
        """Like `Client.history`."""
        return cast(History, await self._cluster.tasks().call(history_request(name, run)))

    async def holders(self, name: str) -> list[Holder]:
        """Like `Client.holders`."""
        return cast("list[Holder]", (await self._cluster.tasks().call(view_request(name)))["holders"])

    async def fence(self, name: str, token: int) -> str:
        """Like `Client.fence`."""
        return str((await self._cluster.tasks().call(_fence_request(name, token)))["verdict"])

    def watch(self, name: str | None = None, *, prefix: str = "", after: str | None = None) -> AsyncEvents:
        """Like `Client.watch`. To end the watch, call the iterator's `aclose`.

        The watch remains usable after `asyncio.wait_for` times out, and no events are lost.
        """
        return AsyncEvents(self._cluster.tasks, self._stream(name, prefix, after))

    async def close(self) -> None:
        """Like `Client.close`."""
        for pause in pauses_until_finished():
            await asyncio.sleep(pause)
        self._cluster.nodes.closed_at = now()
        self._cluster.tasks().close()
        await asyncio.sleep(0)  # The loop closes the sockets in its next step.
        self._cluster.local.background.close()


def _fence_request(name: str, token: int) -> Request:
    check_query(name=name)
    if not (isinstance(token, bytes) or str(token).lstrip("-").isdigit()):
        raise wrong_kind("token", "a fencing token, such as lock.token", token)
    return Request(f"/v1/fence?{urlencode({'lock': name, 'token': token})}")


@contextlib.contextmanager
def _unless_done(lock: BaseLock) -> Iterator[None]:
    """Swallows the answer that the run has succeeded, but no error of the work."""
    try:
        yield
    except Refused as error:
        if error.code != "run_done" or lock._lease.tokens:
            raise


def _decorator_options(name: object, skip: bool, options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the options of `lock` for each call of a decorated function."""
    check_flags(skip=skip)
    if name is None:
        # An iterator would be empty at the second call.
        options = {**options, "one_of": check_names(None, (), options.get("one_of"))}
    return {"timeout": 0, **options} if skip else options


def _hide_lock_parameter[T](
    function: Callable[..., T], call: Callable[..., object]
) -> Callable[[BaseLock, tuple[Any, ...], Json], T]:
    """Removes the parameter `lock` from the signature of the wrapper `call`, because Celery checks arguments.

    Returns what calls `function` with the arguments of `call`, and with the lock if it has this parameter.
    """
    # An annotation may name a type that does not exist yet, or only for type checkers.
    signature = inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
    seen = [parameter for parameter in signature.parameters.values() if parameter.name != "lock"]
    call.__signature__ = signature.replace(parameters=seen)  # type: ignore[attr-defined]
    positional = [each.name for each in signature.parameters.values() if each.kind <= each.POSITIONAL_OR_KEYWORD]
    place = positional.index("lock") if "lock" in positional else None

    def call_with(lock: BaseLock, arguments: tuple[Any, ...], named: Json) -> T:
        if place is not None and len(arguments) > place:
            return function(*arguments[:place], lock, *arguments[place:], **named)
        return function(*arguments, **named, **({"lock": lock} if "lock" in signature.parameters else {}))

    return call_with
