"""Whether the result of the program's work shows that the work has not ended. Only Python's own types count."""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import subprocess
import sys
import threading
import time
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Any

from ._background import warn
from ._work import cancel_and_wait

FUTURES = (asyncio.Future, concurrent.futures.Future)
MAPPINGS = {dict, frozendict, defaultdict, OrderedDict}
# Subclasses do not count, because iterating over one could fetch pages. The last is the result of `futures.wait`.
CONTAINERS = {*MAPPINGS, list, tuple, set, frozenset, deque, type(concurrent.futures.wait([]))}
# Skipping these makes a large result cheap to check.
DATA = {type(None), bool, int, float, str, bytes}
# Containers may contain themselves.
MAX_DEPTH = 3
POLL_INTERVAL = 0.01


def check_ended(result: object, check_lock: Callable[[], object]) -> None:
    """Raises `TypeError` if the work has returned a part of itself instead of doing it.

    First it cancels what it can, and waits for the rest, so that nothing outlasts the lock. `check_lock` raises the
    error that ends this wait.
    """
    if unfinished := _unfinished_parts(result):
        error = _error_for(unfinished[0], "use `AsyncClient`")
        for pause in _stop([it for it in unfinished if _can_end_while_blocked(it)], unfinished, check_lock):
            time.sleep(pause)
        raise error


async def check_ended_in_loop(result: object, check_lock: Callable[[], object]) -> None:
    """Like `check_ended`, and also waits for the tasks and processes of the running loop."""
    if unfinished := _unfinished_parts(result):
        error, loop = _error_for(unfinished[0], "`await` it"), asyncio.get_running_loop()
        tasks = {it for it in unfinished if isinstance(it, asyncio.Future) and it.get_loop() is loop}
        others = [it for it in unfinished if not (isinstance(it, asyncio.Future) and it in tasks)]
        awaited = [it for it in others if isinstance(it, asyncio.subprocess.Process) or _can_end_while_blocked(it)]
        pauses = _stop(awaited, others, check_lock)
        await cancel_and_wait(tasks)
        for pause in pauses:
            await asyncio.sleep(pause)
        raise error


def check_succeeded(result: object) -> None:
    """A job is no success if it returns a future that has failed or was cancelled."""
    for part in _parts_of(result):
        if isinstance(part, FUTURES) and part.done():
            if part.cancelled():
                raise TypeError(f"the work has returned {part!r}, which has no result")
            if error := part.exception():
                raise error


def _error_for(part: object, for_asyncio: str) -> TypeError:
    if inspect.iscoroutine(part) or isinstance(part, asyncio.Future):
        advice = for_asyncio
    elif _is_lazy(part):
        advice = "consume it before you return, as in `list(...)`"
    else:
        advice = "call its `result`, `join`, `wait` or `get` before you return"
    reason = f"the work has returned {part!r} instead of waiting for it"
    return TypeError(f"{reason}: {advice}; if it needs no lock, start it after the release")


def _stop(awaited: list[object], cancelled: list[object], check_lock: Callable[[], object]) -> Iterator[float]:
    """Cancels parts at once. Returns the pauses that the caller must make until the awaited parts have ended."""

    def pauses() -> Iterator[float]:
        running = [it for it in awaited if _is_running(it)]
        if running:  # It may never end, and the error comes only afterwards.
            warn("the work has returned %r, which still runs; the lock stays held until it has ended", running[0])
        for part in running:
            while _is_running(part):
                check_lock()
                yield POLL_INTERVAL

    for part in cancelled:
        if isinstance(part, (concurrent.futures.Future, threading.Timer)):
            part.cancel()
        elif isinstance(part, asyncio.Future) and not part.get_loop().is_closed():
            if _can_end_while_blocked(part):
                part.get_loop().call_soon_threadsafe(part.cancel)
            else:
                part.cancel()
    return pauses()


def _can_end_while_blocked(part: object) -> bool:
    """Whether the part makes progress while this thread waits for it."""
    if isinstance(part, asyncio.Future):
        return part.get_loop().is_running() and part.get_loop() is not asyncio._get_running_loop()
    return not isinstance(part, asyncio.subprocess.Process)


def _unfinished_parts(result: object) -> list[object]:
    unfinished = []
    for part in _parts_of(result):
        if _is_running(part) or _is_lazy(part):
            unfinished.append(part)
        if children := _children_of(part):
            unfinished += _unfinished_parts(children)
    return unfinished


def _children_of(part: Any) -> list[object]:
    """What `gather` or an executor's `map` has started. Neither has a way to cancel all of it and then wait for it."""
    if isinstance(part, asyncio.Future) and type(part).__name__ == "_GatheringFuture":
        return list(getattr(part, "_children", ()))  # It is done as soon as one child has failed or is cancelled.
    # The variables of any other generator may refer to futures that are no part of the work.
    if inspect.isgenerator(part) and _is_lazy(part) and part.gi_frame:
        if part.gi_frame.f_globals.get("__package__") == "concurrent.futures":
            return list(inspect.getgeneratorlocals(part).values())
    return []


def _parts_of(result: Any, depth: int = MAX_DEPTH) -> list[object]:
    """The result or its items, with each future that has succeeded replaced by its own result."""
    if type(result) in DATA:
        return []
    if depth and type(result) in CONTAINERS:
        # Copy the items, because another thread may change the container.
        items = (*result, *result.values()) if type(result) in MAPPINGS else tuple(result)
        return [part for item in items if type(item) not in DATA for part in _parts_of(item, depth - 1)]
    return _parts_of(result.result(), depth - 1) if depth and _has_succeeded(result) else [result]


def _has_succeeded(part: object) -> bool:
    return isinstance(part, FUTURES) and part.done() and not part.cancelled() and part.exception() is None


def _is_running(part: Any) -> bool:
    # Only a program that has imported these modules can return their objects.
    processes, pools = sys.modules.get("multiprocessing.process"), sys.modules.get("multiprocessing.pool")
    if isinstance(part, threading.Thread):
        return part.is_alive() and part is not threading.current_thread()
    if processes and isinstance(part, processes.BaseProcess):
        return part in processes.active_children()
    if pools and isinstance(part, pools.AsyncResult):
        return not part.ready()
    if isinstance(part, subprocess.Popen):
        return part.poll() is None
    if isinstance(part, asyncio.subprocess.Process):
        return part.returncode is None
    return isinstance(part, FUTURES) and not part.done()


def _is_lazy(part: object) -> bool:
    """A library's finished response can have `__next__` or `__await__` too, so these say nothing."""
    if inspect.isgenerator(part):
        return inspect.getgeneratorstate(part) == inspect.GEN_CREATED
    if inspect.isasyncgen(part):
        return part.ag_frame is not None
    return part.cr_frame is not None if inspect.iscoroutine(part) else type(part) in (map, filter)
