"""Cases for more calls at once than a client sends at once. They assert order, and no durations."""

from __future__ import annotations

import itertools
import threading
import time

import pytest
from cluster import eventually
from scripted_nodes import DROP, HANG, Answer, Json, Request
from users import (
    ACQUIRE,
    LOCK_HELD,
    LONG_TTL_MS,
    RELEASES,
    RENEW,
    STILL_WAITING,
    TURNS,
    User,
    always,
    healthy,
    leases_of,
    reply,
)

CANCEL = "/v1/cancel"
# Shorter than an attempt.
SLOW_COMMIT = 0.6


def leases_at(user: User, *paths: str) -> set[str]:
    return {lease for it in user.nodes.to(*paths) for lease in leases_of(it)}


@pytest.mark.idle_machine
def test_renewals_releases_and_retries_overtake_a_burst_of_acquires(user: User) -> None:
    """The node is slow until it has seen all three, so a client that queues one must first send the whole burst."""

    def respond(request: Request, answer: Json) -> Answer | None:
        if answer["locks"][0]["lock"].startswith("free/"):
            burst.append(request.body["lease"])
            time.sleep(SLOW_COMMIT if is_slow else 0)
            return None
        if not request.body.get("wait_ms"):
            return LOCK_HELD
        waiters.add(request.body["lease"])
        if request.timeout_ms > 10_000:
            return HANG
        time.sleep(request.timeout_ms / 1000)  # Like a node, it responds to a short first poll when its time is up.
        return STILL_WAITING

    def drop_one(request: Request, answer: Json) -> Answer | None:
        if answer["locks"][0]["lock"].startswith("free/") and next(numbers) == 0:
            dropped.append(request.body["lease"])
            return DROP
        return respond(request, answer)

    count, is_slow = 14 * TURNS, True
    burst, waiters = list[str](), set[str]()
    user.open(healthy)
    user.hold()
    user.nodes.script = always(ACQUIRE, respond)
    # If waits kept their turns, these would leave none for the burst.
    user.program.send("take", id=2, count=TURNS, prefix="held/", ttl_ms=LONG_TTL_MS)
    eventually("all wait", lambda: len(waiters) >= TURNS)
    user.program.send("take", id=3, count=count, prefix="free/", ttl_ms=20_000, timeout_ms=0)

    # All later acquires have waited in the client for so long that their grants may look old.
    eventually("a lock of the burst is renewed", lambda: leases_at(user, RENEW).intersection(burst))
    sent, dropped, numbers = len(burst), list[str](), itertools.count()
    user.nodes.script = always(ACQUIRE, drop_one)
    user.program.send("unlock", id=4)
    eventually("the earlier lock is released", lambda: user.nodes.to(*RELEASES))
    eventually("the dropped acquire is retried", lambda: set(dropped).intersection(burst[sent:]))
    eventually("a later lock is renewed", lambda: leases_at(user, RENEW).intersection(burst[sent:]))
    assert len(set(burst)) < count - TURNS, "a request has waited for the burst"

    is_slow = False
    answer = user.program.read_answer(3)
    assert answer["ok"]["errors"] == 0, answer
    assert user.count_held() == count


@pytest.mark.idle_machine
def test_lost_response_does_not_fail_a_burst_that_outlasts_the_request_timeout(user: User) -> None:
    def count_errors(timeout: int) -> int:
        def respond(request: Request, answer: Json) -> Answer | None:
            arrivals.append(time.monotonic())
            if time.monotonic() > arrivals[0] + timeout + SLOW_COMMIT and next(late_requests) == 0:
                time.sleep(SLOW_COMMIT / 2)  # No other response arrives at the same time.
                has_dropped.set()
                return DROP
            time.sleep(0 if has_dropped.is_set() else SLOW_COMMIT)
            return None

        arrivals, late_requests, has_dropped = list[float](), itertools.count(), threading.Event()
        user.open(always(ACQUIRE, respond), request_timeout_ms=timeout * 1000)
        answer = user.ok("take", count=TURNS * (2 * timeout + 4), prefix="a/", ttl_ms=LONG_TTL_MS, timeout_ms=0)
        assert has_dropped.is_set() or answer["errors"], "the burst was too short"
        return int(answer["errors"])

    # On a busy machine, a short timeout can run out by itself.
    assert any(count_errors(timeout) == 0 for timeout in (2, 5, 12))


@pytest.mark.idle_machine
def test_all_locks_of_a_burst_are_held_until_a_burst_of_releases_frees_them(user: User) -> None:
    """Both bursts outlast the request timeout."""

    def respond(request: Request, answer: Json) -> None:
        if request.path in (ACQUIRE, *RELEASES):
            time.sleep(SLOW_COMMIT / 2)

    def find_fault(timeout: int) -> str | None:
        count, earlier = TURNS * 5 * timeout, leases_at(user, ACQUIRE)
        user.open(respond, request_timeout_ms=timeout * 1000)
        failed = user.ok("take", count=count, prefix=f"{timeout}/", ttl_ms=timeout * 60_000, timeout_ms=0)["errors"]
        leases = leases_at(user, ACQUIRE) - earlier
        eventually("all are renewed", lambda: len(leases & leases_at(user, RENEW)) >= count - failed)
        held = user.count_held()
        failed += user.ok("give_back")["errors"]
        # The program could exit now, so what it sends later does not count.
        unsent = len(leases - leases_at(user, *RELEASES))
        is_right = (failed, held, unsent) == (0, count, 0)
        return None if is_right else f"{count} locks: {failed} calls failed, {held} held, {unsent} releases not sent"

    # On a busy machine, a short timeout can run out by itself.
    assert any((fault := find_fault(timeout)) is None for timeout in (1, 3, 8)), fault


@pytest.mark.idle_machine
def test_outage_ends_a_burst_and_its_unsent_requests_need_no_cancel(user: User) -> None:
    """A client cancels each acquire whose outcome it considers unknown."""
    count = 8 * TURNS
    user.open(reply(HANG), request_timeout_ms=1_000)
    user.nodes.silent_node = 0
    answer = user.ok("take", count=count, prefix="a/", ttl_ms=LONG_TTL_MS, timeout_ms=0)
    assert answer["errors"] == count, answer
    sent = leases_at(user, ACQUIRE)
    assert len(sent) < count - TURNS, "each call has waited for the node"

    user.nodes.script, user.nodes.silent_node = healthy, None
    eventually("what was sent is ended", lambda: sent <= leases_at(user, CANCEL, *RELEASES))
    user.program.close()  # Before it exits, it waits for any further cancels.
    # On a busy machine, a client can reset a request before the node has read it.
    assert len(leases_at(user, CANCEL, *RELEASES) - sent) < (count - len(sent)) / 2
