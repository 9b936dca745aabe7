"""The client's own threads, and its clock.

There is no asyncio loop here. Under gevent, these threads are greenlets, and all other greenlets would see such a loop.

**Starting a thread never waits for a mutex.** An exception from a signal handler (Ctrl-C, the soft time limit of a task
queue) can leave a mutex of Python code locked, for example in `Thread`, `Future`, `Condition` or a log handler. That is
why this module does not use `concurrent.futures`.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import functools
import inspect
import logging
import operator
import os
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any

log = logging.getLogger("palisade")

# How a blocking function can fail. It cannot be cancelled, so its `CancelledError` is about some other task.
FAILURES = (Exception, asyncio.CancelledError)
# How often a long wait checks whether it should stop.
CHECK_INTERVAL = 0.25
# The longest time that a fork waits for the client's threads.
LONGEST_FORK_DELAY = 1.0
# How often an idle reserve checks whether it is still wanted, if nobody wakes it.
RESERVE_INTERVAL = 1.0
# Has one item for each further warning that may be written at the same time. If no item is left, the log handlers are
# stuck, and new warnings are dropped.
_warning_slots = deque(range(100))
# Has an item for each observation that `close` and the end of the process wait for.
unfinished: set[object] = set()
# The threads that `start` has started. The value says whether the thread will take long.
_threads: dict[int, Callable[[], object]] = {}
# The threads that did not end while a fork waited.
_overdue: set[int] = set()
# The ids that the operating system had for the threads that have ended last.
_ended: deque[int] = deque(maxlen=16)

# Returns the seconds on a clock that never jumps. On Linux and macOS, it keeps running while the machine is suspended.
# `partial` also hides the function from freezegun, which replaces `time.monotonic` in all modules.
now: Callable[[], float] = functools.partial(time.monotonic)
if sys.platform == "linux":
    now = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    now = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)


class _Pause:
    # Whether the resident threads must end, because the process is about to fork.
    is_on = False


pause = _Pause()


def start(function: Callable[[], object], is_long: Callable[[], object] = lambda: False) -> bool:
    """Calls a function of the client in a new thread. Returns False if Python cannot start one, as during its exit.

    is_long: says whether the function will still take so long that a fork should not wait for it.
    """

    def run() -> None:
        thread = threading.get_ident()
        _overdue.discard(thread)  # An earlier thread may have had this id.
        _threads[thread] = is_long
        try:
            function()
        finally:
            _ended.append(threading.get_native_id())
            _threads.pop(thread, None)

    if sys.is_finalizing():
        return False
    try:
        _thread.start_new_thread(run, ())
    except RuntimeError as error:
        if "thread" not in str(error):  # A signal handler has raised it.
            raise
        return False
    return True


class Resident:
    """A thread that runs `loop` while `is_needed`. `loop` returns when that is no longer so."""

    def __init__(self, loop: Callable[[], object], is_needed: Callable[[], object]) -> None:
        self._loop, self._is_needed = loop, is_needed
        # Interrupted or simultaneous callers can start several threads. The one that gets this mutex stays.
        self._mutex = _thread.allocate_lock()
        self.is_running = self._mutex.locked
        # Has an item until the thread that was started last has reached the mutex.
        self._starting: list[bool] = []

    def ensure(self) -> bool:
        """Call this after `is_needed` has become true. Returns False if the thread cannot be started."""
        if self.is_running():
            return True
        starting = [True]
        if start(functools.partial(self._run, starting), is_long=lambda: not pause.is_on):
            self._starting = starting
            return True
        # In this order, a thread that takes the mutex just now is not missed.
        return bool(self._starting) or self.is_running()

    def _run(self, starting: list[bool]) -> None:
        while self._mutex.acquire(blocking=False):
            try:
                starting.clear()
                self._loop()
            finally:
                self._mutex.release()
            # Check after the release, because `ensure` starts no thread while the mutex is locked.
            if not self._is_needed():
                return
        starting.clear()


class Reserve:
    """Threads that are started in advance, for jobs that must run even if the process can start no further thread."""

    def __init__(self, size: int = 1) -> None:
        self._size = size
        self.reset()

    def reset(self) -> None:
        self._is_wanted: Callable[[], object] = lambda: False
        self._is_filled = False
        self._jobs: deque[Callable[[], object]] = deque()
        self._bells: set[Mailbox[bool]] = set()
        self._threads = [Resident(self._serve, self._is_needed) for _ in range(self._size)]

    def fill(self, is_wanted: Callable[[], object], count: int = 1) -> bool:
        """Keeps up to `count` threads while `is_wanted`. Returns False if they cannot be started."""
        self._is_wanted = is_wanted
        is_complete = all(thread.ensure() for thread in self._threads[:count])
        self._is_filled = is_complete and count > 0
        return is_complete

    def start(self, job: Callable[[], object]) -> None:
        """Runs a function of the client in a new thread, or else in the reserve."""
        if not start(job):
            self.submit(job)

    def submit(self, job: Callable[[], object]) -> None:
        """Without a reserve, as while Python exits, the caller runs the job."""
        self._jobs.append(job)
        self.wake()
        # A thread that has just been started does not run yet.
        has_thread = any(thread.is_running() for thread in self._threads) or (self._is_filled and self._is_wanted())
        if sys.is_finalizing() or not has_thread:
            self._run_jobs()

    def wake(self) -> None:
        for bell in self._bells.copy():
            bell.put(True)

    def _is_needed(self) -> object:
        return self._jobs or self._is_wanted()

    def _serve(self) -> None:
        bell: Mailbox[bool] = Mailbox()  # Created in this thread, which may be a greenlet.
        self._bells.add(bell)
        try:
            while self._is_needed():
                self._run_jobs()
                if self._is_wanted():
                    bell.get(RESERVE_INTERVAL)
        finally:
            self._bells.discard(bell)

    def _run_jobs(self) -> None:
        while job := _take(self._jobs):
            job()


# For all that is less urgent than renewals and losses: releases in the background, warnings and observers.
chores = Reserve()


def has_free_thread() -> bool:
    started: Mailbox[bool] = Mailbox()
    return start(lambda: started.put(True)) and bool(started.get(LONGEST_FORK_DELAY))


def is_background() -> bool:
    """Whether `start` has started this thread. The garbage collector may call the program's finalizers in it."""
    return threading.get_ident() in _threads


