"""The lock objects that programs use. Each object can be acquired only once. A wrong call never frees its lock.

An exception from a signal handler can interrupt any of these methods at any point. The method then sets
`Lease.is_wanted` to False, which needs no waiting, so that the lock is freed.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Iterator
from types import TracebackType
from typing import Any, cast

from ._acquisition import Acquisition
from ._background import call_in_thread, call_safely, is_background, warn
from ._block import Block, LossMessage, is_caused_by_loss
from ._cluster import Cluster
from ._errors import LockLost, PalisadeError, Refused, Unavailable
from ._keeper import Keeper
from ._lease import Lease
from ._misuse import RejectsAsync, RejectsWith
from ._results import check_ended, check_ended_in_loop, check_succeeded
from ._statement import Statement
from ._work import Work, cancel_and_wait, raise_at_shutdown

Lost = Callable[[LockLost], object]

SINGLE_USE = (
    "a lock object is single-use, and locks are not reentrant: call client.lock(...) for each use; "
    "to release a lock at the end of a block, write `with lock.acquire():` in the thread or task that acquires it"
)
RELEASED_BY_WITH = (
    "locks are not reentrant: a `with` on the result of acquire() has already released this lock; "
    "remove either that `with` or this release()"
)


class _Exit:
    """An `__exit__` method that notices when a `with` statement binds it, which happens before `__enter__`.

    If an exception skips `__exit__`, the lock is freed when its object is deleted. That is safe only after a `with`
    statement. A program that calls `__enter__` itself, or through an `ExitStack`, may drop the object and work on.
    """

    def __init__(self, method: Any) -> None:
        self._method = method

    def __get__(self, lock: BaseLock | None, kind: type | None = None) -> Any:
        if lock is not None:
            lock._statement = Statement.of_caller()
        return self._method.__get__(lock, kind)


def _ends_with_statement[F: Callable[..., object]](method: F) -> F:
    return cast(F, _Exit(method))


class BaseLock:
    """What `Lock` and `AsyncLock` have in common."""

    def __init__(self, cluster: Cluster, lease: Lease, lost: Lost | None) -> None:
        self._cluster, self._lease, self._lost = cluster, lease, lost
        self._is_unused = threading.Lock()  # The first `acquire` locks it, and nothing unlocks it.
        self._owner: object = None
        # The `with` statement that is about to call `__enter__`.
        self._statement: Statement | None = None
        # The threads or tasks whose `acquire` failed because this object had already been used.
        self._rejected_callers: list[object] = []

    def check(self) -> float:
        """Returns for how many seconds the lock is safe to use even if no further renewal succeeds.

        Raises `LockLost` if the lock is no longer safe to use. It reads the clock, so the result is correct even if the
        whole process was paused.
        """
        left = self._lease.check()
        if not self._lease.is_wanted:
            raise self._lease.loss_error("it has been released")
        return left

    @property
    def held(self) -> bool:
        """Whether `check` succeeds."""
        try:
            self.check()
        except LockLost:
            return False
        return True

    @property
    def name(self) -> str:
        """The name of the first lock. With `one_of`, this is the lock that you got."""
        return self._lease.first_name()

    @property
    def attempt(self) -> int | None:
        """In the work of `once`: the number of this attempt, from 1. Otherwise None."""
        return self._lease.attempt

    @property
    def previous_attempt(self) -> str | None:
        """`failed`, or `unfinished` if any part of the work may already be done. `None` if no attempt has run."""
        return self._lease.previous_attempt

    @property
    def token(self) -> int:
        """The fencing token. For several locks, it belongs to the first lock. Raises `LockLost` like `check`."""
        return next(iter(self.tokens.values()))

    @property
    def tokens(self) -> dict[str, int]:
        """The fencing token of each lock. Raises `LockLost` like `check`."""
        self.check()
        return dict(self._lease.tokens)

    def _claim(self, caller: object) -> None:
        if not self._is_unused.acquire(blocking=False):
            raise RuntimeError(SINGLE_USE)
        self._owner = self._lease.caller = caller
        self._lease.lock_ref = weakref.ref(self)

    def _begin_acquire(self, caller: object) -> None:
        try:
            self._claim(caller)
        except RuntimeError:
            self._rejected_callers.append(caller)
            raise

    def _enter(self, caller: object) -> None:
        """Begins a `with` block."""
        self._claim(caller)
        self._mark_entered()

    def _mark_entered(self) -> None:
        # `ExitStack` binds `__exit__` first too, but in a function that has returned by now.
        if self._statement and self._statement.is_on_stack():
            self._lease.statement = self._statement

    def _check_value(self, value: object) -> None:
        if value is not None and not isinstance(value, str):
            raise TypeError(f"value must be a string or None, not {type(value).__name__}")
        self.check()

    @contextlib.contextmanager
    def _warn_if_unrecorded(self) -> Iterator[None]:
        """Surrounds the recording of a failure, so that the caller gets the error of the work."""
        try:
            yield
        except PalisadeError as error:
            if not isinstance(error, LockLost):
                warn("the failure of the job %s may not be recorded: %s", self.name, error)

    def _check_may_release(self, caller: object) -> None:
        """Rejects the `release` in the `finally` of a failed `acquire`. The holder may pass the lock on later."""
        if caller is not self._owner and caller in self._rejected_callers:
            self._rejected_callers.remove(caller)
            raise RuntimeError("another thread or task holds this lock; acquire() has failed in this one")

    def _check_second_release(self) -> None:
        """A second `release` does nothing."""


class Lock(BaseLock):
    """A lock for programs with threads. Use each object only once, preferably in a `with` statement.

    Locks are not reentrant. A second `acquire()`, or `with` on a held lock, raises `RuntimeError`, and the first caller
    keeps the lock.
    """

    def __init__(self, cluster: Cluster, lease: Lease, lost: Lost | None) -> None:
        super().__init__(cluster, lease, lost)
        self._is_updating = threading.Lock()

    def acquire(self) -> Lock:
        """Waits for the lock. Raises `LockHeld` if it does not become free within the `timeout` of `Client.lock`.

        Returns a handle, which has the methods of the lock. The thread can also use it in one `with` statement, whose
        end releases the lock, as in `with lock.acquire():`. After that, the handle's `release` raises `RuntimeError`.
        """
        self._begin_acquire(threading.current_thread())
        try:
            self._wait()
            handle = _LockHandle(self)
            # This loop makes Python raise a pending exception of a signal handler here, and not after the return.
            for _ in range(9):
                pass
            return handle
        except BaseException as error:
            self._lease.is_wanted = False
            self._end(error)
            raise

    def release(self) -> None:
        """Frees the lock. Raises `LockLost` if the lock was already lost, so somebody else may have held it.

        It waits up to 5 s, the client's `timeout`, or half of the time until the local deadline, whichever is shortest.
        Then it continues in the background. Time in the client's queue does not count while the cluster serves other
        requests, but the wait always ends before the local deadline. For a lost lock, it does not wait at all.
        """
        # Call as little as possible before `try`. An exception from a signal handler there would leave the lock held.
        if self._rejected_callers:
            self._check_may_release(threading.current_thread())
        if not self._lease.tokens:
            self._lease.check()  # raises `LockLost`, because the lock has not been acquired
        if self._lease.is_wanted:
            try:
                self._lease.check()
            finally:
                self._lease.is_wanted = False
                self._end()
        else:
            self._check_second_release()

    def set_value(self, value: str | None) -> None:
        """Changes the text that others read with `holders`, for each lock of this object. None removes the text.

        Raises `LockLost` if the lock is not held. After any error, each lock has the old or the new value. The error's
        `maybe_applied` says whether a lock may have the new one.
        """
        self._check_value(value)
        with self._is_updating:  # Otherwise, the retry of an older value could replace a newer one.
            requests = []
            try:
                for name in self._lease.tokens:
                    requests.append(request := self._lease.update_request(name, value, self.check))
                    self._lease.record_update(self._cluster.threads().call(request))
            except PalisadeError as error:
                self._lease.record_failed_update(error, requests)
                raise

    def __enter__(self) -> Lock:
        self._enter(threading.current_thread())
        try:
            return self._begin_block()
        except BaseException as error:
            self._lease.is_wanted = False
            self._end(error)
            raise

    @_ends_with_statement
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.release()
        except LockLost:
            if error is None:
                raise

    def _begin_block(self) -> Lock:
        self._wait()
        return self

    def _ended[T](self, result: T) -> T:
        """Returns the result of the program's work, unless it shows that the work has not ended."""
        check_ended(result, self._lease.check_while_work_runs)
        return result

    def _do_job[T](self, work: Callable[[Lock], T]) -> T:
        """Acquires the lock, does the work, and records its result. An interruption, such as Ctrl-C, is no result."""
        with self:
            try:
                result = self._ended(work(self))
                check_succeeded(result)
            except Exception as error:
                with self._warn_if_unrecorded():
                    self._finish(error)
                raise
            self._finish(None)
            return result

    def _finish(self, error: Exception | None) -> None:
        self.check()
        request = self._lease.begin_finish(error, self._cluster.nodes.has_closed(self._lease.since))
        try:
            self._cluster.threads().call(request)
            self._lease.record_finish()
        except (Refused, Unavailable) as failure:
            raise self._lease.record_failed_finish(failure, request) from None
        finally:
            self._end()

    def _wait(self) -> None:
        threads = self._cluster.threads()
        self._lease.on_loss = functools.partial(_report_loss_in_thread, self._cluster.local.keeper, self._lost)
        self._lease.has_callback = self._lost is not None
        acquisition = Acquisition(self._lease, self._cluster)
        while not acquisition.is_done:
            if acquisition.must_end_lease:
                self._end_lease()
            while pause := acquisition.pause():
                time.sleep(pause)
            try:
                reply = threads.call(acquisition.next_request())
            except (Refused, Unavailable) as error:
                acquisition.record_error(error)
            else:
                acquisition.record(reply)

    def _end(self, error: BaseException | None = None) -> None:
        # A finalizer may call this in the background thread, which must not wait. That thread ends the lease later
        # anyway.
        if not is_background():
            self._lease.report_end(error)
            self._end_lease()

    def _end_lease(self) -> None:
        with self._lease.ending() as requests:
            for request in requests:
                self._cluster.threads().call(request)


