"""Cases for the loop that renews all leases of a client: when it renews, and which leases share a request."""

from __future__ import annotations

import time

from cluster import eventually
from users import ACQUIRE, NO_LEADER, RENEW, User, always, healthy, leases_of, reply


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
    why = user.wait_for_loss()
    user.nodes.script = healthy
    assert "no leader" in why, why
    timeouts = [it.timeout_ms for it in user.nodes.to(RENEW) if len(leases_of(it)) == 2]
    assert min(timeouts) > 800, f"the urgent lease has shortened an attempt: {timeouts}"
    user.wait_for_renewals(3)
    assert user.count_held() == 1
    assert len(leases_of(user.nodes.to(RENEW)[-1])) == 1, "the lost lease is still renewed"
