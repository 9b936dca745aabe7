"""Some applications learn of a loss only when their release returns, so it must not wait for the network."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest
from client_program import PATIENCE
from cluster import eventually
from scripted_nodes import HANG, Answer, Json, Request
from users import (
    ACQUIRE,
    DEADLINE_SECONDS,
    LOCK_HELD,
    NO_LEADER,
    RELEASES,
    RENEW,
    RENEWED_TTL_MS,
    SHORT_TTL_MS,
    User,
    always,
    change,
    healthy,
    reply,
)

# Every client waits at least 2 s for a release that gets no response.
PROMPT_SECONDS = 1.5
# A busy machine can delay one release. A client that waits for the network is slow in every try.
TRIES = 5


def hold_until_nodes_hang(user: User) -> tuple[str, float]:
    """Returns the secret of a lease that no node will renew, and the time of its local deadline."""
    arrivals: list[float] = []

    def grant(request: Request, answer: Json) -> Answer | None:
        if request.path != ACQUIRE:
            return HANG
        arrivals.append(time.monotonic())
        answer["renew_after_ms"] = SHORT_TTL_MS // 3
        return None

    user.nodes.script = grant
    eventually("the lock is held", lambda: "ok" in user.lock(ttl_ms=SHORT_TTL_MS))
    return str(user.nodes.to(ACQUIRE)[-1].body["lease"]), arrivals[-1] + DEADLINE_SECONDS


def timed_unlock(user: User) -> tuple[str, float]:
    """Returns the kind of the error or "ok", and the seconds that the release took."""
    began = time.monotonic()
    answer = user.program.ask("unlock")
    assert answer.get("error", "ok") in ("ok", "lost", "unavailable"), answer
    return answer.get("error", "ok"), time.monotonic() - began


def serve_releases(user: User, since: float = 0) -> set[str]:
    """Lets the cluster recover at this time. Returns a set that collects the leases that it releases."""
    released: set[str] = set()

    def serve(request: Request, answer: Json) -> Answer | None:
        if time.monotonic() < since:
            return NO_LEADER
        if request.path in RELEASES:
            released.add(request.body["lease"])
        return None

    user.nodes.script = serve
    return released


def assert_one_is_prompt(user: User, release: Callable[[float], tuple[bool, float]]) -> None:
    """`release` gets the local deadline. It returns whether the try counts, and its seconds."""
    user.open(healthy)
    tries: list[tuple[bool, float]] = []
    for _ in range(TRIES):
        lease, deadline = hold_until_nodes_hang(user)
        counts, seconds = release(deadline)
        released = serve_releases(user)
        tries.append((counts, seconds))
        if counts and seconds < PROMPT_SECONDS:
            break
    else:
        raise AssertionError(f"the release waits for the network: {tries}")
    eventually("the release continues in the background", lambda: lease in released)


def test_release_of_a_lost_lock_returns_at_once(user: User) -> None:
    def release_after_loss(deadline: float) -> tuple[bool, float]:
        user.wait_for_loss()
        result, seconds = timed_unlock(user)
        assert result != "ok", "the release hides the loss"
        return True, seconds

    assert_one_is_prompt(user, release_after_loss)


def test_release_does_not_wait_past_the_local_deadline(user: User) -> None:
    def release_just_in_time(deadline: float) -> tuple[bool, float]:
        time.sleep(max(deadline - 0.6 - time.monotonic(), 0))
        result, seconds = timed_unlock(user)
        # On a busy machine, the release can begin too late.
        return result != "lost", seconds

    assert_one_is_prompt(user, release_just_in_time)


def hold_until_lost(user: User) -> None:
    user.open(healthy)
    user.hold(ttl_ms=RENEWED_TTL_MS)
    user.nodes.script = always(RENEW, change(holds=[]))
    user.wait_for_loss()


def test_acquire_right_after_a_loss_does_not_meet_the_old_lease(user: User) -> None:
    releases: list[Request] = []

    def free_at_second_release(request: Request, answer: Json) -> Answer | None:
        if request.path in RELEASES:
            releases.append(request)
        if len(releases) >= 2:
            return None
        return LOCK_HELD if request.path == ACQUIRE else NO_LEADER

    hold_until_lost(user)
    user.nodes.script = free_at_second_release
    timed_unlock(user)
    user.hold()


def release_lost_lock_in_a_short_outage(user: User) -> set[str]:
    """The outage ends soon after the release returns, so only a client that keeps trying gets through."""
    hold_until_lost(user)
    user.nodes.script = reply(NO_LEADER)
    timed_unlock(user)
    return serve_releases(user, since=time.monotonic() + 0.3)


@pytest.mark.without("rust")
def test_close_after_a_loss_still_revokes(user: User) -> None:
    """Rust has no `close`."""
    released = release_lost_lock_in_a_short_outage(user)
    user.ok("close")
    assert released, "`close` has not waited for the revocation"


@pytest.mark.without("rust")
def test_process_that_exits_after_a_loss_still_revokes(user: User) -> None:
    """After this kind of loss, Rust's `release` returns the cluster's response, and so waits for it."""
    released = release_lost_lock_in_a_short_outage(user)
    user.program.process.communicate(timeout=PATIENCE)
    assert released, "the process has exited before the revocation"
