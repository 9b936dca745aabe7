"""The rules of docs/reference/write-a-client.md, as cases for every client. On a busy machine, a client may repeat any
request, so no case counts on an exact number of them."""

from __future__ import annotations

import gzip
import itertools
import json
import re
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from client_program import PATIENCE
from cluster import eventually
from scripted_nodes import DROP, HANG, Answer, Json, Request, Script, lease_id, problem
from users import (
    ACQUIRE,
    FINISH,
    LOCK_HELD,
    LONG_TTL_MS,
    RELEASE_TIMEOUT_MS,
    RELEASES,
    RENEW,
    RENEWED_TTL_MS,
    SHORT_TTL_MS,
    START,
    STILL_WAITING,
    UPDATE,
    User,
    always,
    at_first,
    change,
    healthy,
    leases_of,
    one_burst,
    proxy,
    reply,
)

OTHER_ID = "0" * 32
# Each has 500 bytes, but fewer characters.
LONG_NAMES = [str(number).ljust(320, "x") + "€" * 60 for number in range(100)]


def holds(*names: str) -> list[Json]:
    return [{"lock": name, "mode": "exclusive", "token": 7} for name in names]


def assert_repeated_elsewhere(requests: list[Request]) -> None:
    assert len(requests) > 1, "the request was not repeated"
    assert requests[0].body == requests[1].body, f"the repeat differs: {requests}"
    assert requests[0].connection != requests[1].connection, "the connection was used again"


@pytest.mark.nodes(3)
def test_lost_answer_is_repeated_with_the_same_ids(user: User) -> None:
    user.open(at_first((ACQUIRE,), reply(DROP)))
    user.hold()
    first, second, *_ = user.nodes.to(ACQUIRE)
    assert first.body == second.body and first.node != second.node, (first, second)
    user.nodes.script = at_first(RELEASES, reply(DROP))
    user.ok("unlock")
    eventually("the release is repeated", lambda: len(user.nodes.to(*RELEASES)) > 1)
    assert_repeated_elsewhere(user.nodes.to(*RELEASES))


@pytest.mark.nodes(3)
def test_slow_cluster_gets_a_long_attempt_at_a_node_that_has_answered(user: User) -> None:
    slow_nodes: list[int] = []

    def answer_slowly(request: Request, answer: Json) -> Answer | None:
        if request.node not in slow_nodes and len(slow_nodes) < 2:
            slow_nodes.append(request.node)
        if request.node not in slow_nodes:
            return HANG
        return problem(504, "deadline_exceeded", True, "unknown") if request.timeout_ms < 2_000 else None

    user.open(always(ACQUIRE, answer_slowly))
    user.ok("fence", name="a", token=7)  # A program's first request can be slow by itself.
    user.hold()
    attempts = [(request.node, request.timeout_ms) for request in user.nodes.to(ACQUIRE)]
    number, node = next((number, node) for number, (node, ms) in enumerate(attempts) if ms >= 2_000)
    assert node in slow_nodes, f"the long attempt went to the silent node: {attempts}"
    assert number < 6, f"two rounds have failed before it: {attempts}"


@pytest.mark.without("rust", "java", "python", "python-sync")
def test_single_address_is_asked_twice_before_attempts_get_longer(user: User) -> None:
    """It may be a load balancer. The other clients lengthen their attempts in other steps."""
    user.open(always("/v1/fence", lambda request, answer: Answer("<html>") if request.timeout_ms < 1_800 else None))

    def read_limits() -> list[int]:
        before = len(user.nodes.requests)
        user.node_of_a_read()
        return [request.timeout_ms for request in user.nodes.requests[before:]]

    # On a busy machine, an attempt can end before it has arrived.
    eventually("a call makes two short attempts", lambda: read_limits() == [900, 900, 1_800])


@pytest.mark.nodes(3)
def test_calls_move_to_each_new_leader(user: User) -> None:
    user.open(healthy)
    first = user.node_of_a_read()
    for leader in ((first + 2) % 3, (first + 1) % 3):
        user.nodes.leader = leader
        eventually("calls go to the leader", lambda: {user.node_of_a_read() for _ in range(5)} == {user.nodes.leader})
    user.nodes.script = lambda request, answer: DROP if request.node == user.nodes.leader else None
    assert user.node_of_a_read() != user.nodes.leader


@pytest.mark.nodes(3)
def test_leader_that_the_client_cannot_reach_gets_no_call(user: User) -> None:
    user.open(healthy)
    user.nodes.silent_node = user.nodes.leader = leader = (user.node_of_a_read() + 2) % 3
    began = time.monotonic()

    def count_checks() -> int:
        user.node_of_a_read()
        return sum(check.node == leader for check in user.nodes.health_checks)

    eventually("the client has looked for the leader three times", lambda: count_checks() >= 3)
    assert time.monotonic() - began >= 1, "the client looks for the leader too often"
    # On a busy machine, calls can time out at both other nodes.
    assert sum(it.node == leader for it in user.nodes.requests) < len(user.nodes.requests) / 10


@pytest.mark.nodes(3)
def test_short_program_does_not_look_for_the_leader(user: User) -> None:
    user.nodes.leader = 3
    user.open(healthy)
    began = time.monotonic()
    user.hold()
    user.ok("unlock")
    # On a busy machine, an attempt can use up its second before it has arrived. The client then checks that node.
    unseen_attempts = int(time.monotonic() - began)
    user.program.close()
    is_repeated = len(user.nodes.requests) > 2
    assert is_repeated or len(user.nodes.health_checks) <= unseen_attempts, user.nodes.health_checks


