"""What a client knows about the nodes of its cluster, and which of them it asks next.

Threads share these objects without a mutex. At worst, one more thread sends a request to a failed node.
"""

from __future__ import annotations

import math
import random

from ._background import now
from ._names import HostNames
from ._route import Route
from ._settings import Credentials, Endpoint

Address = tuple[str, int]

# After a node has failed, the client prefers the other nodes for a while. This backoff doubles with each further
# failure.
SHORTEST_BACKOFF, LONGEST_BACKOFF = 0.5, 5.0
# For how long other calls avoid a failed node while one call tests it.
TEST_BACKOFF = 2.0
# The retry budget, which all calls of a client share. After its first round, a call uses one retry for each delivery.
# The budget holds up to `MAX_RETRY_BURST` retries. It refills at `RETRIES_PER_SECOND`, and by one retry for each
# answer. So many calls that fail together do not multiply the load on a cluster in trouble.
MAX_RETRY_BURST = 30.0
RETRIES_PER_SECOND = 10.0
# After this many responses of followers, the client looks for the leader. So a program that takes one lock and ends
# opens no further connections.
RESPONSES_BEFORE_SEARCH = 3
SEARCH_INTERVAL = 1.0
SHORTEST_PROBE, LONGEST_PROBE = 1.0, 8.0
# The slack shrinks by one second in this many seconds.
SLACK_DECAY = 4


class NoAnswer(Exception):
    """A node did not serve a request.

    maybe_arrived: whether the node may have received the request.
    is_permanent: whether a retry is useless.
    pause: how long the node asks the client to wait before a retry.
    """

    # Whether one side has not accepted the certificate of the other.
    is_rejected = False

    def __init__(self, reason: str, maybe_arrived: bool, is_permanent: bool = False, pause: float = 0.0) -> None:
        super().__init__(reason)
        self.maybe_arrived, self.is_permanent, self.pause = maybe_arrived, is_permanent, pause


class NotConnected(NoAnswer):
    """There was no connection to one address of a node. Another address may work."""


