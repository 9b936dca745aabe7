"""The rule for waits: an acquire that may wait does so with its first request, which also creates its lease."""

from __future__ import annotations

import itertools
import re
import threading
import time

import pytest
from client_program import PATIENCE
from cluster import eventually
from scripted_nodes import DROP, HANG, Answer, Json, Request, problem
from users import (
    ACQUIRE,
    DEADLINE_SECONDS,
    LOCK_HELD,
    LONG_TTL_MS,
    NO_LEADER,
    RELEASES,
    RENEW,
    RENEWED_TTL_MS,
    SHORT_TTL_MS,
    STILL_WAITING,
    TURNS,
    User,
    always,
    at_first,
    healthy,
    one_burst,
    reply,
)
from worlds import RealWorld, World

WAIT_MS = 50_000
# An acquire that may wait counts against the limit of concurrent requests for this many seconds.
TURN_SECONDS = 0.1


def assert_one_acquire_and_one_release(user: User) -> None:
    """On a busy machine, a client can retry either."""
    user.ok("unlock")
    user.program.close()
    first, *others = user.nodes.requests
    assert first.path == ACQUIRE and first.body["wait_ms"] > WAIT_MS / 2, first
    releases = [it for it in others if (it.path, it.body) != (ACQUIRE, first.body)]
    assert releases and releases[0].path in RELEASES, releases
    assert all((it.path, it.body) == (releases[0].path, releases[0].body) for it in releases), releases


def test_free_lock_costs_one_acquire_and_one_release(user: User) -> None:
    user.open(healthy)
    user.hold(timeout_ms=WAIT_MS)
    assert_one_acquire_and_one_release(user)


def test_handoff_costs_the_wait_and_one_release(user: User) -> None:
    def grant_after_a_wait(request: Request, answer: Json) -> Answer | None:
        if not request.body.get("wait_ms"):
            return problem(409, "lock_held")
        time.sleep(0.2)
        answer["queued_position"] = "1.0"
        return None

    user.open(always(ACQUIRE, grant_after_a_wait))
    user.hold(timeout_ms=WAIT_MS)
    assert_one_acquire_and_one_release(user)


def test_long_wait_repeats_its_request_and_sends_no_renewal(user: User) -> None:
    def keep_waiting(request: Request, answer: Json) -> Answer:
        time.sleep(0.2)
        return STILL_WAITING

    user.open(always(ACQUIRE, keep_waiting))
    user.program.send("lock", name="a", ttl_ms=SHORT_TTL_MS)
    # A holder would have renewed several times by then.
    eventually("the client polls", lambda: len(user.nodes.to(ACQUIRE)) >= 8)
    first, *others = user.nodes.requests
    assert all((it.path, it.body) == (ACQUIRE, first.body) for it in others), user.nodes.requests


def test_old_grant_that_has_ended_is_refused(user: User) -> None:
    def grant_late(request: Request, answer: Json) -> None:
        if request.path == RENEW:
            answer["holds"] = []
        elif request.path == ACQUIRE:
            answer["queued_position"] = "1.0"
            time.sleep(1.5 * SHORT_TTL_MS / 20 / 1000)  # A renewal is due by then.

    user.open(grant_late)
    answer = user.lock(ttl_ms=SHORT_TTL_MS, timeout_ms=WAIT_MS)
    assert answer.get("error") in ("unavailable", "lost"), answer
    assert user.nodes.to(RENEW), answer


