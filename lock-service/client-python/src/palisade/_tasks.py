"""Makes calls for the tasks of one asyncio loop, as `_threads.py` does for threads."""

from __future__ import annotations

import asyncio
import functools
import math
import sys
from collections import deque
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ._background import CHECK_INTERVAL, now
from ._call import PARALLEL_REQUESTS, Call
from ._delivery import TIMED_OUT, Delivery, Response, Target, no_answer
from ._loop_connections import LoopConnections
from ._nodes import NoAnswer, Nodes, NotConnected
from ._request import Json, Request
from ._secret import clear_inner_frames
from ._threads import Threads

if TYPE_CHECKING:
    from ._own_transport import OwnAsyncTransport


class Tasks:
    def __init__(self, nodes: Nodes, own: OwnAsyncTransport | None, background: Threads) -> None:
        self._nodes, self.background = nodes, background
        self._turns, self._urgent_turns = Turns(), Turns()
        self._connections = LoopConnections()
        self._send_once = self._connections.send if own is None else functools.partial(_send_on_own, own)
        if own is not None:
            own.add_loop(asyncio.get_running_loop())

    async def call(self, request: Request) -> Json:
        """Sends the request, with retries, and returns the answer."""
        outer = sys.exc_info()[1]
        try:
            return await self._call(request)
        except BaseException as error:
            clear_inner_frames(error, outer)
            raise

    async def _call(self, request: Request) -> Json:
        call = Call(self._nodes, request)
        while True:
            while pause := call.pause():
                await asyncio.sleep(pause)
            turns = self._urgent_turns if call.is_urgent else self._turns
            has_turn = request.needs_turn and await turns.take(call.queue_until)
            end_turn = functools.partial(_end_turn, [turns] if has_turn else [])
            try:
                delivery = call.next_delivery()
                delivery.end_turn = end_turn
                response = await self._send(delivery)
                self.background.follow_leader(delivery)
                if (reply := call.record_response(delivery, response)) is not None:
                    return reply
            except NoAnswer as failure:
                call.record_failure(delivery, failure)
            finally:
                end_turn()

    def close(self) -> None:
        self._connections.close()

    async def _send(self, delivery: Delivery) -> Response:
        while pause := delivery.pause():
            await asyncio.sleep(pause)
        failures = []
        for target in delivery.targets():
            try:
                response = await self._send_once(delivery, target)
            except NotConnected as failure:
                failures.append(failure)
            else:
                delivery.node.address = target.address
                return response
        raise max(failures, key=lambda each: each.is_permanent)


async def _send_on_own(own: OwnAsyncTransport, delivery: Delivery, target: Target) -> Response:
    """The program's own transport may ignore time limits, so the request runs in a task of its own."""
    sending, seconds = start_task(own.send_in_task(delivery, target)), target.connect + delivery.limit
    try:
        return await wait_for_task(sending, seconds, delivery.check, delivery.check_interval)
    except Exception, asyncio.CancelledError:
        if sending.cancel():  # Its connection must end before the next request begins.
            await asyncio.wait({sending}, timeout=CHECK_INTERVAL)
        raise
    finally:
        sending.cancel()


class Turns:
    """Gives the next turn to the task that has waited longest.

    Not a `Semaphore`, which takes quadratic time if thousands of waiting tasks are cancelled, as by a `TaskGroup`.
    """

    def __init__(self) -> None:
        self._free = PARALLEL_REQUESTS
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def take(self, until: Callable[[], float]) -> bool:
        """Returns False if no turn is free in time."""
        if self._free:
            self._free -= 1
            return True
        given: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(given)
        try:
            while not given.done() and (left := until() - now()) > 0:
                await asyncio.wait({given}, timeout=None if left == math.inf else left)
        except asyncio.CancelledError:
            if not given.cancel():
                self.give()
            raise
        return not given.cancel()

    def give(self) -> None:
        while self._waiting:
            given = self._waiting.popleft()
            if not given.done():
                given.set_result(None)
                return
        self._free += 1


def _end_turn(taken_from: list[Turns]) -> None:
    if taken_from:
        taken_from.pop().give()


async def wait_for_task[T](
    task: asyncio.Future[T], seconds: float, check: Callable[[], object], interval: float = CHECK_INTERVAL
) -> T:
    """Returns the task's result, and calls `check` regularly until then. It never cancels the task."""
    until = now() + seconds
    while not task.done():
        check()
        if now() >= until:
            raise no_answer(TIMED_OUT)
        await asyncio.wait({task}, timeout=min(until - now(), interval))
    if task.cancelled():
        raise no_answer("the request was cancelled")
    return task.result()


def start_task[T](work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
    """Starts a part of a request. If it fails after its caller has given up, asyncio does not log that."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    return task
