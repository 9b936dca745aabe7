"""A client tells apart its own pause, a rejected credential, and an unreachable cluster."""

from __future__ import annotations

import contextlib
import re
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
from client_program import PATIENCE
from cluster import eventually
from scripted_nodes import DROP, HANG, Answer, Json, Nodes, Request, problem
from users import (
    ACQUIRE,
    NO_LEADER,
    RENEW,
    RENEWED_TTL_MS,
    STILL_WAITING,
    Client,
    User,
    always,
    at_first,
    change,
    healthy,
    leases_of,
    reply,
)

# A busy machine does not delay a timer by a quarter of this TTL.
TTL_SECONDS = 12
UNAUTHENTICATED, FORBIDDEN = problem(401, "unauthenticated"), problem(403, "forbidden")
TEXTS = {
    "rejected": r"a credential was rejected \((.+)\)",
    "paused": r"this process was paused for (\d+\.\d) s",
    "unreachable": r"the cluster was unreachable \((.+)\)",
}


def thread_states(group: int) -> set[str]:
    """The states of all threads of a process group."""
    lines = subprocess.check_output(["ps", "-eL", "-o", "pgid=,state="], text=True).splitlines()
    return {state for pgid, state in map(str.split, lines) if int(pgid) == group}


class Holder:
    def __init__(self, user: User, client: Client) -> None:
        self.user, self.client = user, client

    def hold(self, ttl_seconds: int = TTL_SECONDS, **options: Any) -> None:
        self.user.open(healthy, **options)
        self.user.hold(ttl_ms=1000 * ttl_seconds)

    def expect_loss(self, cause: str) -> str:
        """Returns the detail of the cause: the last failure, or the seconds of the pause."""
        self.user.wait_for_loss()
        return self.detail_of(self.user.program.ask("check"), cause)

    def detail_of(self, answer: Json, cause: str) -> str:
        found = re.search(f"no node confirmed a renewal [a-z ]+: {TEXTS[cause]}$", answer.get("message", ""))
        assert found, answer
        # Rust's test program reports only the message.
        assert self.client.language == "rust" or answer["loss_cause"] == cause, answer
        return found[1]

    @contextlib.contextmanager
    def paused(self, seconds: float) -> Iterator[None]:
        self.user.program.end(signal.SIGSTOP)
        # Until one thread has taken the signal, the others go on.
        eventually("the program has stopped", lambda: thread_states(self.user.program.process.pid) == {"T"})
        yield
        time.sleep(seconds)
        self.user.program.end(signal.SIGCONT)

    def fail_renewals(self, answer: Answer) -> None:
        """Returns when the first renewal is about to get this answer."""
        has_arrived = threading.Event()

        def fail(request: Request, _: Json) -> Answer:
            has_arrived.set()
            return answer

        self.user.nodes.script = always(RENEW, fail)
        assert has_arrived.wait(PATIENCE)


@pytest.fixture
def holder(user: User, client: Client) -> Holder:
    return Holder(user, client)


def https(user: User) -> Json:
    return {"endpoints": user.nodes.urls[0].replace("http:", "https:"), "ca": user.nodes.use_tls()[0]}


def tls_of_another_ca() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with contextlib.closing(Nodes(0)) as others:
        context.load_cert_chain(*others.use_tls()[1:])
    return context


def test_first_use_after_a_pause_names_the_pause(holder: Holder) -> None:
    holder.hold()
    began = time.monotonic()
    with holder.paused(TTL_SECONDS):
        holder.user.program.send("check")  # It races with the client's timer.
    seconds = float(holder.detail_of(holder.user.program.read_answer(), "paused"))
    assert TTL_SECONDS - 1.5 < seconds < time.monotonic() - began + TTL_SECONDS / 3


def test_pause_during_a_renewal_is_not_an_outage(holder: Holder) -> None:
    holder.hold()
    holder.fail_renewals(HANG)
    with holder.paused(TTL_SECONDS):
        pass
    assert float(holder.expect_loss("paused")) >= TTL_SECONDS / 4


def test_pause_that_ends_before_the_deadline_is_remembered(holder: Holder) -> None:
    holder.hold()
    holder.fail_renewals(NO_LEADER)
    with holder.paused(TTL_SECONDS / 2):
        pass
    assert float(holder.expect_loss("paused")) >= TTL_SECONDS / 4


def test_short_pause_does_not_hide_an_outage(holder: Holder) -> None:
    holder.hold(ttl_seconds=16)
    holder.fail_renewals(NO_LEADER)
    with holder.paused(0.7):
        pass
    holder.expect_loss("unreachable")


def test_confirmed_renewal_clears_earlier_pauses_and_rejections(holder: Holder) -> None:
    holder.hold(ttl_seconds=16)
    holder.fail_renewals(FORBIDDEN)
    with holder.paused(5):
        holder.user.nodes.script = healthy
    holder.user.wait_for_renewals(3)
    holder.fail_renewals(HANG)
    holder.expect_loss("unreachable")


@pytest.mark.parametrize("fault", [DROP, HANG, NO_LEADER], ids=["closed", "hang", "no leader"])
def test_outage_is_named_with_its_last_failure(holder: Holder, fault: Answer) -> None:
    holder.hold()
    holder.fail_renewals(fault)
    assert holder.user.nodes.urls[0] in holder.expect_loss("unreachable")


