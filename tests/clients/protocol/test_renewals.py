"""Cases for the loop that renews all leases of a client: which leases it renews, when, and until when."""

from __future__ import annotations

import re
import time

import pytest
from cluster import eventually
from scripted_nodes import HANG, Answer, Json, Request
from users import (
    ACQUIRE,
    NO_LEADER,
    RELEASES,
    RENEW,
    RENEWED_TTL_MS,
    SHORT_TTL_MS,
    User,
    always,
    healthy,
    leases_of,
    reply,
)

TRACEPARENT = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"


def test_node_cannot_ask_for_a_renewal_before_a_twentieth_of_the_ttl(user: User) -> None:
    def seconds_until_renewal() -> float:
        began = time.monotonic()
        user.hold(ttl_ms=60_000)
        lease = user.nodes.to(ACQUIRE)[-1].body["lease"]
        eventually("it is renewed", lambda: any(lease in leases_of(it) for it in user.nodes.to(RENEW)))
        seconds = time.monotonic() - began
        user.ok("unlock")
        return seconds

    user.open(healthy)
    user.node_of_a_read()  # A program's first request can be slow by itself.
    # On a busy machine, an acquire can be retried. A client may then renew at once.
    assert any(seconds_until_renewal() > 2.9 for _ in range(5))


def test_batch_outlasts_its_most_urgent_lease(user: User) -> None:
    """The TTLs are just similar enough for one batch. After the margins, one lease has over twice the other's time."""
    user.open(healthy)
    user.take(1, 16_300)
    user.hold(ttl_ms=8_200)
    eventually("one request has both", lambda: any(len(leases_of(it)) == 2 for it in user.nodes.to(RENEW)))
    user.nodes.script = always(RENEW, reply(NO_LEADER))
    user.nodes.health_check_seconds = 60  # A node that passes its health check has no failure to report.
    why = user.wait_for_loss()
    user.nodes.script = healthy
    assert re.search("no leader|no response", why), why  # On a busy machine, the last delivery can time out.
    timeouts = [it.timeout_ms for it in user.nodes.to(RENEW) if len(leases_of(it)) == 2]
    assert min(timeouts) > 800, f"the urgent lease has shortened an attempt: {timeouts}"
    user.wait_for_renewals(3)
    assert user.count_held() == 1
    assert len(leases_of(user.nodes.to(RENEW)[-1])) == 1, "the lost lease is still renewed"


def test_backoff_does_not_outlast_the_most_urgent_lease(user: User) -> None:
    """Each pause is at most half of the time left. Unshortened, a pause lasts up to a second."""

    def count_retries_in_the_last_second(prefix: str) -> int:
        arrivals: list[float] = []

        def reject(request: Request, answer: Json) -> Answer:
            if lease in leases_of(request):
                arrivals.append(time.monotonic())
            return NO_LEADER

        user.open(healthy)
        user.take(1, 16_300, prefix)
        user.hold(ttl_ms=8_200)
        lease = user.nodes.to(ACQUIRE)[-1].body["lease"]
        eventually("it is in a batch", lambda: any(lease in it.body.get("leases", ()) for it in user.nodes.to(RENEW)))
        user.nodes.script = always(RENEW, reject)
        user.wait_for_loss()
        return sum(it > arrivals[-1] - 1 for it in arrivals)

    # On a busy machine, few retries fit into a second.
    assert any(count_retries_in_the_last_second(f"{number}/") >= 5 for number in range(4))


def test_release_during_a_batch_harms_no_other_lease(user: User) -> None:
    user.open(healthy)
    user.take(1, RENEWED_TTL_MS)
    user.hold(ttl_ms=RENEWED_TTL_MS)
    kept = user.nodes.to(ACQUIRE)[0].body["lease"]
    eventually("one request has both", lambda: any(len(leases_of(it)) == 2 for it in user.nodes.to(RENEW)))
    user.nodes.script = always(RENEW, reply(NO_LEADER))
    user.wait_for_renewals(2)
    user.ok("unlock")
    user.nodes.script = healthy
    eventually("the other lease is renewed alone", lambda: leases_of(user.nodes.to(RENEW)[-1]) == [kept])
    assert user.count_held() == 1


def test_loss_says_that_no_node_has_responded(user: User) -> None:
    user.open(healthy)
    user.hold(ttl_ms=SHORT_TTL_MS)
    user.nodes.script = always(RENEW, reply(HANG))
    why = user.wait_for_loss()
    assert re.search("no node confirmed a renewal.*no response", why), why


@pytest.mark.without("rust")
def test_maximum_hold_ends_a_lock_and_frees_it_after_the_stop_time(user: User) -> None:
    """Rust has a test on a simulated clock."""
    user.open(healthy)
    user.node_of_a_read()  # A program's first request can be slow by itself.
    began = time.monotonic()
    user.hold(maximum_hold_ms=300)
    assert re.search(r"longer than its maximum hold of (300 ?ms|0\.3 s)", user.wait_for_loss())
    eventually("the lock is freed", lambda: user.nodes.to(*RELEASES))
    assert time.monotonic() - began > 1.25
    assert user.program.ask("unlock").get("error") == "lost"


@pytest.mark.without("rust", "go")
def test_trace_is_passed_on_except_with_renewals(user: User) -> None:
    """In the other languages, the trace comes from the caller's context."""
    user.open(healthy)
    user.hold(ttl_ms=RENEWED_TTL_MS, traceparent=TRACEPARENT)
    user.wait_for_renewals(1)
    traces = {(it.path, it.headers["traceparent"]) for it in user.nodes.requests}
    assert traces == {(ACQUIRE, TRACEPARENT), (RENEW, None)}


@pytest.mark.without("rust", "go", "typescript")
def test_trace_of_a_lock_is_passed_on_with_its_release(user: User) -> None:
    """TypeScript does not send the lock's `traceparent` with the release."""
    user.open(healthy)
    user.hold(traceparent=TRACEPARENT)
    user.ok("unlock")
    assert eventually("it is released", lambda: user.nodes.to(*RELEASES))[0].headers["traceparent"] == TRACEPARENT