class Node:
    """The address of a node, and its recent failures."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint, self.url = endpoint, str(endpoint)
        # The address that worked last.
        self.address: Address | None = None
        self._failures, self._failed_at = 0, 0.0
        # Why the last request has failed.
        self.failure: str | None = None
        self.backoff_until = 0.0
        # Grows with each failure. Connections of an earlier generation are not used again: if a load balancer has
        # silently forgotten one connection, it has probably forgotten all that were idle.
        self.generation = 0
        # When a request last waited in a queue at this node, and when the node last failed to answer a probe.
        self.waited_at = self.hung_at = 0.0
        # When the running probe times out, or 0.
        self.probing_until = 0.0

    def record_success(self) -> None:
        if self.backoff_until:
            self._failures, self.backoff_until, self.failure = 0, 0.0, None

    def record_failure(self, sent: float, failure: NoAnswer) -> None:
        """Records that a request has failed. `sent` is when the request was sent."""
        self.failure = str(failure)
        self.generation += 1
        if sent >= self._failed_at:  # Requests that fail together count as one failure.
            self._failures, self._failed_at = self._failures + 1, now()
            doublings = min(self._failures - 1, 32)  # After 1,024 failures, the product would not fit into a float.
            self.back_off(min(SHORTEST_BACKOFF * 2**doublings, LONGEST_BACKOFF))

    def back_off(self, seconds: float) -> None:
        self.backoff_until = max(self.backoff_until, now() + seconds)

    def begin_delivery(self) -> None:
        """Extends the backoff of a failed node, so that only one call tests whether the node works again."""
        if self._failures:
            self.back_off(TEST_BACKOFF)


class Nodes:
    """All nodes, and how to reach them."""

    def __init__(self, endpoints: list[Endpoint], credentials: Credentials, route: Route, timeout: float) -> None:
        self.credentials, self.route, self.timeout = credentials, route, timeout
        # The header with the access token that a node has accepted last.
        self.accepted_token = ""
        # When the program has last called `close`. It may use the client again afterwards.
        self.closed_at = -math.inf
        # When the current outage began, or infinity while the cluster responds.
        self.outage_since = -math.inf
        # When the client noticed the first failure since a node last served a request, or infinity.
        self.failing_since = math.inf
        # When a node has last served a request.
        self.served_at = -math.inf
        # The hosts to which the client connects.
        self.names = HostNames([route.proxy.host] if route.proxy else [it.host for it in endpoints])
        self.all = [Node(endpoint) for endpoint in endpoints]
        # Clients begin with different nodes. Each uses its node until that node fails, or another says that it leads.
        self._preferred = random.randrange(len(self.all))
        self._follower_responses, self._searched_at = 0, -math.inf
        self._retries_left, self._refilled_at = MAX_RETRY_BURST, now()
        self._slack_ends_at = 0.0

    def choose(self, asked: list[Node]) -> Node:
        """Returns the node to ask next, which is not in `asked`. Prefers the nodes that are not in backoff."""
        node = self.all[self._preferred]
        if asked or node.backoff_until:
            time = now()
            order = self.all[self._preferred :] + self.all[: self._preferred]
            left = [it for it in order if it not in asked] or order
            node = next((it for it in left if it.backoff_until <= time), None) or min(
                left, key=lambda it: it.backoff_until
            )
            node.begin_delivery()
        return node

    def has_all_failed(self) -> bool:
        return all(node.failure for node in self.all)

    def has_closed(self, since: float) -> bool:
        """Whether `close` ends the retries of a call that began at `since`. It has no effect on later outages."""
        return self.closed_at > max(since, self.outage_since)

    def record_success(self, node: Node) -> None:
        self.outage_since = self.failing_since = math.inf
        self.served_at = now()
        node.record_success()
        self._retries_left += 1  # `take_retry` applies the limit.

    def record_failure(self, node: Node, sent: float, failure: NoAnswer) -> None:
        node.record_failure(sent, failure)
        self.failing_since = min(self.failing_since, now())
        # Prefer the next node from now on, unless another call has already changed the preferred node.
        if self.all[self._preferred] is node:
            self._preferred = (self._preferred + 1) % len(self.all)

    def slack(self) -> float:
        """Extra time for probes and waits on a slow cluster, where moving the waits again and again would add load."""
        return max(self._slack_ends_at - now(), 0) / SLACK_DECAY

    def record_probe(self, took: float) -> None:
        needed = min(3 * took, LONGEST_PROBE) - SHORTEST_PROBE
        self._slack_ends_at = max(self._slack_ends_at, now() + SLACK_DECAY * needed)

    def record_leader(self, node: Node, leader: str | None) -> None:
        """`leader` is what a response of this node says about the leader."""
        if leader == "self":
            self._preferred = self.all.index(node)

    def plan_search(self, node: Node, leader: str | None) -> list[Node]:
        """Counts the response to a call. Returns the nodes to ask whether they lead, if it is time for that."""
        if leader in (None, "self"):
            return []
        self._follower_responses += 1
        if self._follower_responses < RESPONSES_BEFORE_SEARCH or now() < self._searched_at + SEARCH_INTERVAL:
            return []
        self._follower_responses, self._searched_at = 0, now()
        return [other for other in self.all if other is not node]

    def take_retry(self) -> bool:
        """Returns whether the budget allows another delivery, and counts it."""
        time = now()
        # From here on, call no function, not even `min`. CPython switches threads at calls, and could lose an update.
        elapsed, self._refilled_at = time - self._refilled_at, time
        self._retries_left += elapsed * RETRIES_PER_SECOND
        if self._retries_left > MAX_RETRY_BURST:
            self._retries_left = MAX_RETRY_BURST
        if self._retries_left < 1:
            return False
        self._retries_left -= 1
        return True