@pytest.mark.nodes(2)
@pytest.mark.parametrize("code", ["unauthenticated", "forbidden"])
def test_rejected_token_is_named(holder: Holder, code: str) -> None:
    holder.hold(token_file=holder.user.token_file("sesame"))
    holder.fail_renewals(UNAUTHENTICATED if code == "unauthenticated" else FORBIDDEN)
    detail = holder.expect_loss("rejected")
    assert code in detail and "sesame" not in detail


@pytest.mark.nodes(2)
def test_hung_node_does_not_hide_a_rejected_token(holder: Holder) -> None:
    holder.hold(token_file=holder.user.token_file("sesame"))
    holder.user.nodes.silent_node = 1
    holder.fail_renewals(UNAUTHENTICATED)
    assert "unauthenticated" in holder.expect_loss("rejected")


def test_rejection_of_one_lease_in_a_batch_is_named(holder: Holder, user: User) -> None:
    def forbid(request: Request, answer: Json) -> Answer | None:
        if leases_of(request) == [lease]:
            return FORBIDDEN
        for secret, result in zip(leases_of(request), answer.get("leases", ()), strict=False):
            if secret == lease:
                del result["renewal"]
                result["problem"] = FORBIDDEN.body
        return None

    holder.hold()
    lease = user.nodes.to(ACQUIRE)[-1].body["lease"]
    user.take(1, 1000 * TTL_SECONDS)
    eventually("one request has both", lambda: any(len(leases_of(it)) == 2 for it in user.nodes.to(RENEW)))
    user.nodes.script = always(RENEW, forbid)
    assert "forbidden" in holder.expect_loss("rejected")


def test_rejection_comes_before_a_pause(holder: Holder) -> None:
    holder.hold()
    holder.fail_renewals(FORBIDDEN)
    holder.user.wait_for_renewals(2)  # So the client has read a rejection.
    with holder.paused(TTL_SECONDS):
        pass
    holder.expect_loss("rejected")


def test_outage_after_a_rejection_is_an_outage(holder: Holder) -> None:
    holder.hold(token_file=holder.user.token_file("sesame"))
    holder.fail_renewals(UNAUTHENTICATED)
    holder.fail_renewals(NO_LEADER)
    assert "unauthenticated" not in holder.expect_loss("unreachable")


def test_outdated_ca_is_a_rejected_credential(holder: Holder, user: User) -> None:
    holder.hold(**https(user))
    user.nodes.tls = tls_of_another_ca()
    assert "certificate" in holder.expect_loss("rejected").lower()


def test_missing_client_certificate_is_a_rejected_credential(holder: Holder, user: User) -> None:
    ca, certificate, key = user.nodes.use_tls()
    holder.hold(endpoints=user.nodes.urls[0].replace("http:", "https:"), ca=ca)
    gateway = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    gateway.load_cert_chain(certificate, key)
    gateway.load_verify_locations(ca)
    gateway.verify_mode = ssl.CERT_REQUIRED
    user.nodes.tls = gateway
    assert "certificate" in holder.expect_loss("rejected").lower()


def test_loss_that_a_node_reports_has_no_such_cause(user: User) -> None:
    user.open(healthy)
    user.hold(ttl_ms=RENEWED_TTL_MS)
    user.nodes.script = always(RENEW, change(holds=[]))
    assert "no node confirmed" not in user.wait_for_loss()
    assert not user.program.ask("check").get("loss_cause")


@pytest.mark.parametrize("when", ["at once", "after a success", "after a lost response", "in the queue"])
@pytest.mark.parametrize("code", ["unauthenticated", "forbidden"])
def test_failed_wait_names_a_rejected_token(user: User, client: Client, when: str, code: str) -> None:
    rejection = reply(UNAUTHENTICATED if code == "unauthenticated" else FORBIDDEN)
    first = {"after a lost response": DROP, "in the queue": STILL_WAITING}.get(when)
    # Rust has an error of its own for an unknown outcome.
    kinds = ("refused", "unavailable") if first and client.language == "rust" else ("refused",)
    # On a busy machine, an attempt can time out. Then a client may say that the cluster is unavailable.
    for timeout_ms in (3_000, 6_000, 12_000, 24_000):
        user.open(healthy, token_file=user.token_file("sesame"), request_timeout_ms=timeout_ms)
        if when == "after a success":
            eventually("a read succeeds", lambda: "ok" in user.program.ask("holders", name="a"))
        user.nodes.script = at_first((ACQUIRE,), reply(first) if first else rejection, rejection)
        answer = user.lock(timeout_ms=3_000)
        if answer.get("error") in kinds and code in answer["message"]:
            return
    raise AssertionError(answer)


def test_failed_wait_names_a_rejected_certificate(user: User) -> None:
    def queue_and_restart(request: Request, answer: Json) -> Answer:
        user.nodes.tls = untrusted
        return STILL_WAITING

    untrusted = tls_of_another_ca()
    user.open(always(ACQUIRE, queue_and_restart), request_timeout_ms=10_000, **https(user))
    eventually("the client has connected", lambda: "ok" in user.program.ask("holders", name="a"))
    answer = user.lock(timeout_ms=5_000)
    assert answer.get("error") != "held" and "certificate" in answer["message"].lower(), answer