def wait_for_threads() -> bool:
    """Lets the client's threads end before a fork, because Python warns of programs that fork with threads.

    Returns False if one of them hangs. Later forks do not wait while this thread is still there.
    """

    def busy() -> set[int]:
        return {thread for thread, is_long in running.items() if thread in _threads and not is_long()}

    running = _threads.copy()
    if is_background() or busy() & _overdue:
        return False
    _overdue.clear()
    until = now() + LONGEST_FORK_DELAY
    while now() < until:
        if not busy():
            # After a thread has ended, the operating system still counts it for a moment.
            others = set(_ended.copy()) - {threading.get_native_id()}
            if not any(os.path.exists(f"/proc/self/task/{thread}") for thread in others):
                return True
        time.sleep(0.0001)
    _overdue.update(busy())
    return not _overdue


def call_safely[T](name: str, callback: Callable[[T], object], argument: T) -> None:
    """Calls an application's callback, and logs its exception."""
    try:
        if inspect.iscoroutine(callback(argument)):
            log.error("%s has returned a coroutine, which is never awaited: use asyncio.create_task", name)
    except FAILURES:
        log.exception("%s has failed", name)


def call_in_thread(
    name: str, function: Callable[[], object], otherwise: Callable[[Callable[[], object]], object] = chores.submit
) -> None:
    """Calls a function of the program in a new thread, because it may block. Without one, `otherwise` runs it."""
    borrowing = functools.partial(_lend_thread, function)

    def start_thread() -> None:
        try:
            threading.Thread(target=function, name=name, daemon=True).start()
        except RuntimeError:
            borrowing()

    # `Thread.start` waits for mutexes of `threading`, so call it in yet another thread.
    if not start(start_thread):
        otherwise(borrowing)


def _lend_thread(function: Callable[[], object]) -> None:
    """Runs a function of the program as if it had a thread of its own: it may use the client, and call `sys.exit`."""
    thread = threading.get_ident()
    if (is_long := _threads.pop(thread, None)) is None:
        function()
        return
    try:
        with contextlib.suppress(SystemExit):
            function()
    finally:
        _threads[thread] = is_long


def call_in_thread_and_wait(name: str, function: Callable[..., object], *arguments: Any) -> None:
    """Like `call_in_thread`, but waits until the function has returned."""
    returned: queue.SimpleQueue[None] = queue.SimpleQueue()

    def call() -> None:
        try:
            function(*arguments)
        finally:
            returned.put(None)

    call_in_thread(name, call, operator.call)
    returned.get()


class Mailbox[T]:
    """A queue for one reader.

    Not a `SimpleQueue`, whose `get` blocks all greenlets unless `queue` is patched as well as `_thread`.
    """

    def __init__(self) -> None:
        self.items: deque[T] = deque()
        # Released when an item arrives.
        self._bell = _thread.allocate_lock()
        self._bell.acquire()

    def put(self, item: T) -> None:
        self.items.append(item)
        with contextlib.suppress(RuntimeError):  # It is already released.
            self._bell.release()

    def get(self, seconds: float) -> T | None:
        """Returns the first item, or None if there is none in time."""
        while not self.items:
            if not self._bell.acquire(timeout=seconds):
                break
        return self.items.popleft() if self.items else None


class Workers:
    """Runs jobs in their order, in a limited number of threads. A thread ends when no job is left."""

    def __init__(self, count: int, start_thread: Callable[[Callable[[], None]], object] = chores.start) -> None:
        self._start_thread = start_thread
        self.waiting: deque[Callable[[], object]] = deque()
        # Has one item for each further thread that may run jobs.
        self._slots = deque(range(count))

    def submit(self, job: Callable[[], object]) -> None:
        self.waiting.append(job)
        if self._slots:
            self._start_thread(self._work)

    def _work(self) -> None:
        while self.waiting and (slot := _take(self._slots)) is not None:
            try:
                if job := _take(self.waiting):
                    job()
            except Exception as error:
                warn("a background job has failed: %r", error)
            finally:
                self._slots.append(slot)


def _take(items: deque[Any]) -> Any:
    """Removes and returns the first item, or None. Other threads may do the same."""
    try:
        return items.popleft()
    except IndexError:
        return None


def warn(text: str, *arguments: object) -> None:
    """Logs a warning from any thread, without waiting for the handlers."""

    def write() -> None:
        try:
            log.warning(text, *arguments)
        finally:
            _warning_slots.append(0)

    with contextlib.suppress(IndexError):
        _warning_slots.pop()
        call_in_thread("palisade-log", write)


def _begin_child() -> None:
    """Forgets the parent's threads in a forked child."""
    global _warning_slots
    _warning_slots = deque(range(100))
    _threads.clear()
    unfinished.clear()
    chores.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_begin_child)
