"""Cases for every client in which something stops: the work of a job, the cluster, the client, or a token's issuer."""

from __future__ import annotations

import os
import re
import socket
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from client_program import PATIENCE
from cluster import eventually
from scripted_nodes import DROP, HANG, Answer, Json, Request, Script, Server, problem
from users import (
    ACQUIRE,
    FINISH,
    LONG_TTL_MS,
    NO_LEADER,
    RELEASE_TIMEOUT_MS,
    RELEASES,
    RENEW,
    RENEWED_TTL_MS,
    START,
    STILL_WAITING,
    User,
    always,
    change,
    healthy,
    reply,
)

REQUEST_TIMEOUT_MS = 500
# Longer than any client tries one call with that timeout.
OUTAGE_MS = 3_000
HOUR_MS = 3_600_000
UNKNOWN_OUTCOME = "may have been applied|outcome is unknown"


def begin_job(user: User, timeout_ms: int, ttl_ms: int = RENEWED_TTL_MS, run: str = "v7") -> None:
    user.program.send("once", name="a", run=run, ttl_ms=ttl_ms, timeout_ms=timeout_ms)


def test_work_that_was_told_to_stop_has_no_result(user: User) -> None:
    user.open(healthy)
    answer = user.once(stops=True)
    assert answer.get("error") == "cancelled", answer
    eventually("the lock is released", lambda: user.nodes.to(*RELEASES))
    assert not user.nodes.to(FINISH)


@pytest.mark.without("rust", "go", "java")
def test_work_that_returns_before_its_end_has_failed(user: User) -> None:
    """In the other languages, the work returns no value to the client."""
    user.open(healthy)
    for kind in ("generator", "futures"):
        answer = user.once(returns=kind)
        assert answer.get("error") == "usage" and "the work has returned" in answer["message"], (kind, answer)
        lease = user.nodes.to(START)[-1].body["lease"]
        assert {it.body["result"] for it in user.nodes.to(FINISH) if it.body["lease"] == lease} == {"failed"}, kind


@pytest.mark.without("rust", "go", "java")
def test_work_that_returns_an_iterator_has_succeeded(user: User) -> None:
    user.open(healthy)
    answer = user.once(returns="iterator")
    assert answer.get("ok", {}).get("ran"), answer
    assert {it.body["result"] for it in user.nodes.to(FINISH)} == {"succeeded"}


@pytest.mark.without("rust")
def test_lease_with_metadata_is_revoked_after_a_job(user: User) -> None:
    """It does not end with its lock. Rust's program gives a job no metadata."""
    user.open(healthy, observe=True)
    assert "ok" in user.once(metadata={"zone": "b"})
    eventually("the lease is revoked", lambda: user.nodes.to("/v1/leases/revoke"))
    user.ok("close")
    assert [it["kind"] for it in user.ok("observations")["all"]] == ["waiting", "acquired", "released"]


@pytest.mark.without("python", "python-sync")
def test_job_without_metadata_needs_no_revocation(user: User) -> None:
    """Python revokes every lease."""
    user.open(healthy)
    assert "ok" in user.once()
    user.program.close()  # This waits for revocations in the background.
    assert not user.nodes.to(*RELEASES)


def assert_job_waits_until_its_limit(user: User, end_outage: Callable[[], object]) -> None:
    for timeout_ms in (0, OUTAGE_MS):
        began = time.monotonic()
        begin_job(user, timeout_ms)
        answer = user.program.read_answer()
        assert answer.get("error") == "unavailable", answer
        assert time.monotonic() - began > 0.99 * timeout_ms / 1000, f"it has given up early: {answer}"
    begin_job(user, HOUR_MS)
    time.sleep(OUTAGE_MS / 1000)
    end_outage()
    answer = user.program.read_answer()
    assert answer.get("ok", {}).get("ran"), answer


@pytest.mark.nodes(0)
def test_job_waits_until_its_limit_if_connections_are_refused(user: User) -> None:
    server = Server(user.nodes, 0)
    user.open(healthy, endpoints=server.url, request_timeout_ms=REQUEST_TIMEOUT_MS)
    assert_job_waits_until_its_limit(user, server.start)