@pytest.mark.parametrize(("delay", "age"), [(2, 0), (0, 2)], ids=["late response", "small remaining_ms"])
def test_grant_after_a_wait_is_not_trusted_for_too_long(user: User, delay: int, age: int) -> None:
    """The grant is too young to need a renewal before its use, and no later renewal succeeds."""
    deadlines: list[float] = []

    def grant(request: Request, answer: Json) -> None:
        deadlines.append(time.monotonic() + DEADLINE_SECONDS - age)
        answer.update(queued_position="1.0", remaining_ms=SHORT_TTL_MS - 1000 * age, renew_after_ms=SHORT_TTL_MS // 3)
        time.sleep(delay)

    wait = at_first((ACQUIRE,), reply(STILL_WAITING), grant)
    user.open(lambda it, answer: NO_LEADER if it.path == RENEW else wait(it, answer), request_timeout_ms=10_000)
    answer = user.lock(ttl_ms=SHORT_TTL_MS, timeout_ms=WAIT_MS)
    if "ok" in answer:
        time.sleep(max(deadlines[-1] - time.monotonic(), 0))
        assert user.program.ask("check").get("error") == "lost"
    else:
        # On a busy machine, a renewal can be due when the grant arrives.
        assert answer["error"] in ("unavailable", "lost") and user.nodes.to(RENEW), answer


@pytest.mark.parametrize("polls", [0, 1], ids=["to the retry", "to the next poll"])
def test_grant_after_a_lost_response_is_counted_from_the_first_attempt(user: User, polls: int) -> None:
    """A faulty proxy delivers the first attempt's grant to a later request, and no renewal succeeds."""
    arrivals: list[float] = []

    def shift_responses(request: Request, answer: Json) -> Answer | None:
        arrivals.append(time.monotonic())
        if len(arrivals) == 1:
            time.sleep(2)
            return DROP
        answer["renew_after_ms"] = SHORT_TTL_MS // 3
        return STILL_WAITING if len(arrivals) <= 1 + polls else None

    acquire = always(ACQUIRE, shift_responses)
    user.open(lambda it, answer: NO_LEADER if it.path == RENEW else acquire(it, answer), request_timeout_ms=10_000)
    answer = user.lock(ttl_ms=SHORT_TTL_MS, timeout_ms=polls * WAIT_MS)
    if "ok" in answer:
        time.sleep(max(arrivals[0] + DEADLINE_SECONDS - time.monotonic(), 0))
        assert user.program.ask("check").get("error") == "lost"
    else:
        assert answer["error"] in ("unavailable", "lost", "unknown") and user.nodes.to(RENEW), answer


def test_grant_long_after_a_lost_response_is_renewed_and_used(user: User) -> None:
    def grant_late(request: Request, answer: Json) -> Answer | None:
        time.sleep(0.3)
        return STILL_WAITING if time.monotonic() < began + SHORT_TTL_MS / 1000 + 1 else None

    acquire, renew = at_first((ACQUIRE,), reply(DROP), grant_late), at_first((RENEW,), reply(NO_LEADER))
    user.open(lambda it, answer: acquire(it, answer) or renew(it, answer))
    user.node_of_a_read()  # A program's first request can be slow by itself.
    began = time.monotonic()
    user.hold(ttl_ms=SHORT_TTL_MS, timeout_ms=WAIT_MS)
    assert len(user.nodes.to(RENEW)) > 1


@pytest.mark.without("rust")
def test_renewal_from_before_the_grant_is_no_loss(user: User) -> None:
    """A lease with metadata exists before its acquire. Nodes do not renew such a lease, so the client must."""
    is_renewing, is_held = threading.Event(), threading.Event()

    def answer_late(request: Request, answer: Json) -> None:
        if request.path == ACQUIRE:
            assert is_renewing.wait(PATIENCE)
        elif request.path == RENEW and not is_renewing.is_set():
            answer.update(holds=[], position=f"{next(user.nodes.cluster.counter)}.0")
            is_renewing.set()
            is_held.wait(1)  # A client may wait for this renewal before it hands out the lock.

    user.open(answer_late)
    user.hold(ttl_ms=RENEWED_TTL_MS, timeout_ms=WAIT_MS, metadata={"zone": "b"})
    is_held.set()
    user.wait_for_renewals(2)
    user.ok("check")


def test_burst_of_acquires_that_may_wait_takes_turns(user: User) -> None:
    """No request gets a grant until all have arrived. So each must keep its turn for a while, and then give it up."""
    count, arrivals, have_arrived = 6 * TURNS, dict[str, float](), threading.Event()

    def grant_all_at_once(request: Request, answer: Json) -> Answer | None:
        arrivals.setdefault(request.body["lease"], time.monotonic())
        if len(arrivals) >= count:
            have_arrived.set()
        answer["renew_after_ms"] = LONG_TTL_MS // 3
        return None if have_arrived.wait(request.timeout_ms / 1000) else STILL_WAITING

    user.open(always(ACQUIRE, grant_all_at_once))
    user.node_of_a_read()  # A program's first request can be slow by itself.
    with one_burst():
        began = time.monotonic()
        user.take(count, LONG_TTL_MS, timeout_ms=WAIT_MS)
    for number, arrival in enumerate(sorted(arrivals.values())):
        assert arrival - began >= 0.9 * TURN_SECONDS * (number // TURNS), f"acquire {number} has not waited for a turn"


@pytest.mark.without("rust")
@pytest.mark.parametrize("fault", [NO_LEADER, HANG], ids=["no leader", "hang"])
def test_wait_is_unavailable_if_no_node_serves_its_first_request(user: User, fault: Answer) -> None:
    """Rust keeps waiting once a node has responded."""
    user.open(reply(fault), request_timeout_ms=1_000)
    user.nodes.silent_node = 0 if fault is HANG else None
    answer = user.lock(timeout_ms=3_600_000)
    assert answer.get("error") == "unavailable", answer


def test_abandoned_first_request_is_cancelled(user: User) -> None:
    user.open(always(ACQUIRE, reply(HANG)))
    user.program.send("lock", id=2, name="a", ttl_ms=LONG_TTL_MS)
    acquire = eventually("the request waits", lambda: user.nodes.to(ACQUIRE))[0].body
    user.ok("cancel")
    assert user.program.read_answer(2).get("error") == "cancelled"
    cancel = eventually("a cancel arrives", lambda: user.nodes.to("/v1/cancel"))[0].body
    assert cancel == {"lease": acquire["lease"], "request_id": acquire["request_id"]}


def test_waiter_queues_again_unless_its_lease_was_revoked(user: User) -> None:
    def end_lease(request: Request, answer: Json) -> Answer:
        number = leases.setdefault(request.body["lease"], next(numbers))
        return problem(409, "lease_ended", lease_end="lease_revoked_by_id" if number else "lease_expired")

    leases, numbers = dict[str, int](), itertools.count()
    user.open(always(ACQUIRE, end_lease))
    assert "error" in user.lock(timeout_ms=WAIT_MS)
    assert len(leases) == 2, leases


def test_wait_that_is_admitted_late_asks_only_for_the_time_that_is_left(user: User) -> None:
    full_queue = problem(503, "limit_reached", True, retry_after_ms=1_000)
    arrivals: list[float] = []

    def admit_late(request: Request, answer: Json) -> Answer | None:
        arrivals.append(time.monotonic())
        if not request.body.get("wait_ms"):
            return LOCK_HELD
        return full_queue if time.monotonic() < arrivals[0] + 3 else None

    def is_shortened() -> bool:
        arrivals.clear()
        if "ok" not in user.lock(timeout_ms=WAIT_MS):
            return False
        user.ok("unlock")
        return bool(user.nodes.to(ACQUIRE)[-1].body["wait_ms"] <= WAIT_MS - 900)

    user.open(always(ACQUIRE, admit_late), request_timeout_ms=2_000)
    # On a busy machine, an attempt can time out. Then its retries must have the same body.
    eventually("a wait is shortened", is_shortened)


@pytest.mark.without("rust")
def test_wait_at_a_full_queue_pauses_as_asked_and_ends_as_held(user: User) -> None:
    """Rust reports the limit."""
    full_queue = problem(503, "limit_reached", True, retry_after_ms=5_000)
    user.open(
        always(ACQUIRE, lambda it, _: full_queue if it.body.get("wait_ms") else LOCK_HELD), request_timeout_ms=4_000
    )

    def is_held() -> bool:
        before, began = len(user.nodes.to(ACQUIRE)), time.monotonic()
        answer = user.lock(timeout_ms=3_000)
        assert answer.get("error") != "held" or time.monotonic() - began >= 3, "the wait has ended early"
        # The second one can be sent at the timeout.
        assert len({it.body["lease"] for it in user.nodes.to(ACQUIRE)[before:] if it.body.get("wait_ms")}) <= 2
        return answer.get("error") == "held"

    # On a busy machine, attempts can time out. Then the client rightly says that the cluster is unavailable.
    eventually("a wait ends as held", is_held)


@pytest.mark.without("rust")
def test_full_queue_after_a_lost_response_is_held_only_once_that_request_is_cancelled(user: User) -> None:
    """Until then, the holder may be the client's own request. Rust reports the limit."""
    full_queue, lost = problem(503, "limit_reached", True, retry_after_ms=200), list[str]()

    def respond(request: Request, answer: Json) -> Answer | None:
        if request.path != ACQUIRE:
            return None if confirms_cancels else NO_LEADER
        if not lost:
            lost.append(request.body["lease"])
            return DROP
        return full_queue if request.body.get("wait_ms") else LOCK_HELD

    def wait() -> str | None:
        lost.clear()
        return user.lock(timeout_ms=1_500).get("error")

    user.open(respond, request_timeout_ms=2_000)
    confirms_cancels = True
    # On a busy machine, attempts can time out. Then the client rightly says that the cluster is unavailable.
    eventually("a wait ends as held", lambda: wait() == "held")
    confirms_cancels = False
    assert wait() == "unavailable"


def test_lease_that_ends_at_the_timeout_does_not_hide_a_restore(user: User) -> None:
    ended = problem(409, "lease_ended", lease_end="lease_expired")
    restored = problem(409, "lock_held", reason="restored")
    user.open(always(ACQUIRE, lambda it, _: ended if it.body.get("wait_ms") else restored))
    answer = user.lock(timeout_ms=900)
    assert answer.get("error") == "unavailable", answer


@pytest.mark.nodes(0)
@pytest.mark.without("rust")
def test_nested_acquire_is_rejected_only_for_the_same_lock(user: User, world: World) -> None:
    """Rust has no block form, and so cannot know who holds a guard."""
    answer = user.program.ask("nested", name=world.a, inner=world.a, ttl_ms=LONG_TTL_MS, timeout_ms=LONG_TTL_MS)
    assert answer.get("error") == "held" and re.search("already holds", answer["message"]), answer
    user.ok("nested", name=world.a, inner=world.b, ttl_ms=LONG_TTL_MS, timeout_ms=LONG_TTL_MS)


@pytest.mark.nodes(0)
@pytest.mark.without("rust")
def test_nested_acquire_waits_for_a_lock_of_somebody_else(user: User, real: RealWorld) -> None:
    real.hold(real.b)
    user.program.send("nested", name=real.a, inner=real.b, ttl_ms=LONG_TTL_MS, timeout_ms=LONG_TTL_MS)
    eventually("it waits", lambda: real.rival.view(real.b)["queue"])
    real.free(real.b)
    assert "ok" in user.program.read_answer()
