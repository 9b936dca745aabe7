"""Cases for `lead`. Rust has no `lead`: its program calls `campaign` and `resign` in a loop, and skips the cases about
the work's errors."""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster, eventually
from scripted_nodes import Answer, Json, Request
from users import (
    ACQUIRE,
    LONG_TTL_MS,
    NO_LEADER,
    RELEASES,
    RENEWED_TTL_MS,
    RIVAL_LEASE,
    SHORT_TTL_MS,
    STILL_WAITING,
    Rival,
    User,
    always,
    healthy,
    reply,
)

# Seconds in which a client would send a request that it must not send. This is longer than the stop time.
QUIET_TIME = 2.0
REQUEST_TIMEOUT_MS = 2_000
# Longer than any client retries the release of a plain lock: up to 3 s in the caller, and then one TTL.
LONG_OUTAGE = SHORT_TTL_MS / 1000 + 5


def start_leading(user: User, ttl_ms: int = RENEWED_TTL_MS, **options: bool) -> str:
    """Returns the secret of the leader's lease."""
    user.open(healthy, request_timeout_ms=REQUEST_TIMEOUT_MS)
    user.ok("lead", name="a", ttl_ms=ttl_ms, **options)
    user.wait_for_term(1)
    return str(user.nodes.to(ACQUIRE)[-1].body["lease"])


def wait_for_loss(user: User) -> None:
    eventually("the leadership is lost", lambda: not user.ok("election")["is_leader"])


def take_leadership_away(user: User) -> None:
    with user.nodes.mutex:
        for holds in user.nodes.cluster.holds.values():
            holds.clear()
    wait_for_loss(user)


def start_outage(user: User) -> None:
    user.nodes.script = reply(NO_LEADER)
    wait_for_loss(user)


def releases_of(user: User, lease: str) -> int:
    return sum(it.body["lease"] == lease for it in user.nodes.to(*RELEASES))


def wait_until_releases_stop(user: User, lease: str) -> None:
    def is_quiet() -> bool:
        before = releases_of(user, lease)
        time.sleep(2 * QUIET_TIME)
        return releases_of(user, lease) == before

    eventually("the client stops revoking", is_quiet)


@pytest.mark.without("rust")
def test_lead_campaigns_again_however_the_work_ends_after_a_loss(user: User) -> None:
    start_leading(user)
    for term, how in enumerate(("wraps", "fails", "returns"), start=2):
        take_leadership_away(user)
        user.ok("end_work", how=how)
        user.wait_for_term(term)
    user.ok("end_work", how="returns")
    assert user.wait_for_end() == "returned"
    user.assert_logged("a task has failed", "the work has failed")


@pytest.mark.without("rust")
def test_lead_returns_the_error_of_work_that_fails_without_a_loss(user: User) -> None:
    lease = start_leading(user)
    user.ok("end_work", how="fails")
    assert user.wait_for_end() == "work"
    eventually("the lease is revoked", lambda: releases_of(user, lease))


@pytest.mark.without("rust")
def test_lead_returns_the_loss_of_another_lock_unless_its_own_is_lost_too(user: User) -> None:
    start_leading(user)
    take_leadership_away(user)
    user.ok("end_work", how="loses_other")
    user.wait_for_term(2)
    user.ok("end_work", how="loses_other")
    assert user.wait_for_end() == "lost"


@pytest.mark.without("rust", "java")
def test_close_ends_lead_only_during_an_outage(user: User) -> None:
    """In Java, `close` is final."""

    def wait_for_requests() -> None:
        before = len(user.nodes.to(ACQUIRE))
        eventually("the candidate asks again", lambda: len(user.nodes.to(ACQUIRE)) > before + 3)

    def queue(request: Request, answer: Json) -> Answer:
        time.sleep(0.05)
        return STILL_WAITING

    user.open(always(ACQUIRE, queue))
    user.ok("lead", name="a", ttl_ms=LONG_TTL_MS)
    wait_for_requests()
    user.ok("close")
    user.nodes.script = reply(NO_LEADER)
    wait_for_requests()
    assert not user.ok("election").get("end")
    user.ok("close")
    assert user.wait_for_end() == "unavailable"


def test_lead_revokes_its_old_lease_after_the_work_and_a_long_outage(user: User) -> None:
    revoked = []

    def note_revocation(request: Request, answer: Json) -> None:
        if request.path in RELEASES:
            revoked.append(request.body["lease"])

    lease = start_leading(user, SHORT_TTL_MS)
    start_outage(user)
    time.sleep(QUIET_TIME)
    assert not releases_of(user, lease), "the lease was revoked while the work ran"
    user.ok("end_work", how="returns")
    time.sleep(LONG_OUTAGE)
    user.nodes.script = note_revocation
    eventually("the old lease is revoked", lambda: lease in revoked)
    user.wait_for_term(2)
    wait_until_releases_stop(user, lease)
    assert user.nodes.to(ACQUIRE)[-1].body["lease"] not in revoked