class AsyncLock(BaseLock):
    """A lock for asyncio. Use each object only once, preferably in an `async with` statement.

    If the lock is lost, the task that has entered `async with` is cancelled, and the statement raises `LockLost`. So,
    as with `asyncio.timeout`, only a context manager or a fixture should `yield` in the block. Any other generator's
    consumer gets the `CancelledError`.
    """

    def __init__(self, cluster: Cluster, lease: Lease, lost: Lost | None) -> None:
        super().__init__(cluster, lease, lost)
        self._is_updating = asyncio.Lock()

    async def acquire(self) -> AsyncLock:
        """Like `Lock.acquire`."""
        self._begin_acquire(asyncio.current_task())
        handle = _AsyncLockHandle(self)
        await self._acquire()
        return handle

    def _report_loss_to_this_loop(self) -> None:
        self._lease.on_loss = functools.partial(_report_loss, asyncio.get_running_loop(), self._lost)

    async def _acquire(self) -> None:
        self._report_loss_to_this_loop()
        try:
            await self._wait()
        except BaseException as error:
            self._lease.is_wanted = False
            await self._end(error)
            raise

    async def release(self) -> None:
        """Frees the lock. Raises `LockLost` if the lock was already lost, so somebody else may have held it."""
        if self._rejected_callers:
            self._check_may_release(asyncio.current_task())
        if not self._lease.tokens:
            self._lease.check()
        if self._lease.is_wanted:
            try:
                self._lease.check()
            finally:
                self._lease.is_wanted = False
                if self._lease.block:
                    self._lease.block.spare()
                await self._end()
        else:
            self._check_second_release()

    async def set_value(self, value: str | None) -> None:
        """Like `Lock.set_value`."""
        self._check_value(value)
        async with self._is_updating:
            requests = []
            try:
                for name in self._lease.tokens:
                    requests.append(request := self._lease.update_request(name, value, self.check))
                    self._lease.record_update(await self._cluster.tasks().call(request))
            except PalisadeError as error:
                self._lease.record_failed_update(error, requests)
                raise

    async def __aenter__(self) -> AsyncLock:
        self._enter(asyncio.current_task())
        lock = await self._begin_block()
        self._lease.block = Block()
        return lock

    @_ends_with_statement
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._lease.block
        loss = block.end(error) if block else None
        if is_caused_by_loss(error):  # The lost lock may be an outer one.
            self._lease.needs_stop_time = True
        try:
            await cancel_and_wait(self._lease.work, is_cancelled=self._lease.has_cancelled_work)
        finally:
            try:
                await self.release()
            except LockLost:
                if error is None:
                    raise
        if loss is not None:
            raise loss from None

    async def _begin_block(self) -> AsyncLock:
        await self._acquire()
        return self

    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Does work while the lock is held. If the lock is lost, cancels the work and raises `LockLost`.

        Use it after `acquire`, or in another task than that of `async with`. Like `Client.with_lock`, it raises
        `TypeError` if the result is unfinished work.
        """
        lease = self._lease
        running = Work(work)
        lease.work.add(running.task)
        if not self.held:
            running.task.cancel()
        with lease.block.leave_loss_to_run() if lease.block else contextlib.nullcontext():
            try:
                await running.wait(lambda: lease.block is not None and lease.block.has_cancelled)
            finally:
                lease.work.discard(running.task)
            try:
                if not running.task.cancelled() and running.task.exception() is None:
                    await check_ended_in_loop(running.task.result(), lease.check_while_work_runs)
            except TypeError:
                lease.check_not_lost()
                raise
        try:
            self.check()
        except LockLost as loss:
            raise loss from None if running.task.cancelled() else running.task.exception()
        return running.task.result()

    async def _run_in_block[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, but a decorated function stays in its caller's task, with its context variables."""
        try:
            result = await work
            await check_ended_in_loop(result, self._lease.check_while_work_runs)
        except Exception:
            self._lease.check_not_lost()
            raise
        return result

    async def _do_job[T](self, work: Callable[[AsyncLock], Coroutine[Any, Any, T]]) -> T:
        """Like `Lock._do_job`. After a cancellation there is no result, because the work may have returned early."""
        async with self:
            try:
                with raise_at_shutdown():
                    result = await self.run(work(self))
                check_succeeded(result)
            except Exception as error:
                with self._warn_if_unrecorded():
                    await self._finish(error)
                raise
            await self._finish(None)
            return result

    async def _finish(self, error: Exception | None) -> None:
        await cancel_and_wait(self._lease.work)
        self.check()
        request = self._lease.begin_finish(error, self._cluster.nodes.has_closed(self._lease.since))
        try:
            await self._cluster.tasks().call(request)
            self._lease.record_finish()
        except (Refused, Unavailable) as failure:
            raise self._lease.record_failed_finish(failure, request) from None
        finally:
            await self._end()

    async def _wait(self) -> None:
        tasks, acquisition = self._cluster.tasks(), Acquisition(self._lease, self._cluster)
        while not acquisition.is_done:
            if acquisition.must_end_lease:
                await self._end_lease()
            while pause := acquisition.pause():
                await asyncio.sleep(pause)
            try:
                reply = await tasks.call(acquisition.next_request())
            except (Refused, Unavailable) as error:
                acquisition.record_error(error)
            else:
                acquisition.record(reply)

    async def _end(self, error: BaseException | None = None) -> None:
        self._lease.report_end(error)
        await self._end_lease()

    async def _end_lease(self) -> None:
        with self._lease.ending() as requests:
            for request in requests:
                await self._cluster.tasks().call(request)