def test_job_waits_until_its_limit_if_nodes_hang(user: User) -> None:
    user.nodes.silent_node = 0
    user.open(healthy, request_timeout_ms=REQUEST_TIMEOUT_MS)
    assert_job_waits_until_its_limit(user, lambda: setattr(user.nodes, "silent_node", None))


def test_job_waits_until_its_limit_without_a_quorum(user: User) -> None:
    user.open(reply(NO_LEADER), request_timeout_ms=REQUEST_TIMEOUT_MS)
    assert_job_waits_until_its_limit(user, lambda: setattr(user.nodes, "script", healthy))


def test_job_resumes_or_cancels_its_unanswered_requests_after_a_long_outage(user: User) -> None:
    """Otherwise the recovered cluster can grant one, which uses up an attempt."""
    ttl_ms, settled = 3_000, set[str]()

    def note_request(request: Request, answer: Json) -> None:
        if request.path in (START, "/v1/cancel"):
            settled.add(request.body["request_id"])

    user.open(lambda it, answer: DROP if it.path == START else NO_LEADER, request_timeout_ms=4 * REQUEST_TIMEOUT_MS)
    begin_job(user, HOUR_MS, ttl_ms)
    eventually("the job asks", lambda: user.nodes.to(START))
    # By then, every client has given up a cancel that it began at its request timeout.
    time.sleep((4 * REQUEST_TIMEOUT_MS + ttl_ms + RELEASE_TIMEOUT_MS) / 1000)
    unanswered = {it.body["request_id"] for it in user.nodes.to(START)}
    user.nodes.script = note_request
    eventually("each request is resumed or cancelled", lambda: unanswered <= settled)


