"""Cases for the wait after a restore, in which the cluster grants no lock, although nobody holds one."""

from __future__ import annotations

import time

import pytest
from scripted_nodes import Answer, Json, Request, problem
from users import ACQUIRE, LONG_TTL_MS, START, User, always

HELD_BACK = problem(503, "held_back", True, retry_after_ms=3_600_000)


def restored(request: Request, answer: Json) -> Answer | None:
    if request.path not in (ACQUIRE, START):
        return None
    if not (wait_ms := request.body.get("wait_ms")):
        return HELD_BACK
    time.sleep(wait_ms / 1000)
    return problem(409, "wait_timeout", reason="restored")


@pytest.mark.parametrize("timeout_ms", [0, 1_500])
def test_lock_is_unavailable_and_not_held(user: User, timeout_ms: int) -> None:
    """A program skips its job if the lock is held, because it assumes that another process runs it."""
    user.open(restored)
    began = time.monotonic()
    answer = user.lock(timeout_ms=timeout_ms)
    assert answer.get("error") == "unavailable", answer
    assert time.monotonic() - began >= 0.9 * timeout_ms / 1000, "the call has not waited"


@pytest.mark.without("rust")
@pytest.mark.parametrize("timeout_ms", [0, 1_500])
def test_job_is_unavailable_and_not_held(user: User, timeout_ms: int) -> None:
    user.open(restored)
    answer = user.program.ask("once", name="a", run="v7", ttl_ms=LONG_TTL_MS, timeout_ms=timeout_ms)
    assert answer.get("error") == "unavailable", answer


def test_lock_is_waited_for(user: User) -> None:
    user.open(always(ACQUIRE, lambda it, _: None if it.body.get("wait_ms") else HELD_BACK))
    user.hold(timeout_ms=50_000)


@pytest.mark.parametrize("timeout_ms", [0, 1_500])
def test_lock_that_was_force_released_is_still_held(user: User, timeout_ms: int) -> None:
    """Its holder may still be working. The reason has the same name as the code of the wait after a restore."""

    def respond(request: Request, answer: Json) -> Answer:
        time.sleep((wait_ms := request.body.get("wait_ms") or 0) / 1000)
        return problem(409, "wait_timeout" if wait_ms else "lock_held", reason="held_back")

    user.open(always(ACQUIRE, respond))
    assert user.lock(timeout_ms=timeout_ms).get("error") == "held"