def test_connection_of_an_abandoned_request_is_reset(user: User) -> None:
    """After an ordinary close, the kernel still sends the request again if its packet was lost."""
    user.open(at_first((UPDATE,), reply(HANG)))
    user.hold()
    user.ok("set_value", value="old")
    assert eventually("the client gives up", lambda: user.nodes.to(UPDATE)[0].end) == "reset"
    user.ok("unlock")
    user.nodes.script = always(ACQUIRE, reply(HANG))
    before = len(user.nodes.to(ACQUIRE))
    user.program.send("lock", name="b", ttl_ms=LONG_TTL_MS)
    waiting = eventually("the request waits", lambda: user.nodes.to(ACQUIRE)[before:])[0]
    user.program.send("cancel")
    assert eventually("the client cancels", lambda: waiting.end) == "reset"


@pytest.mark.nodes(2)
def test_acquire_with_an_unknown_outcome_is_cancelled(user: User) -> None:
    user.open(always(ACQUIRE, reply(DROP)), request_timeout_ms=3_000)
    answer = user.lock()
    assert answer.get("error") == "unavailable", answer
    eventually("a cancel arrives", lambda: user.nodes.to("/v1/cancel"))
    acquire = user.nodes.to(ACQUIRE)[0].body
    assert user.nodes.to("/v1/cancel")[0].body == {"lease": acquire["lease"], "request_id": acquire["request_id"]}


@pytest.mark.nodes(2)
@pytest.mark.without("rust")
def test_lease_of_an_acquire_with_an_unknown_outcome_is_revoked(user: User) -> None:
    user.open(always(ACQUIRE, reply(DROP)), request_timeout_ms=3_000)
    assert user.lock().get("error") == "unavailable"
    revocation = eventually("the lease is revoked", lambda: user.nodes.to("/v1/leases/revoke"))[0]
    assert revocation.body["lease"] == user.nodes.to(ACQUIRE)[0].body["lease"]


