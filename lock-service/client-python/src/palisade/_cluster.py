"""Sends a request to the cluster's nodes, and retries it until there is an answer or the time is up.

Nothing else in this package retries. A retry carries the same ids, so it never has a second effect.
"""

from __future__ import annotations

import asyncio
import functools
import json
import math
import os
import random
from collections.abc import Callable

from ._answers import Json, is_answer_to
from ._background import Workers, call_in_thread_or_here, now, start_or_call, warn
from ._errors import Refused, Unavailable
from ._http import PROXY_LOGIN, NoAnswer, Node
from ._names import HostNames
from ._route import Route
from ._settings import Credentials, Endpoint
from ._sockets import PARALLEL_REQUESTS, Sockets, Tasks, Threads, run_job
from ._trace import header

# How long the client waits for one node before it asks the next node. A round asks each node once. This time doubles
# with each round, up to a minute.
ATTEMPT, LONGEST_ATTEMPT = 1.0, 60.0
# If `SLOW_ANSWERS` attempts of a call had at least `ATTEMPT` and still ended with `deadline_exceeded`, the cluster is
# slow, rather than one node dead. Each further attempt of the call then gets at least `SLOW_ATTEMPT`.
SLOW_ANSWERS, SLOW_ATTEMPT = 2, 3.0
# How often the client probes a node at which a request waits.
PROBE_INTERVAL = 1.0
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
# The longest pause that a node may ask for.
LONGEST_RETRY_AFTER = 5.0
# For how long the client prefers the other nodes after a node has replied with a temporary error, for example because
# it knows no leader.
SHORT_BACKOFF = 0.25
# The retry budget, which all calls of a client share. After its first round, a call uses one retry for each attempt.
# The budget holds up to `MAX_RETRY_BURST` retries. It refills at `RETRIES_PER_SECOND`, and by one retry for each
# answer. So many calls that fail together do not multiply the load on a cluster in trouble.
MAX_RETRY_BURST = 30.0
RETRIES_PER_SECOND = 10.0
# The reason for HTTP status 421. The node has not executed the request.
PEER_PORT = "nodes use this port for each other; clients use another one, by default from 7101 on"


