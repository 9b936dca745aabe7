"""Cases for `watch` with scripted nodes. Rust's program has no `watch`."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from cluster import eventually
from scripted_nodes import DROP, Answer, problem
from users import EVENTS, User, always, reply

pytestmark = pytest.mark.without("rust")


def stream(text: str) -> Answer:
    return Answer(raw=[f"HTTP/1.0 200 OK\r\ncontent-type: text/event-stream\r\n\r\n{text}\n\n".encode()])


GRANTED = stream("id: 2.0\ndata: " + json.dumps({"type": "granted", "lock": "a", "position": "2.0"}))
HEARTBEAT = stream('event: heartbeat\ndata: {"position": "1.0"}')
UNAUTHENTICATED = problem(401, "unauthenticated")


def wait_for_requests(user: User, answer: Answer) -> None:
    user.nodes.script, before = always(EVENTS, reply(answer)), len(user.nodes.to(EVENTS))
    eventually("the watch reconnects", lambda: len(user.nodes.to(EVENTS)) >= before + 2)


def test_headers_and_path_prefix_go_with_a_watch(user: User) -> None:
    user.nodes.prefix, headers = "/locks", {"X-Team": "billing", "Authorization": "Basic a"}
    user.open(reply(GRANTED), headers=headers, path_prefix="locks")
    user.ok("watch", name="a", count=1)
    request = user.nodes.to(EVENTS)[0]
    assert request.target.startswith("/locks/") and {name: request.headers[name] for name in headers} == headers


@pytest.mark.nodes(2)
@pytest.mark.without("typescript")
def test_quiet_watch_forgets_old_rejections(user: User) -> None:
    """TypeScript gives up at the first rejection of a token that no node has accepted yet."""
    answers = iter([UNAUTHENTICATED, HEARTBEAT, UNAUTHENTICATED])
    # With a token file, a client would retry anyway, because the token may be in rotation.
    user.open(lambda request, answer: next(answers, GRANTED))
    assert user.ok("watch", name="a", count=1)["events"][0]["type"] == "granted"


@pytest.mark.nodes(3)
def test_watch_with_a_wrong_token_is_rejected(user: User) -> None:
    user.open(reply(UNAUTHENTICATED), token_file=user.token_file("wrong"))
    answer = user.program.ask("watch", name="a", count=1)
    assert answer.get("error") == "refused" and "unauthenticated" in answer["message"], answer


def test_close_ends_a_watch_in_an_outage(user: User) -> None:
    user.open(reply(DROP))
    user.program.send("watch", name="a", count=1)
    wait_for_requests(user, DROP)
    answers = [user.program.ask("close"), user.program.read_answer()]
    # Java throws `IllegalStateException`.
    assert sorted(it.get("error", "ok") for it in answers) in (["ok", "unavailable"], ["ok", "usage"]), answers


@pytest.mark.without("java")
def test_watch_that_outlives_close_survives_a_later_outage(user: User) -> None:
    """In Java, `close` is final."""

    def stay_open() -> Iterator[bytes]:
        yield from HEARTBEAT.raw
        eventually("the outage begins", lambda: user.nodes.script is not healthy_stream)

    user.open(healthy_stream := lambda request, answer: Answer(raw=stay_open()))
    user.program.send("watch", name="a", count=1)
    eventually("it watches", lambda: user.nodes.to(EVENTS))
    user.ok("close")
    wait_for_requests(user, DROP)
    user.nodes.script = reply(GRANTED)
    assert "ok" in user.program.read_answer()
