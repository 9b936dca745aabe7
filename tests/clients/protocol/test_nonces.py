"""A faulty proxy shifts responses. Their ids and positions are valid, so only the nonce shows the fault."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest
from scripted_nodes import DROP, NONCE, Answer, Json, Request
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
    at_first,
    healthy,
    reply,
)


def test_shifted_renewal_does_not_extend_the_deadline(user: User) -> None:
    """The proxy forwards two attempts. Later, it gives one response to a retry, and the other to the next renewal."""

    def has_met_both_responses() -> bool:
        withheld: list[Answer] = []
        misled: list[Request] = []
        forwarded_at = 0.0

        def shift(request: Request, answer: Json) -> Answer:
            nonlocal forwarded_at
            if len(withheld) < 2:
                withheld.append(Answer(answer, nonce=request.headers.get(NONCE, "none")))
                forwarded_at = time.monotonic()
                return DROP
            if time.monotonic() < forwarded_at + 2 or len(misled) == 2:
                return NO_LEADER
            misled.append(request)
            return withheld[len(misled) - 1]

        user.open(healthy)
        user.node_of_a_read()  # A program's first request can be slow by itself.
        user.hold(ttl_ms=SHORT_TTL_MS)
        user.nodes.script = always(RENEW, shift)
        forwarded_at = time.monotonic()
        while (left := forwarded_at + DEADLINE_SECONDS - time.monotonic()) > 0:
            time.sleep(left)
        assert user.program.ask("check").get("error") == "lost"
        for request in misled:
            on_its_connection = [it for it in user.nodes.requests if it.connection == request.connection]
            assert on_its_connection[-1] is request, "the connection is still used"
        return len(misled) == 2

    # On a busy machine, the lock can be lost before the proxy has delivered both.
    assert any(has_met_both_responses() for _ in range(5))


@pytest.mark.parametrize("error", [NO_LEADER, LOCK_HELD], ids=["temporary", "final"])
def test_foreign_error_and_shifted_grant_are_both_retried(user: User, error: Answer) -> None:
    """The error has no ids, and says that the request had no effect."""
    withheld: list[Answer] = []

    def shift(request: Request, answer: Json) -> Answer | None:
        withheld.append(Answer(answer, nonce=request.headers.get(NONCE, "none")))
        return {1: replace(error, nonce="foreign"), 2: withheld[0]}.get(len(withheld))

    user.open(always(ACQUIRE, shift))
    user.hold()
    attempts = user.nodes.to(ACQUIRE)
    assert len({it.connection for it in attempts[:3]}) == 3
    assert len({it.body["request_id"] for it in attempts}) == 1


@pytest.mark.parametrize("is_repeated", [True, False], ids=["repeated", "node of 0.8.0"])
def test_each_attempt_has_a_new_nonce_and_its_response_is_accepted(user: User, is_repeated: bool) -> None:
    user.nodes.repeats_nonce = is_repeated
    user.open(at_first((ACQUIRE,), reply(NO_LEADER)))
    token = user.hold(ttl_ms=RENEWED_TTL_MS)
    user.wait_for_renewals(2)
    user.node_of_a_read()
    assert user.ok("check")["token"] == token
    user.ok("unlock")
    nonces = [it.headers[NONCE] for it in user.nodes.to(ACQUIRE, RENEW, *RELEASES)]
    assert all(nonces) and len(set(nonces)) == len(nonces) >= 5, nonces