def test_lead_resumes_or_withdraws_its_wait_after_a_long_outage(user: User) -> None:
    """Otherwise the cluster grants the abandoned request, and nobody leads for a TTL."""
    queued, settled = [], set()

    def enqueue(request: Request, answer: Json) -> Answer:
        queued.append(request.body["lease"])
        user.nodes.script = reply(NO_LEADER)
        return STILL_WAITING

    def note_lease(request: Request, answer: Json) -> None:
        if request.path in (ACQUIRE, "/v1/cancel", *RELEASES):
            settled.add(request.body["lease"])

    user.open(always(ACQUIRE, enqueue), request_timeout_ms=REQUEST_TIMEOUT_MS)
    user.ok("lead", name="a", ttl_ms=SHORT_TTL_MS)
    eventually("the candidate waits", lambda: queued)
    time.sleep(SHORT_TTL_MS / 1000 + LONG_OUTAGE)
    user.nodes.script = note_lease
    eventually("the old request is resumed or withdrawn", lambda: queued[0] in settled)
    user.wait_for_term(1)


def test_lead_stops_after_a_cancellation_in_an_outage(user: User) -> None:
    lease = start_leading(user, SHORT_TTL_MS)
    start_outage(user)
    user.ok("cancel")
    user.ok("end_work", how="fails")
    # Java's work wraps the `InterruptedException`, and `lead` throws the wrapper.
    assert user.wait_for_end() in ("cancelled", "work")
    eventually("the client tries to revoke the lease", lambda: releases_of(user, lease))
    wait_until_releases_stop(user, lease)


@pytest.mark.without("rust", "go", "python", "python-sync", "typescript")
def test_lead_revokes_its_old_lease_only_after_the_loss_callback(user: User) -> None:
    """Only Java's `lead` has such a callback."""
    lease = start_leading(user, loss_callback_blocks=True)
    take_leadership_away(user)
    user.ok("end_work", how="returns")
    time.sleep(QUIET_TIME)
    assert not releases_of(user, lease), "the lease was revoked while the callback ran"
    user.ok("fail_loss_callback")
    eventually("the old lease is revoked", lambda: releases_of(user, lease))
    user.wait_for_term(2)
    user.assert_logged("broken loss callback")


@pytest.mark.without("go", "java", "python", "python-sync", "typescript")
def test_lead_leaves_the_lease_of_a_dropped_leadership_to_expire(user: User) -> None:
    """In Rust, only `resign` says that the work has stopped."""
    lease = start_leading(user, SHORT_TTL_MS)
    start_outage(user)
    time.sleep(QUIET_TIME)
    user.nodes.script = healthy
    user.ok("end_work", how="drops")
    user.wait_for_term(2)
    time.sleep(QUIET_TIME)
    assert not releases_of(user, lease)


@pytest.mark.nodes(0)
@pytest.mark.without("rust")
def test_lead_logs_failing_callbacks_and_calls_them_again(user: User) -> None:
    def wait_for_reports(count: int) -> None:
        eventually(f"{count} leaders are reported", lambda: len(user.ok("election")["leaders"]) >= count)

    def acquire(lease: str) -> None:
        rival.ask("/v1/acquire", lock="a", lease=lease, request_id="1" * 32, ttl_ms=LONG_TTL_MS, wait_ms=LONG_TTL_MS)

    with contextlib.closing(Cluster(1)) as cluster, ThreadPoolExecutor(1) as background:
        rival = Rival(cluster.urls[0])
        leases = (RIVAL_LEASE, "5b" * 16)
        acquire(leases[0])
        successor = background.submit(acquire, leases[1])
        eventually("the second rival waits", lambda: rival.view("a")["queue"])
        user.open(healthy, endpoints=rival.url, observe=True, callbacks_fail=True)
        user.ok("lead", name="a", ttl_ms=LONG_TTL_MS, follows=True, callbacks_fail=True)
        wait_for_reports(1)
        rival.ask("/v1/leases/revoke", lease=leases[0])
        successor.result()
        wait_for_reports(2)
        rival.ask("/v1/leases/revoke", lease=leases[1])
        user.wait_for_term(1)
        user.ok("end_work", how="returns")
        assert user.wait_for_end() == "returned"
        user.assert_logged("broken leader callback", "broken observer")