class _Handle(BaseLock):
    """What `acquire` returns: the same lock, except that `with` takes it over instead of acquiring it."""

    __slots__ = ("_lock", "_entered", "_is_released_by_with")

    def __init__(self, lock: Any) -> None:
        self.__dict__, self._lock, self._is_released_by_with = lock.__dict__, lock, False
        self._entered = threading.Lock()  # The first `with` locks it, and nothing unlocks it.

    def _enter(self, caller: object) -> None:
        # `gather` and `shield` acquire the lock in a task of its own.
        if caller is not self._owner and not (isinstance(self._owner, asyncio.Task) and self._owner.done()):
            self._lease.is_misused = True  # The statement may have the only reference.
            raise RuntimeError(SINGLE_USE)
        if not (self._lease.is_wanted and self._entered.acquire(blocking=False)):
            raise RuntimeError(SINGLE_USE)
        self._owner = self._lease.caller = caller
        self._mark_entered()

    def _check_second_release(self) -> None:
        """The program may have relied on the lock since a `with` in some helper has released it."""
        if self._is_released_by_with:
            raise RuntimeError(RELEASED_BY_WITH)


class _LockHandle(_Handle, Lock, RejectsAsync):
    def _begin_block(self) -> Lock:
        self.check()
        return cast(Lock, self._lock)

    @_ends_with_statement
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        ends_hold = self._entered.locked() and self._lease.is_wanted
        Lock.__exit__(self, kind, error, trace)
        self._is_released_by_with = ends_hold and error is None


