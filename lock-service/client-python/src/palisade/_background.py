"""The background thread, which renews the leases of this process and ends the leases that are no longer needed.

The thread runs its own asyncio loop. So a program keeps its locks even if it blocks its threads or its own loop.

**The thread never waits for a mutex that another thread uses.** An exception from a signal handler (Ctrl-C, the soft
time limit of a task queue) can leave a mutex of Python code locked, for example in `Future`, `Condition` or a log
handler.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import functools
import logging
import os
import selectors
import sys
import threading
import time
from collections import deque
from collections.abc import Coroutine
from typing import Any, Callable

log = logging.getLogger("palisade")

# The longest time that a fork waits for this thread.
LONGEST_FORK_DELAY = 1.0
# Has one item for each further warning that may be written at the same time. If no item is left, the log handlers are
# stuck, and new warnings are dropped.
_warning_slots = deque(range(100))


# Returns the seconds on a clock that never jumps. On Linux and macOS, it keeps running while the machine is suspended.
now: Callable[[], float] = time.monotonic
if sys.platform == "linux":
    now = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    now = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)


class _Background:
    """The loop of this process, and the thread that runs it."""

    def __init__(self) -> None:
        # Unlike epoll, poll has no state in the kernel that a forked child could change for its parent.
        self.loop = asyncio.SelectorEventLoop(getattr(selectors, "PollSelector", selectors.DefaultSelector)())
        self.loop.set_exception_handler(lambda _, context: warn("%s", context))
        self.thread: int | None = None
        self.native_id = 0
        # Interrupted or simultaneous callers can start several threads. The thread that gets this mutex runs the loop,
        # and the other threads end.
        self._run_mutex = _thread.allocate_lock()

    def run(self) -> None:
        if self._run_mutex.acquire(timeout=1):
            threading.current_thread().name = "palisade"
            self.thread, self.native_id = threading.get_ident(), threading.get_native_id()
            try:
                self.loop.run_forever()
            finally:
                self.thread = None
                self._run_mutex.release()


# Only the first item is used. Callers that race each other may append further items.
_running: list[_Background] = []
# What a forked child has inherited from its parents. See `_begin_child`.
_inherited: list[object] = []


def start(function: Callable[..., Coroutine[Any, Any, object]], *arguments: Any) -> None:
    """Calls a coroutine function in the background thread, and does not wait."""
    if not _running:
        _running.append(_Background())
    loop = _running[0].loop
    loop.call_soon_threadsafe(lambda: loop.create_task(function(*arguments)))
    resume()


def resume() -> None:
    """Starts the thread if there is none."""
    if _running and _running[0].thread is None:
        # Not `threading.Thread`, whose `start` breaks if it is interrupted.
        _thread.start_new_thread(_running[0].run, ())


def pause() -> None:
    """Ends the thread before a fork, because Python 3.12 warns of programs that fork while they have threads."""
    background = _running[0] if _running else None
    if background is None or background.thread is None or is_background():
        return
    background.loop.call_soon_threadsafe(background.loop.stop)
    until = time.monotonic() + LONGEST_FORK_DELAY
    # After the loop has stopped, the operating system still counts the thread for a moment.
    while background.thread or os.path.exists(f"/proc/self/task/{background.native_id}"):
        if time.monotonic() > until:
            break
        time.sleep(0.0001)


def is_running() -> bool:
    return bool(_running) and _running[0].thread is not None


def is_background() -> bool:
    """Whether this is the background thread. The garbage collector may call the program's finalizers in it."""
    return bool(_running) and _running[0].thread == threading.get_ident()


def call_in_thread(name: str, function: Callable[..., object], *arguments: Any) -> None:
    """Calls a function of the program in a new thread, because the function may block."""
    thread = threading.Thread(target=function, args=arguments, name=name, daemon=True)
    with contextlib.suppress(RuntimeError):  # Python is shutting down
        # `Thread.start` waits for mutexes of `threading`, so call it in yet another thread.
        _thread.start_new_thread(thread.start, ())


async def call_in_thread_and_wait(name: str, function: Callable[..., object], *arguments: Any) -> None:
    """Like `call_in_thread`, but waits until the function has returned."""
    loop = asyncio.get_running_loop()
    has_returned = asyncio.Event()

    def call() -> None:
        try:
            function(*arguments)
        finally:
            loop.call_soon_threadsafe(has_returned.set)

    call_in_thread(name, call)
    await has_returned.wait()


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
    """Resets this module in a forked child.

    The child keeps a reference to the parent's loop. Deleting the loop would close connections that the parent still
    uses.
    """
    global _running, _warning_slots
    _inherited.append(_running)
    _running, _warning_slots = [], deque(range(100))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=pause, after_in_child=_begin_child)
