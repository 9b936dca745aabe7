"""The case for the backoff of a renewal whose leases have different deadlines."""

from __future__ import annotations

import time

from cluster import eventually
from scripted_nodes import Answer, Json, Request
from users import ACQUIRE, NO_LEADER, RENEW, User, always, healthy, leases_of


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
        return sum(it > time.monotonic() - 1 for it in arrivals)

    # On a busy machine, few retries fit into a second.
    assert any(count_retries_in_the_last_second(f"{number}/") >= 4 for number in range(3))
