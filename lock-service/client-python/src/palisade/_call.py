"""Decides to which nodes a request is sent, until there is an answer or the time is up.

`Threads` and `Tasks` do the sending. Nothing else in this package retries. A retry carries the same ids, so it never
has a second effect.
"""

from __future__ import annotations

import math
import random

from ._background import CHECK_INTERVAL, now, warn
from ._delivery import FOREIGN, PROXY_LOGIN, Delivery, Response, no_answer
from ._diagnosis import Failure
from ._errors import Refused, RefusedForNow, Unavailable
from ._nodes import NoAnswer, Node, Nodes
from ._request import CREDENTIAL_IS_REJECTED, RELEASING, USING_LEASE, Json, Request, is_from_palisade
from ._trace import header

# How long the client waits for one node before it asks the next node. A round asks each node once. This time doubles
# with each round, up to a minute.
ATTEMPT, LONGEST_ATTEMPT = 1.0, 60.0
# If `SLOW_ANSWERS` deliveries of a call had at least `ATTEMPT` and still ended with `deadline_exceeded`, the cluster is
# slow, rather than one node dead. Each later delivery of the call then gets at least `SLOW_ATTEMPT`. The first goes to
# the node that said so last, because that node is not silent.
SLOW_ANSWERS, SLOW_ATTEMPT = 2, 3.0
# A node says that an acquire is queued only when the delivery's time is up. So the client waits this many times as long
# for the response to an acquire that may wait, to allow for a slow network.
FIRST_POLL_FACTOR = 1.4
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
# The longest pause that a node may ask for.
LONGEST_RETRY_AFTER = 5.0
# For how long the client prefers the other nodes after a node has replied with a temporary error, for example because
# it knows no leader.
SHORT_BACKOFF = 0.25
# How many quick requests the program's calls send at the same time. Further quick requests wait for their turn, so that
# hundreds of threads or tasks need few connections. Urgent requests have as many turns again.
PARALLEL_REQUESTS = 32
# The temporary errors that are about the whole cluster, and not about one node.
REJECTIONS = ("quota_exceeded", "limit_reached", "disk_full")
# These refusals come from the log, so they also tell how earlier deliveries ended. Others, like `forbidden`, do not.
DECISIONS = (
    "already_held",
    "already_waiting",
    "grant_ended",
    "lease_ended",
    "lease_not_found",
    "lock_held",
    "mode_mismatch",
    "run_done",
    "run_failed",
    "token_stale",
    "wait_timeout",
)
# The reason for HTTP status 421. The node has not executed the request.
PEER_PORT = "this is a peer port; clients use another one, by default from 7101 on"