@pytest.mark.without("go")
def test_outcome_of_a_wait_stays_unknown_at_its_limit(user: User) -> None:
    """Go's `ErrUnavailable` always means that the outcome is unknown."""

    def queue_and_fail(request: Request, answer: Json) -> Answer:
        user.nodes.script = reply(NO_LEADER)
        return STILL_WAITING

    def drop_and_fail(request: Request, answer: Json) -> Answer:
        user.nodes.script = reply(NO_LEADER)
        return DROP

    def only_for(run: str, script: Script) -> Script:
        """A late request of an earlier try must not cause the fault before this try has sent its own."""
        return always(START, lambda request, answer: script(request, answer) if request.body["once"] == run else DROP)

    for script in (queue_and_fail, drop_and_fail):
        # On a busy machine, a wait can end before it has met the fault. So each try has more time.
        for timeout_ms in (2_000, 8_000, 30_000):
            run = f"{script.__name__}-{timeout_ms}"
            user.open(before_fault := only_for(run, script), request_timeout_ms=timeout_ms // 4)
            begin_job(user, timeout_ms, run=run)
            answer = user.program.read_answer()
            if user.nodes.script is not before_fault:
                break
        assert answer.get("error") == "unavailable" and re.search(UNKNOWN_OUTCOME, answer["message"]), answer


def is_outcome_unknown(user: User, **options: str) -> bool:
    user.open(user.nodes.script, request_timeout_ms=REQUEST_TIMEOUT_MS, **options)
    answer = user.lock()
    assert answer.get("error") == "unavailable", answer
    return bool(re.search(UNKNOWN_OUTCOME, answer["message"]))


@pytest.mark.without("rust", "go")
def test_outcome_is_unknown_only_if_the_request_was_sent(user: User) -> None:
    """Rust is more cautious: it also counts a TLS handshake that hangs."""
    with socket.socket() as refusing, socket.create_server(("127.0.0.1", 0)) as silent:
        refusing.bind(("127.0.0.1", 0))
        assert not is_outcome_unknown(user, endpoints=f"127.0.0.1:{refusing.getsockname()[1]}")
        assert not is_outcome_unknown(user, endpoints=f"https://127.0.0.1:{silent.getsockname()[1]}")
    for fault in (DROP, Answer("<html>", 502)):
        user.nodes.script = always(ACQUIRE, reply(fault))
        # On a busy machine, a call can end before it has a connection.
        eventually("the outcome is unknown", lambda: is_outcome_unknown(user))


@pytest.mark.without("rust", "go")
def test_outcome_is_known_if_a_proxy_opens_no_tunnel(user: User) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        proxy = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert not is_outcome_unknown(user, endpoints="https://127.0.0.1:1", proxy=proxy)


def test_job_does_not_wait_for_a_node_that_it_does_not_trust(user: User) -> None:
    user.nodes.use_tls()
    user.open(healthy, endpoints=user.nodes.urls[0].replace("http:", "https:"))
    begin_job(user, HOUR_MS)
    answer = user.program.read_answer()
    assert answer.get("error") == "unavailable" and "certificate" in answer["message"], answer


@pytest.mark.without("rust")
def test_close_ends_a_wait_in_an_outage(user: User) -> None:
    """Rust has no `close`. A wait ends when its future is dropped."""
    user.open(reply(DROP), request_timeout_ms=HOUR_MS)
    begin_job(user, HOUR_MS, LONG_TTL_MS)
    eventually("the job asks", lambda: user.nodes.to(START))
    answers = [user.program.ask("close"), user.program.read_answer()]
    # Java throws `IllegalStateException`.
    assert sorted(it.get("error", "ok") for it in answers) in (["ok", "unavailable"], ["ok", "usage"]), answers
    user.program.process.communicate(timeout=PATIENCE)


@pytest.mark.without("rust", "java")
def test_wait_that_outlives_close_survives_a_later_outage(user: User) -> None:
    def queue(request: Request, answer: Json) -> Answer:
        time.sleep(0.05)
        return STILL_WAITING

    def wait_for_requests() -> None:
        before = len(user.nodes.to(START))
        eventually("the job asks again", lambda: len(user.nodes.to(START)) > before + 3)

    user.open(always(START, queue))
    begin_job(user, HOUR_MS, LONG_TTL_MS)
    wait_for_requests()
    user.ok("close")
    user.nodes.script = reply(NO_LEADER)
    wait_for_requests()
    user.nodes.script = healthy
    answer = user.program.read_answer()
    assert answer.get("ok", {}).get("ran"), answer


@pytest.mark.without("rust", "java")
def test_lock_is_reported_as_held_if_the_limit_passes_before_the_response(user: User) -> None:
    def respond_late(request: Request, answer: Json) -> Answer:
        time.sleep(0.3)
        return problem(409, "wait_timeout")

    user.open(always(START, respond_late))
    begin_job(user, 100)
    answer = user.program.read_answer()
    assert answer.get("error") == "held", answer


def test_close_lets_the_process_exit_in_an_outage(user: User) -> None:
    user.open(healthy, request_timeout_ms=5_000)
    user.hold()
    # A renewal of the second lock is due at once, and has minutes for its retries.
    user.nodes.script = change(remaining_ms=LONG_TTL_MS // 2)
    user.take(1, LONG_TTL_MS)
    user.nodes.script = reply(HANG)
    eventually("it renews", lambda: user.nodes.to(RENEW))
    user.program.process.communicate(timeout=PATIENCE)
    assert user.nodes.to(*RELEASES)


def test_holder_keeps_its_token_while_the_issuer_is_down(user: User) -> None:
    def accept_only(token: str, otherwise: Answer) -> None:
        user.nodes.script = lambda it, answer: None if it.headers["authorization"] == f"Bearer {token}" else otherwise

    def renewals_with(token: str) -> int:
        return sum(it.headers["authorization"] == f"Bearer {token}" for it in user.nodes.to(RENEW))

    def wait_for_renewals(token: str) -> None:
        before = renewals_with(token)
        eventually(f"it renews with the {token} token", lambda: renewals_with(token) >= before + 2)

    file = Path(user.nodes.folder.name, "token")
    file.write_text("old")
    user.open(healthy, token_file=str(file))
    user.hold(ttl_ms=RENEWED_TTL_MS)
    # The new token has a key that the nodes cannot fetch.
    accept_only("old", problem(503, "issuer_unavailable", True))
    file.write_text("new")
    wait_for_renewals("old")
    user.ok("set_value", value="half done")
    accept_only("new", problem(401, "unauthenticated"))
    wait_for_renewals("new")
    user.ok("set_value", value="done")
    # Reading this file never ends.
    file.unlink()
    os.mkfifo(file)
    wait_for_renewals("new")
    user.ok("unlock")