class _AsyncLockHandle(_Handle, AsyncLock, RejectsWith):
    async def _begin_block(self) -> AsyncLock:
        self._report_loss_to_this_loop()
        if not self.held:
            await self.release()  # raises `LockLost`
        return cast(AsyncLock, self._lock)

    @_ends_with_statement
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        ends_hold = self._entered.locked() and self._lease.is_wanted
        await AsyncLock.__aexit__(self, kind, error, trace)
        self._is_released_by_with = ends_hold and error is None


def _tell_loss(lost: Lost | None, lease: Lease, loss: LockLost) -> None:
    """Tells the program of a loss, and then the observer."""
    try:
        if lost is not None:
            call_safely("the `lost` callback", lost, loss)
    finally:
        lease.report_end()


def _report_loss_in_thread(keeper: Keeper, lost: Lost | None, lease: Lease, loss: LockLost) -> None:
    """Calls `lost` in another thread, so that it may block and use the client."""
    if lost is not None:
        in_reserve = functools.partial(keeper.call_back_in_reserve, lease.secret or "")
        call_in_thread("palisade-lost", functools.partial(_tell_loss, lost, lease, loss), in_reserve)
    elif lease.reporter.is_open:
        call_in_thread("palisade-observer", lease.report_end)


def _report_loss(loop: asyncio.AbstractEventLoop, lost: Lost | None, lease: Lease, loss: LockLost) -> None:
    """Cancels the work and calls `lost`, both in the program's asyncio loop."""

    def stop() -> None:
        lease.has_cancelled_work = True
        if lease.work or lease.block:
            lease.needs_stop_time = True
        for task in lease.work:
            task.cancel(LossMessage(loss))
        if lease.block:
            lease.block.cancel(loss)
        _tell_loss(lost, lease, loss)

    try:
        loop.call_soon_threadsafe(stop)
    except RuntimeError:  # the loop has been closed
        call_in_thread("palisade-observer", lease.report_end)
