"""Makes calls that block their thread. An exception from a signal handler can interrupt any of this at any point."""

from __future__ import annotations

import contextlib
import functools
import sys
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Protocol

from ._background import Mailbox, now, start
from ._call import ATTEMPT, PARALLEL_REQUESTS, Call
from ._delivery import PROBE, Delivery, Response, Target
from ._nodes import NoAnswer, Node, Nodes, NotConnected
from ._request import Json, Request
from ._secret import clear_inner_frames

# How long a fork waits for a node to say whether it leads.
SEARCH_PATIENCE = 0.1


class Http(Protocol):
    def send(self, delivery: Delivery, target: Target) -> Response:
        """Raises `NoAnswer` if there is no response."""

    def close(self) -> None:
        """Closes the idle connections."""


class Threads:
    """Any number of threads may share this object. With `has_turns`, only some send their quick requests at once."""

    def __init__(self, nodes: Nodes, http: Http, has_turns: bool = False) -> None:
        self._nodes, self._http, self._has_turns = nodes, http, has_turns
        self._turns, self._urgent_turns = Turns(), Turns()
        self.close = http.close

    def call(self, request: Request) -> Json:
        """Sends the request, with retries, and returns the answer."""
        outer = sys.exc_info()[1]
        try:
            return self._call(request)
        except BaseException as error:
            clear_inner_frames(error, outer)
            raise

    def _call(self, request: Request) -> Json:
        call, needs_turn = Call(self._nodes, request), self._has_turns and request.needs_turn
        while True:
            while pause := call.pause():
                time.sleep(pause)
            turns = self._urgent_turns if call.is_urgent else self._turns
            # A turn that nobody gives back counts until its last reference is gone, so only this list has one.
            taken = [turns.take(call.queue_until)] if needs_turn else []
            end_turn = functools.partial(_end_turn, turns, taken)
            try:
                delivery = call.next_delivery()
                delivery.end_turn = end_turn
                response = self.send(delivery)
                self.follow_leader(delivery)
                if (reply := call.record_response(delivery, response)) is not None:
                    return reply
            except NoAnswer as failure:
                call.record_failure(delivery, failure)
            finally:
                end_turn()

    def send(self, delivery: Delivery) -> Response:
        while pause := delivery.pause():
            time.sleep(pause)
        failures = []
        for target in delivery.targets():
            try:
                response = self._http.send(delivery, target)
            except NotConnected as failure:
                failures.append(failure)
            else:
                delivery.node.address = target.address
                return response
        raise max(failures, key=lambda each: each.is_permanent)

    def follow_leader(self, delivery: Delivery) -> None:
        """Takes a call's delivery that has got a response. If a follower gave it, this may look for the leader."""
        self._nodes.record_leader(delivery.node, delivery.leader)
        if delivery.request.wait > 0 or delivery.request.path == "/v1/renew":
            return  # Idle clients stay spread over the nodes.
        for node in self._nodes.plan_search(delivery.node, delivery.leader):
            start(functools.partial(self._ask_if_leader, node), functools.partial(_is_past, now() + SEARCH_PATIENCE))

    def _ask_if_leader(self, node: Node) -> None:
        """A failure says nothing about the calls, so it changes nothing."""
        delivery = Delivery(self._nodes, node, Request(PROBE), {}, ATTEMPT)
        with contextlib.suppress(NoAnswer):
            self.send(delivery)
            self._nodes.record_leader(node, delivery.leader)


def _end_turn(turns: Turns, taken: list[Turn | None]) -> None:
    if taken and (turn := taken.pop()):
        turns.give(turn)


def _is_past(moment: float) -> bool:
    return now() > moment


class Turn:
    """The permission to send one quick request."""


class Turns:
    """Gives the next turn to the thread that has waited longest. Otherwise, fast callers would starve the others."""

    def __init__(self) -> None:
        self._free = [Turn() for _ in range(PARALLEL_REQUESTS)]
        self._waiting: deque[Mailbox[Turn]] = deque()
        # An interrupted thread may never give its turn back. Python then deletes the turn, and `take` creates another.
        self._all = [weakref.ref(turn) for turn in self._free]

    def take(self, until: Callable[[], float]) -> Turn | None:
        """Returns None if no turn is free in time."""
        if turn := self._take_spare():
            return turn
        given: Mailbox[Turn] = Mailbox()
        self._waiting.append(given)
        while turn is None and (left := until() - now()) > 0:
            # The more threads wait, the less often each looks for a lost turn. Otherwise they would use up the CPU.
            if turn := given.get(min(left, 0.2 * (1 + len(self._waiting) / PARALLEL_REQUESTS))):
                return turn
            turn = self._take_spare()
        with contextlib.suppress(ValueError):
            self._waiting.remove(given)
        return turn

    def _take_spare(self) -> Turn | None:
        try:
            return self._free.pop()
        except IndexError:
            pass
        for index, old in enumerate(self._all):
            if old() is None:
                new = weakref.ref(turn := Turn())
                # Another thread may have replaced it by now. Call nothing here: CPython switches threads at calls.
                if self._all[index] is old:
                    self._all[index] = new
                    return turn
        return None

    def give(self, turn: Turn) -> None:
        if self._waiting:
            with contextlib.suppress(IndexError):
                return self._waiting.popleft().put(turn)
        self._free.append(turn)
