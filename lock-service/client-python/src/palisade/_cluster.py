"""One call: a request that is repeated on the cluster's nodes until there is an answer or its time is up.

Nothing else in this package retries. A repeat carries the same ids, so it never has a second effect.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import random
from collections.abc import Callable, Iterable
from pathlib import Path

from ._background import now, warn
from ._connection import Json
from ._errors import Refused, Unavailable
from ._http import NoAnswer, Node, Sockets
from ._settings import Credentials, parse_endpoints, tls_context
from ._sockets import Tasks, Threads
from ._trace import header

# How long one node may take before the next is asked. In each further round, all have twice as long, up to a minute.
ATTEMPT, LONGEST_ATTEMPT = 1.0, 60.0
# How often a node at which somebody waits must give a sign of life.
SIGN_OF_LIFE = 1.0
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
# The pause that a node may ask for.
LONGEST_RETRY_AFTER = 5.0
# For how long a node is asked last that knows no leader, or rejects an access token.
SHORT_REST = 0.25
# Repeats of a whole client after all nodes were asked: so many at once, then so many a second, and one for each answer.
# Many calls that fail together then do not multiply the load on a cluster in trouble.
REPEATS = 30.0
REPEATS_PER_SECOND = 10.0
# Why a node answers 421. It has executed nothing.
PEER_PORT = "nodes use this port for each other; clients use another one, by default from 7101 on"


class Cluster:
    """The nodes of a cluster, and which of them to ask."""

    def __init__(
        self,
        urls: str | Iterable[str],
        token: str | Path | None,
        ca: str | Path | None,
        pem: bytes | None,
        timeout: float,
    ) -> None:
        listed = parse_endpoints(urls)
        tls = tls_context(ca, pem) if any(endpoint.is_https for endpoint in listed) else None
        self.credentials = Credentials(token)
        self._nodes = [Node(endpoint, tls, ca) for endpoint in listed]
        # Clients begin with different nodes, which spreads the load. Each stays with its node until that fails.
        self._preferred = random.randrange(len(self._nodes))
        self._repeats, self._counted = REPEATS, now()
        self._tasks: dict[asyncio.AbstractEventLoop, Tasks] = {}
        self.timeout = timeout
        self._threads = Threads()

    @property
    def threads(self) -> Threads:
        """The connections of all threads that block. A forked child must not use those of its parent."""
        if self._threads.process != os.getpid():
            self._threads.close()  # Only here: the parent still has them.
            self._threads = Threads()
        return self._threads

    def tasks(self) -> Tasks:
        """The connections of the running loop."""
        loop = asyncio.get_running_loop()
        found = self._tasks.get(loop)
        if found is None:
            # Programs can call `asyncio.run` again and again.
            self._tasks = {other: tasks for other, tasks in list(self._tasks.items()) if not other.is_closed()}
            found = self._tasks[loop] = Tasks()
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
        look: Callable[[], object] | None = None,
        is_renewal: bool = False,
        traceparent: str | None = None,
    ) -> Json:
        """Returns the answer, which may be `granted: false`: still waiting.

        until: when to give up; by default after the client's timeout, from the first attempt on.
        wait: how long a node may hold the request back because it waits in a queue.
        look: is called from time to time during such a wait, and may end it with an exception.
        is_renewal: it is exempt from the budget of repeats, because it keeps locks held, and belongs to no trace,
            because it may go on for days.
        """
        content = None if body is None else json.dumps(body)
        headers = "" if is_renewal else header(traceparent)
        called, ends_at = now(), math.inf if until is None else until
        failures: dict[Node, NoAnswer] = {}
        asked: list[Node] = []  # in this round
        rejected: set[tuple[Node, str]] = set()
        maybe_applied = is_repeat = has_warned = False
        bound = FIRST_PAUSE

        while True:
            if look is not None:
                look()
            if is_repeat and not is_renewal:
                await self._take_repeat(sockets, ends_at)
            queued = now()
            turn = None if wait else await sockets.take_turn()
            try:
                sent = now()
                if until is None:
                    # To wait for a turn takes no time from a call, unless no node answered anybody meanwhile.
                    ends_at = min(ends_at + sent - queued, sent + self.timeout)
                    if sent - queued > self.timeout:
                        known = {node: node.failure for node in self._nodes if node.failure}
                        if len(known) == len(self._nodes):
                            ends_at, failures = sent, known
                limit = min(ends_at - sent, attempt + wait)
                if limit <= 0:
                    raise Unavailable(_listed(failures), maybe_applied)
                node = self._choose(asked)
                token = self._token(node, rejected)
                status, reply = await node.request(sockets, path, content, headers + token, limit, look)
            except NoAnswer as error:
                failure = error
                self._failed(node, sent, error)
                if until is None:
                    # A busy machine can let this process stand still, which takes no time from a call either.
                    ends_at += max(now() - sent - limit, 0)
            else:
                if _is_final(reply):
                    self._succeeded(node)
                    if "code" in reply and reply.get("granted") is not False:
                        raise Refused(reply)
                    return reply
                if reply.get("code") == "unauthenticated":
                    rejected.add((node, token))
                    others = self._with_other_token(rejected)
                    if not set(others) - set(failures):
                        raise Refused(reply)
                    asked = [it for it in self._nodes if it not in others]
                    continue
                failure = _failure(status, reply)
                node.rest(SHORT_REST)
            finally:
                if turn is not None:
                    sockets.give_turn(turn)
                    # A turn that nobody took counts until its last reference is gone.
                    turn = None

            maybe_applied = maybe_applied or (failure.maybe_arrived and body is not None)
            if limit >= attempt or node not in failures:
                # An attempt that had little time tells less than an earlier one.
                failures[node] = failure
            if len(failures) == len(self._nodes) and all(it.is_for_good for it in failures.values()) and not wait:
                raise Unavailable(_listed(failures), maybe_applied)
            if wait and not has_warned and now() > called + self.timeout:
                warn("no node has answered for %s s, still trying (%s)", self.timeout, _listed(failures))
                has_warned = True
            pause = failure.pause
            asked.append(node)
            if len(asked) >= len(self._nodes):
                asked, is_repeat, attempt = [], True, min(2 * attempt, LONGEST_ATTEMPT)
                # Half of the time is for the next attempt.
                pause = max(pause, min(bound * random.random(), (ends_at - now()) / 2))
                bound = min(2 * bound, LONGEST_PAUSE)
            if pause >= ends_at - now():
                raise Unavailable(_listed(failures), maybe_applied)
            if pause > 0:
                await sockets.sleep(pause)

    def look_after_waits(self) -> None:
        """Asks the nodes at which somebody waits for a sign of life, because a hung one keeps its connections open."""

        async def ask(node: Node) -> None:
            sent = now()
            try:
                await node.request(self.tasks(), "/healthz", None, "", ATTEMPT)
            except NoAnswer as error:
                node.hung_at = now()
                self._failed(node, sent, error)

        for node in self._nodes:
            if now() - node.waited_at < SIGN_OF_LIFE:
                asyncio.get_running_loop().create_task(ask(node))

    def _choose(self, asked: list[Node]) -> Node:
        """The node to ask next: not one of `asked`, and one that rests only if all others do."""
        node = self._nodes[self._preferred]
        if asked or node.rests_until:
            time = now()
            order = self._nodes[self._preferred :] + self._nodes[: self._preferred]
            left = [it for it in order if it not in asked] or order
            node = next((it for it in left if it.rests_until <= time), None) or min(left, key=lambda it: it.rests_until)
            node.begin_attempt()
        return node

    def _token(self, node: Node, rejected: set[tuple[Node, str]]) -> str:
        """The header for a node: the newest that it has not rejected, if there is one. Tokens are replaced in the
        client's file and on one node after the other, in any order."""
        headers = self.credentials.headers()
        for each in headers:
            if (node, each) not in rejected:
                return each
        return headers[0]

    def _with_other_token(self, rejected: set[tuple[Node, str]]) -> list[Node]:
        """The nodes that have not rejected all tokens that we know."""
        return [node for node in self._nodes if (node, self._token(node, rejected)) not in rejected]

    def _succeeded(self, node: Node) -> None:
        node.succeed()
        self._repeats = min(self._repeats + 1, REPEATS)

    def _failed(self, node: Node, sent: float, failure: NoAnswer) -> None:
        node.fail(sent, failure)
        # Unless another call has already moved on.
        if self._nodes[self._preferred] is node:
            self._preferred = (self._preferred + 1) % len(self._nodes)

    async def _take_repeat(self, sockets: Sockets, until: float) -> None:
        """Waits until the budget allows another attempt."""
        while True:
            time = now()
            self._repeats = min(self._repeats + (time - self._counted) * REPEATS_PER_SECOND, REPEATS)
            self._counted = time
            if self._repeats >= 1 or time >= until:
                self._repeats -= 1
                return
            await sockets.sleep(min(random.uniform(0.02, 0.1), until - time))