class Call:
    """The deliveries for one request. Each method raises the call's error if the call is over."""

    def __init__(self, nodes: Nodes, request: Request) -> None:
        self._nodes, self._request = nodes, request
        # A renewal does not use the retry budget, because locks depend on it. It also belongs to no trace, because
        # renewals may continue for days.
        self._is_renewal = request.path == "/v1/renew"
        self._headers = {} if self._is_renewal else header(request.traceparent)
        self._called = self._ready_at = now()
        self._ends_at = math.inf if request.until is None else request.until
        if request.patience is not None:
            self._ends_at = self._called + request.patience
        self._round_limit = request.attempt or ATTEMPT
        self._pause, self._pause_limit = 0.0, FIRST_PAUSE
        self._failures: dict[Node, NoAnswer] = {}
        self._asked: list[Node] = []  # in this round
        self._token = ""  # of the last delivery
        # A lease stays with the access token that works. While an issuer is down, nodes may not know its new key.
        self._keeps_token = request.wait > 0 or request.path in USING_LEASE
        self._rejected_tokens: set[tuple[Node, str]] = set()
        self._maybe_applied = self._is_retry = self._has_warned = False
        self._slow_answers = 0
        self._next_node: Node | None = None
        self._rejection: Json | None = None

    @property
    def is_urgent(self) -> bool:
        """Whether a lock may be held in vain until the next delivery, which must then not wait behind new acquires."""
        return self._maybe_applied or self._request.path in RELEASING

    def pause(self) -> float:
        """Returns how long to sleep before asking again, or 0 if the next delivery may begin."""
        self._request.check_stop()
        if self._pause > 0:
            pause, self._pause = self._pause, 0.0
            return pause
        self._ready_at = now()
        left = self._ends_at - self._ready_at
        if self._is_retry and not self._is_renewal and left > 0 and not self._nodes.take_retry():
            return min(random.uniform(0.02, 0.1), left)
        return 0.0

    def queue_until(self) -> float:
        """When to stop waiting for a turn. Ask again then, because a release waits while the cluster serves others."""
        request = self._request
        if request.patience is None:
            return request.until or math.inf
        request.busy_until = min(self._stalls_at(request.patience), request.deadline - CHECK_INTERVAL)
        return request.busy_until

    def _stalls_at(self, patience: float) -> float:
        return max(self._called, self._nodes.served_at) + patience

    def next_delivery(self) -> Delivery:
        time, nodes, request = now(), self._nodes, self._request
        if request.patience is not None:
            # Only half of the time until the deadline, because connecting may take as long as the response.
            latest = (time + request.deadline) / 2 if time < self.queue_until() else time
            own = self._ends_at + time - self._ready_at
            self._ends_at = request.busy_until = min(own, self._stalls_at(request.patience), latest)
        elif request.until is None:
            # The wait for a turn does not count against the timeout. But if that wait was longer than the timeout and
            # the cluster has been failing for as long, give up at once.
            queued = time - self._ready_at
            self._ends_at = min(self._ends_at + queued, time + nodes.timeout)
            if min(queued, time - nodes.failing_since) > nodes.timeout:
                known = {node: NoAnswer(reason, False) for node in nodes.all if (reason := node.failure)}
                if len(known) == len(nodes.all):
                    self._ends_at, self._failures = time, known
        limit = min(self._ends_at - time, self._allowed() + self._request.wait)
        # After a rejection, a delivery with too little time would only make the outcome unknown.
        if limit <= 0 or (self._rejection is not None and self._ends_at - time < ATTEMPT / 2):
            raise self._unavailable()
        node, self._next_node = self._next_node or nodes.choose(self._asked), None
        self._token = self._token_header(node)
        headers = {**self._headers, "authorization": self._token} if self._token else self._headers
        if request.may_wait_until is not None:
            request.fix_wait()
            left = self._ends_at - time
            delivery = Delivery(nodes, node, request, headers, min(limit, left / FIRST_POLL_FACTOR))
            delivery.limit = min(limit * FIRST_POLL_FACTOR + nodes.slack(), left)
            return delivery
        delivery = Delivery(nodes, node, self._request, headers, limit)
        # A wait lasts half of the TTL, and slack extends it to at most three quarters. The node is not told.
        delivery.limit = max(limit, min(limit + nodes.slack(), 1.5 * self._request.wait, self._ends_at - time))
        return delivery

    def record_response(self, delivery: Delivery, response: Response) -> Json | None:
        """Returns the answer, or None if another delivery is needed. `granted: false` means that the request waits."""
        status, reply, is_own = response
        if reply.get("code") in ("unauthenticated", "issuer_unavailable"):
            self._keeps_token = False
        if delivery.has_foreign_nonce or (not is_own and is_from_palisade(reply)):
            self.record_failure(delivery, no_answer(FOREIGN))
        elif _is_final(reply):
            self._nodes.record_success(delivery.node)
            if "code" in reply and reply.get("granted") is not False:
                self._report_refusal(delivery, reply)
                raise self._refused(reply)
            if not self._keeps_token:
                self._nodes.accepted_token = self._token
            return reply
        elif reply.get("code") == "unauthenticated":
            self._report_refusal(delivery, reply)
            self._rejected_tokens.add((delivery.node, self._token))
            self._asked = [node for node in self._nodes.all if self._has_rejected_all_tokens(node)]
            has_asked_all = all(node in self._asked or node in self._failures for node in self._nodes.all)
            if has_asked_all and delivery.node in self._asked:
                raise self._refused(reply)
        else:
            delivery.node.back_off(SHORT_BACKOFF)
            failure = _failure_of_reply(status, reply)
            if reply.get("code") in REJECTIONS:
                self._rejection, self._request.retry_after = reply, failure.pause
            self._plan_retry(delivery, failure)
            if reply.get("code") == "deadline_exceeded" and delivery.limit >= ATTEMPT:
                self._slow_answers += 1
                if self._slow_answers == SLOW_ANSWERS:
                    self._next_node = delivery.node
        return None

    def record_failure(self, delivery: Delivery, failure: NoAnswer) -> None:
        self._nodes.record_failure(delivery.node, delivery.began, failure)
        if self._request.until is None and self._request.patience is None:
            # A busy machine can pause this process. This time does not count against the timeout either.
            self._ends_at += max(now() - delivery.began - delivery.limit, 0)
        self._plan_retry(delivery, failure)

    def _report_refusal(self, delivery: Delivery, problem: Json) -> None:
        failure = Failure(str(Refused(problem)), problem["code"] in CREDENTIAL_IS_REJECTED)
        self._request.on_failure(delivery.node.url, failure)

    def _plan_retry(self, delivery: Delivery, failure: NoAnswer) -> None:
        self._request.on_failure(delivery.node.url, Failure(str(failure), failure.is_rejected))
        node, is_wait, failures, count = delivery.node, self._request.wait > 0, self._failures, len(self._nodes.all)
        self._maybe_applied |= failure.maybe_arrived and self._request.body is not None
        if delivery.limit >= self._allowed() or node not in failures:
            # Do not overwrite an earlier failure with that of a short delivery, which says less about the node.
            failures[node] = failure
        self._request.failure = error = self._unavailable()
        error._is_permanent = len(failures) == count and all(it.is_permanent for it in failures.values())
        self._nodes.outage_since = min(self._nodes.outage_since, now() if is_wait else delivery.began)
        is_closed = self._nodes.has_closed(self._request.since) and not self._is_renewal
        if is_closed or (error._is_permanent and not is_wait):
            raise error from None
        if is_wait and not self._has_warned and now() > self._called + self._nodes.timeout:
            warn("no node has responded for %s s, still trying (%s)", self._nodes.timeout, _describe(failures))
            self._has_warned = True
        self._pause = failure.pause
        if node not in self._asked:
            self._asked.append(node)
        if is_wait and now() - delivery.began >= ATTEMPT:
            # The request has waited, and keeps its place only if it is repeated at once. So a new round begins, even if
            # the only address is a load balancer.
            self._asked, self._is_retry, self._pause_limit = [node], False, FIRST_PAUSE
        elif len(self._asked) >= count:
            self._asked, self._is_retry, self._round_limit = [], True, min(2 * self._round_limit, LONGEST_ATTEMPT)
            # Leave at least half of the remaining time for the next delivery.
            urgent = self._request.urgent
            end = urgent if urgent is not None and urgent > now() else self._ends_at
            self._pause = max(self._pause, min(self._pause_limit * random.random(), (end - now()) / 2))
            self._pause_limit = min(2 * self._pause_limit, LONGEST_PAUSE)
        if self._pause >= self._ends_at - now():
            raise self._unavailable() from None

    def _allowed(self) -> float:
        """How long a delivery may take if the call has enough time left."""
        return max(self._round_limit, SLOW_ATTEMPT) if self._slow_answers >= SLOW_ANSWERS else self._round_limit

    def _token_header(self, node: Node) -> str:
        """Returns the header with the newest access token that this node has not rejected, if there is one.

        When an access token is replaced, the client's file and the nodes change one after another, in any order.
        """
        if self._keeps_token and self._nodes.accepted_token:
            return self._nodes.accepted_token
        headers = self._nodes.credentials.headers()
        for each in headers:
            if (node, each) not in self._rejected_tokens:
                return each
        return headers[0]

    def _has_rejected_all_tokens(self, node: Node) -> bool:
        return (node, self._token_header(node)) in self._rejected_tokens

    def _refused(self, problem: Json) -> Refused:
        error = Refused(problem)
        error.maybe_applied = self._maybe_applied and error.code not in DECISIONS
        return error

    def _unavailable(self) -> Unavailable:
        if self._rejection is not None and not self._maybe_applied:
            return RefusedForNow(self._rejection, _describe(self._failures))
        return Unavailable(_describe(self._failures), self._maybe_applied)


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


def _describe(failures: dict[Node, NoAnswer]) -> str:
    reasons = [f"{node.url}: {failure}" for node, failure in failures.items()]
    if any(node.url.endswith((":7201", ":7202", ":7203")) and str(it) != PEER_PORT for node, it in failures.items()):
        reasons.append("the ports from 7201 on are peer ports; clients use those from 7101 on")
    if any(node.url.endswith((":7301", ":7302", ":7303")) for node in failures):
        reasons.append("the ports from 7301 on are for Redis clients; this client uses those from 7101 on")
    return "; ".join(reasons) or "there was no time left to ask a node"