def test_token_file_is_read_again_after_a_rejection(user: User, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("first\n")

    def replace_token(request: Request, answer: Json) -> Answer | None:
        if request.headers["authorization"] == "Bearer second":
            return None
        file.write_text("second\n")
        return problem(401, "unauthenticated")

    user.open(replace_token, token_file=str(file))
    user.hold()
    user.ok("unlock")
    user.nodes.script = reply(problem(401, "unauthenticated"))
    answer = user.lock()
    assert answer.get("error") == "refused" and "second" not in answer["message"], answer


@pytest.mark.nodes(2)
def test_error_names_every_node_and_its_reason(user: User) -> None:
    answers = [problem(503, "no_leader", True), Answer("<html>Welcome</html>", 503)]
    user.open(lambda request, answer: answers[request.node], request_timeout_ms=5_000)
    answer = user.program.ask("fence", name="a", token=7)
    assert answer.get("error") == "unavailable", answer
    for words in (*user.nodes.urls, "no leader", "not from Palisade"):
        assert words in answer["message"], f"{words} is missing: {answer}"


@pytest.mark.nodes(3)
@pytest.mark.without("rust")
def test_error_explains_a_wrong_port(user: User) -> None:
    answers = [problem(503, "no_leader", True), Answer("<html>Welcome</html>"), Answer("another port", 421)]
    reasons = [r"no leader \(no_leader\)", "HTTP (status )?200, not from Palisade", "this is a peer port"]
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        urls = [*user.nodes.urls, f"http://127.0.0.1:{refusing.getsockname()[1]}"]
        failures = zip(urls, [*reasons, "(cannot connect|dial)"], strict=True)
        pattern = "".join(f"(?=.*{url}: {why})" for url, why in failures)
        user.expect_unavailable(pattern, lambda request, answer: answers[request.node], endpoints=",".join(urls))


@pytest.mark.nodes(2)
def test_rejection_by_the_cluster_is_repeated_and_then_reported(user: User) -> None:
    user.open(always(ACQUIRE, reply(problem(429, "quota_exceeded", True))), request_timeout_ms=5_000)
    user.ok("fence", name="a", token=7)
    answer = user.lock()
    # On a busy machine, the deadline can cut off the last attempt. Then the client must not say that it had no effect.
    is_unknown = answer.get("error") == "unavailable"
    assert (answer.get("error") == "refused" or is_unknown) and "quota" in answer["message"], answer
    assert len(user.nodes.to(ACQUIRE)) > 1


def test_acquire_believes_no_foreign_answer(user: User) -> None:
    user.open(healthy)
    for foreign in (
        change(lease_id=OTHER_ID),
        change(request_id=OTHER_ID),
        change(locks=holds("b")),
        change(locks=holds("a", "b")),
        reply(problem(409, "lease_ended", lease_id=OTHER_ID)),
        reply(Answer({"result": "cancelled", "position": "1.0"})),
    ):
        before = len(user.nodes.to(ACQUIRE))
        user.nodes.script = at_first((ACQUIRE,), foreign, reply(LOCK_HELD))
        answer = user.lock()
        assert answer.get("error") == "held", answer
        assert_repeated_elsewhere(user.nodes.to(ACQUIRE)[before:])


def test_one_of_believes_only_one_lock_of_its_list(user: User) -> None:
    user.open(healthy)
    for locks in (holds("c"), holds("a", "b"), holds()):
        user.nodes.script = at_first((ACQUIRE,), change(locks=locks), reply(LOCK_HELD))
        answer = user.lock(one_of=["a", "b"])
        assert answer.get("error") == "held", (locks, answer)


def test_wait_that_ends_early_with_no_time_left_is_a_timeout(user: User) -> None:
    user.open(healthy)
    for code in ("grant_ended", "lease_ended"):
        user.nodes.script = always(ACQUIRE, reply(problem(409, code)))
        answer = user.lock(timeout_ms=500)
        assert answer.get("error") == "held", (code, answer)


def test_long_outage_does_not_raise_the_timeout_of_a_wait_above_a_minute(user: User) -> None:
    failures = iter([problem(503, "no_leader", retryable=True, retry_after_ms=1)] * 7)
    user.open(always(ACQUIRE, lambda request, _: next(failures, None)))
    user.hold(timeout_ms=3_600_000)
    assert max(request.timeout_ms for request in user.nodes.requests) <= 60_000, user.nodes.requests


def test_release_is_repeated_after_a_foreign_answer(user: User) -> None:
    user.open(at_first(RELEASES, change(lease_id=OTHER_ID, tokens=[{"token": 7, "was_held": True}])))
    user.hold()
    user.ok("unlock")
    eventually("the release is repeated", lambda: len(user.nodes.to(*RELEASES)) > 1)
    assert_repeated_elsewhere(user.nodes.to(*RELEASES))


def test_reads_believe_no_foreign_answer(user: User) -> None:
    user.open(at_first(("/v1/fence",), change(token=8, verdict="current")))
    assert user.ok("fence", name="a", token=7) == {"verdict": "superseded"}
    holder = {"lease_id": OTHER_ID, "mode": "exclusive", "token": 7, "age_ms": 1, "remaining_ms": 1}
    user.nodes.script = at_first(("/v1/locks",), change(lock="b", holders=[holder]))
    assert user.ok("holders", name="a")["tokens"] == []


def test_grant_counts_only_with_its_remaining_time(user: User) -> None:
    def grant_late(request: Request, answer: Json) -> Answer | None:
        answer["remaining_ms"] = 1_000
        return problem(409, "lease_ended") if request.path == RENEW else None

    user.open(grant_late)
    answer = user.lock()
    assert answer.get("error") in ("unavailable", "lost"), answer


def spoil_renewals(user: User, foreign: Script) -> None:
    user.open(healthy)
    user.hold(ttl_ms=SHORT_TTL_MS)
    user.nodes.script = always(RENEW, foreign)
    why = user.wait_for_loss()
    assert "no node confirmed" in why, why


def test_renewal_of_another_lease_is_ignored(user: User) -> None:
    spoil_renewals(user, change(lease_id=OTHER_ID))


def test_renewal_with_an_old_position_is_ignored(user: User) -> None:
    spoil_renewals(user, change(position="1.0"))


def test_renewal_with_a_repeated_position_is_ignored(user: User) -> None:
    spoil_renewals(user, change(position="9000000.0"))


def test_renewal_without_one_of_the_locks_is_a_loss(user: User) -> None:
    def drop_one(request: Request, answer: Json) -> None:
        answer["holds"].pop()

    def replace_one(request: Request, answer: Json) -> None:
        answer["holds"][-1]["token"] += 1_000

    user.open(healthy)
    for script in (drop_one, replace_one):
        user.nodes.script = healthy
        user.hold(ttl_ms=RENEWED_TTL_MS, **{"and": ["b"]})
        user.nodes.script = always(RENEW, script)
        why = user.wait_for_loss()
        assert "no longer holds" in why, why
        lease = user.nodes.to(ACQUIRE)[-1].body["lease"]
        released = [request for request in user.nodes.to(*RELEASES) if request.body["lease"] == lease]
        assert not released, "the program may still use the other lock"


def test_all_leases_gather_in_one_renewal(user: User) -> None:
    user.open(healthy)
    user.take(40, RENEWED_TTL_MS)
    eventually("one request has all leases", lambda: any(len(leases_of(it)) == 40 for it in user.nodes.to(RENEW)))
    assert user.count_held() == 40


def test_leases_with_very_different_ttls_share_no_request(user: User) -> None:
    """Leases share a request only if their TTLs in milliseconds have the same bit length. On a slow cluster, the time
    limits of short TTLs would otherwise cut off every renewal of a long one."""
    user.open(healthy)
    user.take(3, 4 * SHORT_TTL_MS)
    user.hold(ttl_ms=SHORT_TTL_MS)
    short = user.nodes.to(ACQUIRE)[-1].body["lease"]
    eventually("the long TTLs are renewed", lambda: sum(len(leases_of(it)) >= 3 for it in user.nodes.to(RENEW)) >= 3)
    assert all(leases_of(it) == [short] for it in user.nodes.to(RENEW) if short in leases_of(it))


def test_full_renewals_fit_the_limit_and_do_not_wait_for_each_other(user: User) -> None:
    """The leases fill six requests, which get no answer. With this TTL, requests that took turns would need minutes."""
    count, ttl_ms = 120, 300_000
    unanswered: set[str] = set()

    def hang(request: Request, answer: Json) -> Answer:
        unanswered.update(leases_of(request))
        return HANG

    # An acquire that was repeated returns only after a renewal, so these must be answered until all locks are held.
    user.open(change(renew_after_ms=ttl_ms // 20))
    # Many such acquires at once would time out on each other's work.
    for number in range(count // 2):
        user.take(2, ttl_ms, f"many/{number}/", **{"and": LONG_NAMES})
    user.nodes.script = always(RENEW, hang)
    eventually("all are sent", lambda: len(unanswered) == count)
    most = max(len(leases_of(request)) for request in user.nodes.to(RENEW))
    assert most * len("".join(LONG_NAMES).encode()) <= 1 << 20, f"a node would refuse {most} leases"


def test_renewal_is_not_repeated_after_the_release(user: User) -> None:
    """The renewals of a second lock show that time passes."""
    usual = change(renew_after_ms=RENEWED_TTL_MS // 20)
    user.open(usual)
    user.take(1, RENEWED_TTL_MS)
    user.hold(ttl_ms=2 * RENEWED_TTL_MS)
    kept, released = dict.fromkeys(request.body["lease"] for request in user.nodes.to(ACQUIRE))

    def fail_one(request: Request, answer: Json) -> Answer | None:
        return problem(503, "no_leader", True) if released in leases_of(request) else usual(request, answer)

    def count_renewals(lease: str) -> int:
        return sum(lease in leases_of(request) for request in user.nodes.to(RENEW))

    def count_after_renewals(lease: str) -> int:
        before = count_renewals(lease)
        eventually("more renewals arrive", lambda: count_renewals(lease) >= before + 3)
        return count_renewals(released)

    user.nodes.script = always(RENEW, fail_one)
    count_after_renewals(released)
    user.ok("unlock")
    # An attempt may still be on its way.
    settled = count_after_renewals(kept)
    assert count_after_renewals(kept) == settled, "the released lease is still renewed"


def spoil_batches(user: User, spoil: Callable[[Json], None]) -> None:
    """Single renewals fail, too, so that only the spoiled answers could keep the locks."""

    def answer_batches(request: Request, answer: Json) -> Answer | None:
        if "leases" not in answer:
            return problem(503, "no_leader", True)
        spoil(answer)
        return None

    user.open(healthy)
    user.take(3, SHORT_TTL_MS)
    user.nodes.script = always(RENEW, answer_batches)
    eventually("all locks are lost", lambda: user.count_held() == 0)


def test_batch_with_another_lease_is_ignored(user: User) -> None:
    spoil_batches(user, lambda answer: answer["leases"][-1].update(lease_id=OTHER_ID))


def test_batch_with_an_old_position_is_ignored(user: User) -> None:
    spoil_batches(user, lambda answer: answer.update(position="1.0"))


def test_ended_lease_in_a_batch_harms_no_other(user: User) -> None:
    user.open(healthy)
    user.take(4, RENEWED_TTL_MS)
    ended, emptied, *_ = dict.fromkeys(lease_id(request.body["lease"]) for request in user.nodes.to(ACQUIRE))

    def end_two(request: Request, answer: Json) -> None:
        for result in answer.get("leases", []):
            if result["lease_id"] == ended:
                del result["renewal"]
                result["problem"] = problem(409, "lease_ended", lease_id=ended).body
            elif result["lease_id"] == emptied:
                result["renewal"]["holds"] = []

    user.nodes.script = always(RENEW, end_two)
    eventually("two locks are lost", lambda: user.count_held() <= 2)
    user.wait_for_renewals(2)
    assert user.count_held() == 2
    assert len(leases_of(user.nodes.to(RENEW)[-1])) <= 2, "a lost lease is still renewed"


def test_lease_from_before_a_restore_harms_no_other(user: User) -> None:
    def grant_one_ahead(request: Request, answer: Json) -> None:
        if answer["locks"][0]["lock"] == "many/0":
            answer.update(position="9000000.0", queued_position="9000000.0")

    user.open(always(ACQUIRE, grant_one_ahead))
    # A client may renew an old grant before it hands it out. That fails for this one.
    user.ok("take", count=4, prefix="many/", ttl_ms=2 * SHORT_TTL_MS)
    eventually("one lock is lost", lambda: user.count_held() <= 3)
    user.wait_for_renewals(3)
    assert user.count_held() == 3


def test_connections_that_a_balancer_has_forgotten_are_not_tried_one_by_one(user: User) -> None:
    count = 12
    connections: set[int] = set()
    are_open = threading.Event()

    def wait_for_all(request: Request, answer: Json) -> None:
        connections.add(request.connection)
        if len(connections) >= count:
            are_open.set()
        are_open.wait(PATIENCE)

    user.open(always(ACQUIRE, wait_for_all))
    user.take(count, 2 * RENEWED_TTL_MS)
    user.nodes.forget_connections()
    user.ok("fence", name="a", token=7)
    user.wait_for_renewals(1)
    # Any number of requests may be sent before the first one times out, so count for the read and for each lease.
    # The first repeat may still find a connection that was in use when the idle ones were dropped.
    lost = user.nodes.forgotten_requests
    attempts = Counter(name for it in lost for name in (leases_of(it) if it.path == RENEW else [it.path]))
    assert max(attempts.values(), default=0) <= 2, lost
    assert user.count_held() == count


def test_owner_metadata_and_value_are_sent(user: User) -> None:
    user.open(healthy)
    user.hold(owner="Ada", metadata={"zone": "b"}, value="begun")
    lease, acquire = user.nodes.to("/v1/leases")[0].body, user.nodes.to(ACQUIRE)[0].body
    assert (lease["owner"], lease["metadata"]) == ("Ada", {"zone": "b"}), lease
    assert (acquire["lease"], acquire["value"]) == (lease["lease"], "begun"), acquire


def test_lease_with_metadata_ends_if_it_gets_no_lock(user: User) -> None:
    user.open(always(ACQUIRE, reply(LOCK_HELD)))
    assert user.lock(metadata={"zone": "b"}).get("error") == "held"
    eventually("the lease is revoked", lambda: user.nodes.to("/v1/leases/revoke"))


def test_value_changes_for_each_lock_until_one_is_lost(user: User) -> None:
    user.open(at_first((UPDATE,), change(lock="other")))
    user.hold(**{"and": ["b"]})
    tokens = {hold["token"] for holds in user.nodes.cluster.holds.values() for hold in holds.values()}
    for value in ("half", None):
        user.ok("set_value", value=value)
        assert {it.body["token"] for it in user.nodes.to(UPDATE) if it.body["value"] == value} == tokens
    first = user.nodes.to(UPDATE)[0]
    assert_repeated_elsewhere([it for it in user.nodes.to(UPDATE) if it.body == first.body])
    user.nodes.script = always(UPDATE, reply(problem(409, "token_stale")))
    assert user.program.ask("set_value", value="late").get("error") == "lost"
    assert user.program.ask("check").get("error") == "lost"


def test_value_is_not_confirmed_by_an_old_answer(user: User) -> None:
    user.open(at_first((UPDATE,), change(position="1.0")))
    user.hold()
    user.ok("set_value", value="half")
    assert_repeated_elsewhere(user.nodes.to(UPDATE))


@pytest.mark.without("rust")
def test_new_value_waits_for_the_older_one(user: User) -> None:
    """Rust's program cannot set two values at the same time."""
    user.open(at_first((UPDATE,), reply(HANG)))
    user.hold()
    user.program.send("set_value", value="old")
    eventually("the old value is sent", lambda: user.nodes.to(UPDATE))
    user.ok("set_value", value="new")
    assert "ok" in user.program.read_answer()
    user.ok("unlock")
    assert user.program.ask("set_value", value="late").get("error") == "lost"
    values = ",".join(request.body["value"] for request in user.nodes.to(UPDATE))
    assert re.match("old(,old)+,new", values) and "late" not in values, values


def test_once_tells_the_attempt_and_records_the_result(user: User) -> None:
    user.open(always(START, change(attempt=2, previous_attempt="unfinished")))
    answer = user.once(max_attempts=5, retry_failed=True)
    assert answer.get("ok") == {"ran": True, "attempt": 2, "previous": "unfinished"}, answer
    start, finish = user.nodes.to(START)[-1].body, user.nodes.to(FINISH)[-1].body
    assert (start["lock"], start["once"], start["max_attempts"], start["retry_failed"]) == ("a", "v7", 5, True), start
    assert (finish["lock"], finish["lease"], finish["result"]) == ("a", start["lease"], "succeeded"), finish
    assert user.once(fails=True).get("error") == "work"
    assert user.nodes.to(FINISH)[-1].body["result"] == "failed"
    assert not user.nodes.to("/v1/release"), "the result releases the lock"


@pytest.mark.nodes(2)
def test_next_due_date_is_sent_only_if_it_is_given(user: User) -> None:
    date = 1_798_491_600_123
    user.open(at_first((START,), reply(DROP)))
    assert "ok" in user.once(next_due_unix_ms=date)
    dated = user.nodes.to(START)
    assert len(dated) > 1 and all(it.body.get("next_due_unix_ms") == date for it in dated), dated
    assert "ok" in user.once()
    assert "next_due_unix_ms" not in user.nodes.to(START)[-1].body


@pytest.mark.nodes(2)
def test_run_that_is_over_is_final_even_after_a_lost_answer(user: User) -> None:
    user.open(at_first((START,), reply(DROP), reply(problem(409, "run_done"))))
    answer = user.once()
    assert answer.get("ok") == {"ran": False}, answer
    user.nodes.script = at_first((START,), reply(DROP), reply(problem(409, "run_failed")))
    assert user.once().get("error") == "run_failed"
    assert not user.nodes.to(FINISH)


def test_once_believes_no_grant_without_an_attempt(user: User) -> None:
    def forget_attempt(request: Request, answer: Json) -> None:
        del answer["attempt"]

    user.open(at_first((START,), forget_attempt, reply(LOCK_HELD)))
    assert user.once().get("error") == "held"


def test_result_is_repeated_until_it_is_confirmed(user: User) -> None:
    user.open(healthy)
    for first in (reply(DROP), change(token=7), change(result="failed")):
        before = len(user.nodes.to(FINISH))
        user.nodes.script = at_first((FINISH,), first)
        assert "ok" in user.once()
        assert_repeated_elsewhere(user.nodes.to(FINISH)[before:])


def test_success_that_is_not_recorded_is_an_error(user: User) -> None:
    user.open(always(FINISH, reply(problem(409, "lease_ended"))))
    assert user.once().get("error") == "lost"
    # The lost attempt may have been recorded, and later holds may have pushed it out of the history.
    user.nodes.script = at_first((FINISH,), reply(DROP), reply(problem(404, "hold_not_found")))
    assert user.once().get("error") == "unavailable"


@pytest.mark.nodes(2)
def test_wait_leaves_a_silent_node_and_keeps_its_ids(user: User) -> None:
    def fall_silent(request: Request, answer: Json) -> Answer:
        user.nodes.silent_node = request.node
        return HANG

    user.open(at_first((ACQUIRE,), reply(STILL_WAITING), at_first((ACQUIRE,), fall_silent)))
    user.hold(timeout_ms=3_600_000)
    _, first, second, *_ = user.nodes.to(ACQUIRE)
    assert first.node != second.node and first.body["request_id"] == second.body["request_id"], (first, second)
    assert first.body["lease"] == second.body["lease"], (first, second)
    assert any(check.node == first.node for check in user.nodes.health_checks)


def test_waits_outlast_a_balancer_that_cuts_them_all(user: User) -> None:
    cuts = itertools.cycle([DROP, *(Answer("<html>", status) for status in (502, 503, 504))])
    cut: set[str] = set()

    def cut_once(request: Request, answer: Json) -> Answer | None:
        is_new = request.body["lease"] not in cut
        cut.add(request.body["lease"])
        return next(cuts) if is_new else None

    user.open(always(ACQUIRE, cut_once))
    user.take(100, LONG_TTL_MS)


def test_acquire_is_repeated_after_407(user: User) -> None:
    """A faulty gateway may have passed the request on."""
    user.open(at_first((ACQUIRE,), reply(Answer("", 407)), reply(LOCK_HELD)))
    assert user.lock().get("error") == "held"


@pytest.mark.nodes(2)
def test_release_continues_in_the_background(user: User) -> None:
    user.open(at_first(RELEASES, reply(DROP), reply(DROP)), request_timeout_ms=10_000)
    user.hold()
    assert user.program.ask("unlock").get("error") != "ended", "the release waits for the cluster"
    before = len(user.nodes.to(*RELEASES))
    eventually("the release is repeated", lambda: len(user.nodes.to(*RELEASES)) > before + 2)
    user.nodes.script = healthy


def test_hanging_renewal_delays_neither_other_renewals_nor_its_loss(user: User) -> None:
    user.open(healthy)
    user.hold(ttl_ms=2 * SHORT_TTL_MS)
    hanging = user.nodes.to(ACQUIRE)[-1].body["lease"]
    user.nodes.script = always(RENEW, lambda request, answer: HANG if hanging in leases_of(request) else None)
    user.wait_for_renewals(1)
    user.take(1, SHORT_TTL_MS)
    user.wait_for_loss()
    assert user.count_held() == 1


def take_many(user: User) -> None:
    user.nodes.script = always(ACQUIRE, change(renew_after_ms=LONG_TTL_MS // 3))
    with one_burst():
        user.take(400, LONG_TTL_MS, timeout_ms=0)


def served(user: User, *paths: str) -> list[Request]:
    return [request for request in user.nodes.to(*paths) if request.node != user.nodes.silent_node]


def give_many_back(user: User) -> int:
    """Returns how many releases have failed. Only one whose time is over may fail, or continue in the background. That
    happens on a busy machine: TypeScript returns after 2 s, and Go reports an error after 5 s."""

    def are_released() -> bool:
        return len({request.body["lease"] for request in served(user, *RELEASES)}) == 400

    with one_burst():
        answer = user.ok("give_back")
    assert answer["errors"] == 0 or answer["longest_ms"] >= RELEASE_TIMEOUT_MS, answer
    assert are_released() or answer["longest_ms"] >= 1_500, f"a release has not waited for its answer: {answer}"
    eventually("all are released", are_released)
    return int(answer["errors"])


def cycle_many(user: User) -> tuple[list[Request], int]:
    """Takes 400 locks at once and gives them back. Returns the requests for that, and how many failed or were repeated
    at a working node."""
    take_many(user)
    errors = give_many_back(user)
    return user.nodes.to(ACQUIRE, *RELEASES), errors + len(served(user, ACQUIRE, *RELEASES)) - 2 * 400


def count_first_calls_at_silent_node(user: User, *paths: str) -> int:
    """Counts until the client gives one up, because a busy machine can rightly send it back to that node later."""
    first = user.nodes.requests[: min(user.nodes.abandoned_after, default=None)]
    return sum(it.node == user.nodes.silent_node and it.path in paths for it in first)


def test_many_calls_share_few_connections(user: User) -> None:
    user.open(healthy)
    requests, repeats = cycle_many(user)
    # 64 requests run at a time, but a library may open spare connections. Each timeout can replace all of them.
    connections = {request.connection for request in requests}
    assert len(connections) <= 4 * 64 + 64 * repeats, (len(connections), repeats)


@pytest.mark.nodes(3)
def test_many_calls_pass_dead_nodes_and_later_calls_avoid_them(user: User) -> None:
    user.open(healthy)
    user.nodes.silent_node = silent = user.node_of_a_read()
    refusing = user.nodes.servers[(silent + 1) % 3]
    refusing.shutdown()
    refusing.server_close()
    # On a busy machine, the working node fails too, and then calls rightly ask the silent one.
    _, repeats = cycle_many(user)
    late = [request for request in user.nodes.to(*RELEASES) if request.node == silent]
    assert not late or repeats, len(late)
    assert (count := count_first_calls_at_silent_node(user, ACQUIRE)) <= 100, count


@pytest.mark.nodes(2)
def test_few_of_many_releases_go_to_a_node_that_has_fallen_silent(user: User) -> None:
    user.open(healthy)
    take_many(user)
    user.nodes.silent_node = user.node_of_a_read()
    give_many_back(user)
    assert (count := count_first_calls_at_silent_node(user, *RELEASES)) <= 100, count


def test_lasting_quota_is_reported_as_refused(user: User) -> None:
    quota = problem(429, "quota_exceeded", True, retry_after_ms=2_000)
    user.open(always(ACQUIRE, reply(quota)), request_timeout_ms=3_000)
    # On a busy machine, an attempt can time out. Then the client rightly says that the outcome is unknown.
    eventually("a call is refused", lambda: (it := user.lock()).get("error") == "refused" and "quota" in it["message"])


# Rust only cancels.
@pytest.mark.without("rust")
def test_refusal_after_a_lost_answer_does_not_hide_a_grant(user: User) -> None:
    user.open(at_first((ACQUIRE,), reply(DROP), reply(problem(403, "forbidden"))))
    assert "error" in user.lock()
    eventually("the lease is revoked", lambda: user.nodes.to("/v1/leases/revoke"))
    acquire = user.nodes.to(ACQUIRE)[0].body
    assert user.nodes.to("/v1/cancel")[0].body == {"lease": acquire["lease"], "request_id": acquire["request_id"]}
    assert user.nodes.to("/v1/leases/revoke")[0].body["lease"] == acquire["lease"]


def test_token_file_may_be_missing_while_it_is_replaced(user: User, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("\ufefffirst", encoding="utf-8")
    user.open(healthy, token_file=str(file))
    user.hold()
    file.unlink()
    user.ok("unlock")
    user.hold()
    assert {request.headers["authorization"] for request in user.nodes.requests} == {"Bearer first"}


def test_wait_outlasts_nodes_that_get_a_new_token_before_the_client(user: User, tmp_path: Path) -> None:
    rejections = itertools.count(1)
    file = tmp_path / "token"
    file.write_text("first")

    def reject_old_token(request: Request, answer: Json) -> Answer | None:
        if request.headers["authorization"] == "Bearer second":
            return None
        if next(rejections) == 3:
            file.write_text("second")
        return problem(401, "unauthenticated")

    # On a busy machine, the client can miss an answer. It must have seen that its token was accepted.
    accepted = iter([STILL_WAITING] * 5)
    script = always(ACQUIRE, lambda request, answer: next(accepted, None) or reject_old_token(request, answer))
    user.open(script, token_file=str(file))
    user.hold(timeout_ms=50_000)
    assert len({it.body["request_id"] for it in user.nodes.to(ACQUIRE)}) == 1, "it has lost its place"


def test_deadline_counts_with_the_ttl_of_the_grant(user: User) -> None:
    grant = always(ACQUIRE, change(ttl_ms=2 * SHORT_TTL_MS, remaining_ms=2 * SHORT_TTL_MS, renew_after_ms=5_000))
    user.open(lambda it, answer: problem(503, "no_leader", True) if it.path == RENEW else grant(it, answer))
    user.hold(timeout_ms=50_000)
    assert "no node confirmed" in user.wait_for_loss()


def test_granted_false_means_still_waiting_whatever_the_status(user: User) -> None:
    answers = iter([Answer({"granted": False}, status) for status in (202, 200, 409, 503)])
    user.open(always(ACQUIRE, lambda request, answer: next(answers, None)))
    user.hold(timeout_ms=50_000)
    polls = user.nodes.to(ACQUIRE)
    assert len(polls) >= 5 and len({it.body["request_id"] for it in polls}) == 1, polls


@pytest.mark.nodes(2)
@pytest.mark.without("rust")
def test_many_calls_that_fail_together_do_not_flood_the_cluster(user: User) -> None:
    """Each answer earns a retry, so the cancels fail too. And a retry after an attempt of a second is free, so the
    calls have less time than that."""
    arrivals: list[float] = []

    def refuse(request: Request, answer: Json) -> Answer:
        if request.path == ACQUIRE:
            arrivals.append(time.monotonic())
        return problem(503, "overloaded", True, retry_after_ms=1)

    user.open(healthy, request_timeout_ms=900)
    eventually("the program has warmed up", lambda: "ok" in user.program.ask("fence", name="a", token=7))
    user.nodes.script, began = refuse, time.monotonic()
    assert user.ok("take", count=40, prefix="many/", ttl_ms=LONG_TTL_MS)["errors"] == 40
    # One request for each call and node, and the retry budget: 30 at once, and then 10 a second.
    count, seconds = len(arrivals), max(arrivals, default=began) - began
    assert count <= 40 * 2 + 30 + 10 * seconds + 1, (count, seconds)


OK = b"HTTP/1.1 200 OK\r\n"


def sized(body: bytes, head: bytes = OK) -> bytes:
    return head + b"Content-LENGTH:\t %d  \r\n\r\n" % len(body) + body


def chunked(body: bytes, head: bytes = OK, extension: bytes = b"", trailer: bytes = b"") -> bytes:
    chunks = b"".join(b"%x%s\r\n%s\r\n" % (len(part), extension, part) for part in (body[:9], body[9:]))
    return head + b"Transfer-Encoding:Chunked \r\n\r\n" + chunks + b"0\r\n" + trailer + b"\r\n"


def read_in_form(user: User, form: Callable[[bytes], bytes]) -> Request:
    """Each answer has another token, so that a client cannot take one answer for the next."""

    def answer_in_form(request: Request, answer: Json) -> Answer:
        holder = {"lease_id": OTHER_ID, "mode": "exclusive", "token": token, "age_ms": 1, "remaining_ms": 1}
        return Answer(raw=[form(json.dumps({**answer, "holders": [holder]}).encode())])

    token, user.nodes.script = next(user.nodes.cluster.counter), answer_in_form
    assert user.ok("holders", name="a")["tokens"] == [token]
    return user.nodes.requests[-1]


def test_http_responses_of_every_legal_form_are_read(user: User) -> None:
    interim = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 102 Wait\r\n\r\nHTTP/1.1 103 Hints\r\nlink: </a>\r\n\r\n"
    user.open(healthy)
    for form in (
        sized,
        chunked,
        lambda body: interim + sized(body),
        lambda body: sized(gzip.compress(body), OK + b"content-encoding: gzip\r\n"),
        lambda body: chunked(gzip.compress(body), OK + b"content-encoding: gzip\r\n"),
    ):
        connections = [read_in_form(user, form).connection for _ in range(10)]
        assert len(set(connections[1:])) < 9, f"no connection is used again after {form(b'{}')!r}"
    read_in_form(user, lambda body: chunked(body, extension=b";a=b", trailer=b"a: b\r\n"))
    read_in_form(user, lambda body: b"HTTP/1.0 200 OK\r\n\r\n" + body)


@pytest.mark.nodes(2)
def test_http_redirect_is_not_followed_and_204_has_no_body(user: User) -> None:
    for status, head in ((204, ""), (307, f"location: {user.nodes.urls[1]}/v1/locks?name=a\r\ncontent-length: 0\r\n")):
        answer = Answer(raw=[f"HTTP/1.1 {status} X\r\n{head}\r\n".encode()])
        user.expect_unavailable(f"HTTP (status )?{status}|cannot be read", reply(answer), endpoints=user.nodes.urls[0])
    assert not any(request.node for request in user.nodes.requests)


@pytest.mark.without("go")
def test_http_answer_that_is_too_long_is_refused(user: User) -> None:
    """The Go client refuses it too, but says that it is not from Palisade."""
    body = b" " * (17 << 20) + json.dumps({"lock": "a", "holders": [], "queue": [], "position": "1.0"}).encode()
    for raw in (sized(body), chunked(gzip.compress(body), OK + b"content-encoding: gzip\r\n")):
        user.expect_unavailable("too (long|large)|longer than", reply(Answer(raw=[raw])))


def test_http_answer_that_drips_does_not_prolong_a_call(user: User) -> None:
    def drip() -> Iterator[bytes]:
        yield OK + b"content-length: 1000000\r\n\r\n"
        while True:
            time.sleep(0.05)
            yield b" "

    user.open(always(ACQUIRE, lambda request, answer: Answer(raw=drip())), request_timeout_ms=1_000)
    eventually("a call fails", lambda: user.lock().get("error") == "unavailable" and user.nodes.to(ACQUIRE))


def test_http_headers_and_path_prefix_go_with_every_request(user: User) -> None:
    def grant_after_a_check(request: Request, answer: Json) -> None:
        eventually("the node is checked", lambda: user.nodes.health_checks)

    user.nodes.prefix, headers = "/a/locks", {"X-Team": "billing", "Authorization": "Basic a"}
    for prefix in ("/a/locks", "a/locks", "/a/locks/"):
        user.open(always(ACQUIRE, grant_after_a_check), headers=headers, path_prefix=prefix)
        user.node_of_a_read()
    user.hold(ttl_ms=RENEWED_TTL_MS, timeout_ms=50_000)
    eventually("the lock is renewed", lambda: user.nodes.to(RENEW))
    user.ok("unlock")
    for it in user.nodes.requests + user.nodes.health_checks:
        assert it.target.startswith("/a/locks/") and {name: it.headers[name] for name in headers} == headers, it


@pytest.mark.nodes(2)
def test_http_proxy_gets_the_password_and_the_name_of_the_node(user: User) -> None:
    ca, _, _ = user.nodes.use_tls()
    for address in ("node.invalid:7101", user.nodes.urls[1].removeprefix("http://")):
        user.open(healthy, endpoints=address.removesuffix(":7101"), proxy=proxy(user))
        request = read_in_form(user, sized)
        assert request.target.startswith(f"http://{address}/v1/") and request.headers["host"] == address, request
        user.open(healthy, endpoints=f"https://{address}", proxy=proxy(user), ca=ca)
        assert len({read_in_form(user, sized).connection for _ in range(10)}) < 10, "no tunnel is used again"
        assert address in user.nodes.tunnels
    assert not any(request.node for request in user.nodes.requests)


def test_http_proxy_gets_one_plain_request_per_connection(user: User) -> None:
    """Some proxies close the connection without saying so."""
    user.open(healthy, proxy=proxy(user))
    assert read_in_form(user, sized).headers["connection"] == "close"


@pytest.mark.nodes(2)
@pytest.mark.without("rust")
def test_http_proxy_that_refuses_is_named_without_the_password(user: User) -> None:
    plain, secure = user.nodes.urls[1], user.nodes.urls[1].replace("http", "https")
    for url in (plain, secure):
        user.expect_unavailable("proxy.*(407|password)", healthy, endpoints=url, proxy=proxy(user, "sesame"))
    user.nodes.connect_status = 403
    user.expect_unavailable("(?i)proxy.*(refused|allow).* connect", healthy, endpoints=secure, proxy=proxy(user))
    assert not user.nodes.requests


def test_http_request_is_reset_under_tls_and_at_a_proxy(user: User) -> None:
    ca, _, _ = user.nodes.use_tls()
    plain, secure = user.nodes.urls[0], user.nodes.urls[0].replace("http", "https")
    by_proxy = {"proxy": proxy(user)}
    for url, options in ((secure, {"ca": ca}), (secure, {"ca": ca, **by_proxy}), (plain, by_proxy)):
        before = len(user.nodes.requests)
        user.open(at_first(("/v1/fence",), reply(HANG)), endpoints=url, **options)
        user.node_of_a_read()
        ends = eventually("it gives up", lambda new=before: {it.end for it in user.nodes.requests[new:] if it.end})
        assert ends == {"reset"}, options


def test_http_gateway_gets_the_certificate_of_the_client(user: User) -> None:
    ca, certificate, key = user.nodes.use_tls()
    user.nodes.tls.verify_mode = ssl.CERT_REQUIRED
    gateway = {"endpoints": user.nodes.urls[0].replace("http", "https"), "ca": ca}
    for options in ({}, {"proxy": proxy(user)}):
        user.open(healthy, certificate=certificate, key=key, **gateway, **options)
        user.node_of_a_read()
    both = Path(key).read_text() + Path(certificate).read_text()
    for encoding in ("utf-8", "utf-8-sig"):
        Path(certificate).write_text(both, encoding)
        user.open(healthy, certificate=certificate, **gateway)
        user.node_of_a_read()