def _is_final(reply: Json) -> bool:
    """Whether no repeat is needed. The body decides, not the status: "still waiting" and fence checks have several.
    Every answer has a position, and only errors have a code."""
    if "code" not in reply or reply.get("granted") is False:
        return "position" in reply or "granted" in reply
    if reply["code"] == "unauthenticated":
        return False
    return not reply.get("retryable") or reply["code"] == "held_back"  # which means: queue, do not try


def _failure(status: int, reply: Json) -> NoAnswer:
    """What to do about an answer that is not final."""
    if status == 421:
        return NoAnswer(PEER_PORT, False)
    if "code" not in reply:
        return NoAnswer(f"HTTP {status}, not from Palisade", True)
    # Another node may well know a leader. If one is overloaded, the others are too.
    is_about_node = reply["code"] in ("no_leader", "deadline_exceeded")
    pause = 0.0 if is_about_node else min(reply.get("retry_after_ms", 0) / 1000, LONGEST_RETRY_AFTER)
    return NoAnswer(str(Refused(reply)), reply.get("outcome") == "unknown", pause=pause)


def _listed(failures: dict[Node, NoAnswer]) -> str:
    reasons = [f"{node.url}: {failure}" for node, failure in failures.items()]
    if any(node.url.endswith((":7201", ":7202", ":7203")) and str(it) != PEER_PORT for node, it in failures.items()):
        reasons.append("nodes use the ports from 7201 on for each other; clients use those from 7101 on")
    if any(node.url.endswith((":7301", ":7302", ":7303")) for node in failures):
        reasons.append("the ports from 7301 on are for clients of Redis; this client uses those from 7101 on")
    return "; ".join(reasons) or "there was no time left to ask one"
