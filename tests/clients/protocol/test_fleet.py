"""The rules that keep the load of many idle clients low."""

from __future__ import annotations

import time
from collections import Counter

import pytest
from cluster import eventually
from scripted_nodes import HANG, Answer, Json, Request
from users import (
    ACQUIRE,
    LONG_TTL_MS,
    RENEW,
    RENEWED_TTL_MS,
    STILL_WAITING,
    User,
    always,
    healthy,
)


@pytest.mark.nodes(3)
def test_holder_does_not_look_for_the_leader(user: User) -> None:
    user.nodes.leader = 3
    user.open(healthy)
    user.hold(ttl_ms=RENEWED_TTL_MS)
    eventually("the lock is renewed four times", lambda: len(user.nodes.to(RENEW)) >= 4)
    # On a busy machine, a client also checks a node at which a request has timed out.
    assert len({check.node for check in user.nodes.health_checks}) < 2, user.nodes.health_checks


@pytest.mark.nodes(3)
def test_standby_keeps_its_connection_if_health_checks_are_slow(user: User) -> None:
    def keep_waiting(request: Request, answer: Json) -> Answer:
        return STILL_WAITING if request.timeout_ms < 10_000 else HANG

    def is_connection_reused() -> bool:
        return any(count >= 3 for count in Counter(it.connection for it in list(user.nodes.health_checks)).values())

    user.nodes.health_check_seconds = 1.2
    user.open(always(ACQUIRE, keep_waiting))
    user.program.send("lock", name="a", ttl_ms=LONG_TTL_MS)
    eventually("three health checks use one connection", is_connection_reused)


@pytest.mark.nodes(3)
def test_standby_stays_at_its_node_if_all_responses_are_slow(user: User) -> None:
    polled: list[int] = []

    def respond_late(request: Request, answer: Json) -> Answer:
        polled.append(request.node)
        time.sleep(request.timeout_ms / 1000 + user.nodes.health_check_seconds)
        return STILL_WAITING

    user.nodes.health_check_seconds = 1.2
    user.open(always(ACQUIRE, respond_late))
    user.program.send("lock", name="a", ttl_ms=10_000)
    eventually("three polls in a row go to one node", lambda: len(polled) >= 3 and len(set(polled[-3:])) == 1)
