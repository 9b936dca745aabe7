"""The thread that renews the locks of this process, and frees what nobody wants any more.

It runs an asyncio loop of its own, so a program that blocks its threads or its own loop keeps its locks.

**It never waits for a lock that another thread takes.** An exception from a signal handler (Ctrl-C, the soft time limit
of a task queue) can leave locks of Python code locked, for example those of `Future`, `Condition` and log handlers.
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
LONGEST_PAUSE = 1.0
# Warnings that may be written at the same time. Further ones are dropped: the handlers are stuck.
_warnings = deque(range(100))


# Seconds on a clock that runs on while the machine is suspended and never jumps.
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
        # Interrupted or simultaneous callers can start several threads. One runs the loop, the others end.
        self._turn = _thread.allocate_lock()

    def run(self) -> None:
        if self._turn.acquire(timeout=1):
            threading.current_thread().name = "palisade"
            self.thread, self.native_id = threading.get_ident(), threading.get_native_id()
            try:
                self.loop.run_forever()
            finally:
                self.thread = None
                self._turn.release()


# The first is in use.
_running: list[_Background] = []
_of_parents: list[object] = []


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
    until = time.monotonic() + LONGEST_PAUSE
    # The operating system still counts it for a moment.
    while background.thread or os.path.exists(f"/proc/self/task/{background.native_id}"):
        if time.monotonic() > until:
            break
        time.sleep(0.0001)


def is_running() -> bool:
    return bool(_running) and _running[0].thread is not None


def is_background() -> bool:
    """Whether this is the background thread. The garbage collector may call the program's finalizers in it."""
    return bool(_running) and _running[0].thread == threading.get_ident()


def aside(name: str, function: Callable[..., object], *arguments: Any) -> None:
    """Calls what belongs to the program in a thread of its own, because it may block."""
    thread = threading.Thread(target=function, args=arguments, name=name, daemon=True)
    with contextlib.suppress(RuntimeError):  # Python is shutting down
        # `start` waits for locks of `threading`, so it is called in yet another thread.
        _thread.start_new_thread(thread.start, ())


async def wait_aside(name: str, function: Callable[..., object], *arguments: Any) -> None:
    """Like `aside`, but waits until the function has returned."""
    loop = asyncio.get_running_loop()
    has_returned = asyncio.Event()

    def call() -> None:
        try:
            function(*arguments)
        finally:
            loop.call_soon_threadsafe(has_returned.set)

    aside(name, call)
    await has_returned.wait()


def warn(text: str, *arguments: object) -> None:
    """Logs a warning from any thread, without waiting for the handlers."""

    def write() -> None:
        try:
            log.warning(text, *arguments)
        finally:
            _warnings.append(0)

    with contextlib.suppress(IndexError):
        _warnings.pop()
        aside("palisade-log", write)


def _begin_child() -> None:
    """The parent's loop is kept, because deleting it would close connections that the parent still uses."""
    global _running, _warnings
    _of_parents.append(_running)
    _running, _warnings = [], deque(range(100))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=pause, after_in_child=_begin_child)