class Local:
    """The connections and threads of a client in one process. A forked child gets its own."""

    def __init__(self, route: Route) -> None:
        self.process = os.getpid()
        # Background jobs have their own connections and turns, so that the program's calls cannot delay them.
        self.threads, self.background = Threads(route), Threads(route)
        self.renewals, self.releases = Workers(PARALLEL_REQUESTS // 2), Workers(PARALLEL_REQUESTS // 2)
        self.observations = Workers(1, functools.partial(call_in_thread_or_here, "palisade-observer"))


class Cluster:
    """The nodes of a cluster, and which of them to ask."""

    def __init__(self, endpoints: list[Endpoint], credentials: Credentials, route: Route, timeout: float) -> None:
        self.credentials, self._route = credentials, route
        names = HostNames([endpoint.host for endpoint in endpoints])
        self._nodes = [Node(endpoint, route, names) for endpoint in endpoints]
        # Clients begin with different nodes, which spreads the load. Each client uses its node until that node fails.
        self._preferred = random.randrange(len(self._nodes))
        self._retries_left, self._refilled_at = MAX_RETRY_BURST, now()
        self._tasks: dict[asyncio.AbstractEventLoop, Tasks] = {}
        self.timeout = timeout
        self._local = Local(route)

    @property
    def local(self) -> Local:
        if self._local.process != os.getpid():
            inherited, self._local = self._local, Local(self._route)
            # This closes only the child's copies of the parent's sockets.
            inherited.threads.close()
            inherited.background.close()
        return self._local

    @property
    def threads(self) -> Threads:
        """The connections for blocking calls, which all threads share."""
        return self.local.threads

    def tasks(self) -> Tasks:
        """The connections of the running loop."""
        loop = asyncio.get_running_loop()
        found = self._tasks.get(loop)
        if found is None:
            # Forget the loops that are closed, because a program can call `asyncio.run` many times.
            self._tasks = {other: tasks for other, tasks in list(self._tasks.items()) if not other.is_closed()}
            found = self._tasks[loop] = Tasks(self._route)
        return found

    async def call(
        self,
        sockets: Sockets,
        path: str,
        body: Json | None = None,
        *,
        until: float | None = None,
        attempt: float = ATTEMPT,
        wait: float = 0.0,
        check_stop: Callable[[], object] | None = None,
        is_renewal: bool = False,
        after: str | None = None,
        traceparent: str | None = None,
    ) -> Json:
        """Sends the request, with retries, and returns the answer. `granted: false` means that the request still waits.

        until: when to give up. By default, the call gives up after the client's timeout, counted from the first
            attempt.
        wait: how long the request may wait at a node, in the queue of a lock.
        check_stop: a function that is called regularly during the call. It may raise an exception to end the call.
        is_renewal: a renewal does not use the retry budget, because locks depend on it. It also belongs to no trace,
            because renewals may continue for days.
        after: a position. A reply that is not newer belongs to an earlier request.
        """
        content = None if body is None else json.dumps(body)
        is_answer = functools.partial(is_answer_to, path, body, after)
        headers = {} if is_renewal else header(traceparent)
        called, ends_at = now(), math.inf if until is None else until
        failures: dict[Node, NoAnswer] = {}
        asked: list[Node] = []  # in this round
        rejected: set[tuple[Node, str]] = set()
        maybe_applied = is_retry = has_warned = False
        pause_limit = FIRST_PAUSE
        slow_answers = 0

        while True:
            if check_stop is not None:
                check_stop()
            if is_retry and not is_renewal:
                await self._take_retry(sockets, ends_at)
            queued = now()
            turn = None if wait else await sockets.take_turn()
            try:
                sent = now()
                if until is None:
                    # The wait for a turn does not count against the timeout. But if that wait was longer than the
                    # timeout and all nodes are failing, give up at once.
                    ends_at = min(ends_at + sent - queued, sent + self.timeout)
                    if sent - queued > self.timeout:
                        known = {node: node.failure for node in self._nodes if node.failure}
                        if len(known) == len(self._nodes):
                            ends_at, failures = sent, known
                allowed = max(attempt, SLOW_ATTEMPT) if slow_answers >= SLOW_ANSWERS else attempt
                limit = min(ends_at - sent, allowed + wait)
                if limit <= 0:
                    raise Unavailable(_describe_failures(failures), maybe_applied)
                node = self._choose_node(asked)
                token = self._token_header(node, rejected)
                all_headers = {**headers, "authorization": token} if token else headers
                status, reply = await node.request(sockets, path, content, all_headers, limit, check_stop, is_answer)
            except NoAnswer as error:
                failure = error
                self._record_failure(node, sent, error)
                if until is None:
                    # A busy machine can pause this process. This time does not count against the timeout either.
                    ends_at += max(now() - sent - limit, 0)
            else:
                if _is_final(reply):
                    self._record_success(node)
                    if "code" in reply and reply.get("granted") is not False:
                        raise Refused(reply)
                    return reply
                if reply.get("code") == "unauthenticated":
                    rejected.add((node, token))
                    others = self._nodes_with_untried_token(rejected)
                    if not set(others) - set(failures):
                        raise Refused(reply)
                    asked = [it for it in self._nodes if it not in others]
                    continue
                if reply.get("code") == "deadline_exceeded" and limit >= ATTEMPT:
                    slow_answers += 1
                failure = _failure_of_reply(status, reply)
                node.back_off(SHORT_BACKOFF)
            finally:
                if turn is not None:
                    sockets.give_turn(turn)
                    # A turn that nobody took counts until its last reference is gone.
                    turn = None

            maybe_applied = maybe_applied or (failure.maybe_arrived and body is not None)
            if limit >= allowed or node not in failures:
                # Do not overwrite an earlier failure with that of a short attempt, which says less about the node.
                failures[node] = failure
            if len(failures) == len(self._nodes) and all(it.is_permanent for it in failures.values()) and not wait:
                raise Unavailable(_describe_failures(failures), maybe_applied)
            if wait and not has_warned and now() > called + self.timeout:
                warn("no node has answered for %s s, still trying (%s)", self.timeout, _describe_failures(failures))
                has_warned = True
            pause = failure.pause
            asked.append(node)
            if wait and now() - sent >= ATTEMPT:
                # The request has waited, and keeps its place only if it is repeated at once. So a new round begins,
                # even if the only address is a load balancer.
                asked, is_retry, pause_limit = [node], False, FIRST_PAUSE
            elif len(asked) >= len(self._nodes):
                asked, is_retry, attempt = [], True, min(2 * attempt, LONGEST_ATTEMPT)
                # Leave at least half of the remaining time for the next attempt.
                pause = max(pause, min(pause_limit * random.random(), (ends_at - now()) / 2))
                pause_limit = min(2 * pause_limit, LONGEST_PAUSE)
            if pause >= ends_at - now():
                raise Unavailable(_describe_failures(failures), maybe_applied)
            if pause > 0:
                await sockets.sleep(pause)

    def probe_nodes_with_waits(self) -> None:
        """Probes the nodes at which a request waits. Nothing else detects a hung node, whose connections stay open."""

        def ask(node: Node) -> None:
            sent = now()
            try:
                run_job(node.request(self.local.background, "/healthz", None, {}, ATTEMPT))
            except NoAnswer as error:
                node.hung_at = now()
                self._record_failure(node, sent, error)

        for node in self._nodes:
            if now() - node.waited_at < PROBE_INTERVAL:
                start_or_call(functools.partial(ask, node))

    def _choose_node(self, asked: list[Node]) -> Node:
        """Returns the node to ask next, which is not in `asked`. Prefers the nodes that are not in backoff."""
        node = self._nodes[self._preferred]
        if asked or node.backoff_until:
            time = now()
            order = self._nodes[self._preferred :] + self._nodes[: self._preferred]
            left = [it for it in order if it not in asked] or order
            node = next((it for it in left if it.backoff_until <= time), None) or min(
                left, key=lambda it: it.backoff_until
            )
            node.begin_attempt()
        return node

    def _token_header(self, node: Node, rejected: set[tuple[Node, str]]) -> str:
        """Returns the header with the newest access token that this node has not rejected, if there is one.

        When an access token is replaced, the client's file and the nodes change one after another, in any order.
        """
        headers = self.credentials.headers()
        for each in headers:
            if (node, each) not in rejected:
                return each
        return headers[0]

    def _nodes_with_untried_token(self, rejected: set[tuple[Node, str]]) -> list[Node]:
        """Returns the nodes that have not yet rejected every access token that the client knows."""
        return [node for node in self._nodes if (node, self._token_header(node, rejected)) not in rejected]

    def _record_success(self, node: Node) -> None:
        node.record_success()
        self._retries_left = min(self._retries_left + 1, MAX_RETRY_BURST)

    def _record_failure(self, node: Node, sent: float, failure: NoAnswer) -> None:
        node.record_failure(sent, failure)
        # Prefer the next node from now on, unless another call has already changed the preferred node.
        if self._nodes[self._preferred] is node:
            self._preferred = (self._preferred + 1) % len(self._nodes)

    async def _take_retry(self, sockets: Sockets, until: float) -> None:
        """Waits until the budget allows another attempt."""
        while True:
            time = now()
            self._retries_left = min(
                self._retries_left + (time - self._refilled_at) * RETRIES_PER_SECOND, MAX_RETRY_BURST
            )
            self._refilled_at = time
            if self._retries_left >= 1 or time >= until:
                self._retries_left -= 1
                return
            await sockets.sleep(min(random.uniform(0.02, 0.1), until - time))


def _is_final(reply: Json) -> bool:
    """Whether the reply ends the call, so that no retry is needed.

    The HTTP status cannot decide this, because "still waiting" and the results of fence checks come with several
    statuses. So the body decides: every answer has a position, and only errors have a code.
    """
    if "code" not in reply or reply.get("granted") is False:
        return "position" in reply or "granted" in reply
    if reply["code"] == "unauthenticated":
        return False
    # After `held_back`, the caller must queue instead of retrying.
    return not reply.get("retryable") or reply["code"] == "held_back"


def _failure_of_reply(status: int, reply: Json) -> NoAnswer:
    """Turns a reply that is not final into a failure, which also says how long to pause."""
    if status == 421:
        return NoAnswer(PEER_PORT, False)
    if status == 407:
        # A faulty proxy may have passed the request on, and delivered the response to another one.
        return NoAnswer(PROXY_LOGIN, True)
    if "code" not in reply:
        return NoAnswer(f"HTTP {status}, not from Palisade", True)
    # If this node knows no leader or was too slow, ask the next node at once. After other errors, pause: if one node is
    # overloaded, the other nodes are overloaded too.
    is_about_node = reply["code"] in ("no_leader", "deadline_exceeded")
    pause = 0.0 if is_about_node else min(reply.get("retry_after_ms", 0) / 1000, LONGEST_RETRY_AFTER)
    return NoAnswer(str(Refused(reply)), reply.get("outcome") == "unknown", pause=pause)


def _describe_failures(failures: dict[Node, NoAnswer]) -> str:
    reasons = [f"{node.url}: {failure}" for node, failure in failures.items()]
    if any(node.url.endswith((":7201", ":7202", ":7203")) and str(it) != PEER_PORT for node, it in failures.items()):
        reasons.append("nodes use the ports from 7201 on for each other; clients use those from 7101 on")
    if any(node.url.endswith((":7301", ":7302", ":7303")) for node in failures):
        reasons.append("the ports from 7301 on are for clients of Redis; this client uses those from 7101 on")
    return "; ".join(reasons) or "there was no time left to ask a node"
