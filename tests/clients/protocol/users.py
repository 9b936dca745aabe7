"""What the test modules share: the client's user, its rival, and scripts for the nodes."""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import json
import re
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from client_program import Program
from cluster import ANY_CERTIFICATE, PATIENCE, eventually
from scripted_nodes import Answer, Json, Nodes, Request, Script, problem

ACQUIRE, RENEW, UPDATE = "/v1/acquire", "/v1/renew", "/v1/update"
START, FINISH, EVENTS = "/v1/start", "/v1/finish", "/v1/events"
RELEASES = ("/v1/release", "/v1/leases/revoke")
# The TTLs of a lock that is never renewed, that is renewed every second or two, and that a case wants to see lost.
LONG_TTL_MS, RENEWED_TTL_MS, SHORT_TTL_MS = 600_000, 30_000, 8_000
# The local deadline of the short TTL, counted from the acquire request, with a stop time of 1 s.
DEADLINE_SECONDS = 0.99 * SHORT_TTL_MS / 1000 - 0.25 - 1
# The most acquires that any client sends at once.
TURNS = 64
# No client reports a timeout of a release sooner.
RELEASE_TIMEOUT_MS = 4_500
LOCK_HELD = problem(409, "lock_held")
STILL_WAITING = problem(409, "still_waiting", True, granted=False)
NO_LEADER = problem(503, "no_leader", True)
RIVAL_LEASE = "5a" * 16


@dataclass(frozen=True)
class Client:
    """A `--client` of the command line."""

    name: str
    command: str

    @property
    def language(self) -> str:
        return self.name.partition("-")[0]


class User:
    """A program that uses a client, and its nodes."""

    def __init__(self, program: Program, nodes: Nodes) -> None:
        self.program, self.nodes = program, nodes

    def open(self, script: Script, **options: Any) -> Json:
        self.nodes.script = script
        return self.ok("open", **{"endpoints": ",".join(self.nodes.urls), "request_timeout_ms": 50_000, **options})

    def ok(self, function: str, **fields: Any) -> Json:
        answer = self.program.ask(function, **fields)
        assert "ok" in answer, f"{function}: {answer}"
        result: Json = answer["ok"]
        return result

    def lock(self, **options: Any) -> Json:
        name = {} if "one_of" in options else {"name": "a"}
        return self.program.ask("lock", **{**name, "ttl_ms": LONG_TTL_MS, "timeout_ms": 0, **options})

    def hold(self, **options: Any) -> int:
        answer = self.lock(**options)
        assert "ok" in answer, answer
        return int(answer["ok"]["token"])

    def once(self, **options: Any) -> Json:
        """The work succeeds, or with `fails` it ends with an error of the kind "work"."""
        return self.program.ask("once", name="a", run="v7", ttl_ms=LONG_TTL_MS, timeout_ms=0, **options)

    def take(self, count: int, ttl_ms: int, prefix: str = "many/", **options: Any) -> None:
        answer = self.ok("take", count=count, prefix=prefix, ttl_ms=ttl_ms, **options)
        assert answer["errors"] == 0, answer

    def node_of_a_read(self) -> int:
        self.ok("fence", name="a", token=7)
        return self.nodes.to("/v1/fence")[-1].node

    def expect_unavailable(self, pattern: str, script: Script, **options: Any) -> None:
        """On a busy machine, a read can end before it has met the fault. So each try has more time."""
        for timeout_ms in (500, 2_000, 8_000, 30_000):
            self.open(script, request_timeout_ms=timeout_ms, **options)
            answer = self.program.ask("holders", name="a")
            assert answer.get("error") == "unavailable" and "sesame" not in answer["message"], answer
            if re.search(pattern, answer["message"]):
                return
        raise AssertionError(f"{pattern} is missing: {answer}")

    def wait_for_loss(self) -> str:
        eventually("the lock is lost", lambda: self.program.ask("check").get("error") == "lost")
        return str(self.program.ask("check")["message"])

    def wait_for_term(self, term: int) -> None:
        def has_started() -> bool:
            state = self.ok("election")
            assert not state.get("end"), f"the candidate has left the election: {state}"
            return bool(state["terms"] == term)

        eventually(f"term {term} starts", has_started)

    def wait_for_end(self) -> str:
        return str(eventually("`lead` returns", lambda: self.ok("election").get("end")))

    def assert_logged(self, *texts: str) -> None:
        self.program.end()
        log = self.program.close()
        for text in texts:
            assert text in log, f"{text!r} is not logged"

    def token_file(self, token: str) -> str:
        file = Path(self.nodes.folder.name, "token")
        file.write_text(token)
        return str(file)

    def count_held(self) -> int:
        return int(self.ok("count_held")["held"])

    def wait_for_renewals(self, count: int) -> None:
        before = len(self.nodes.to(RENEW))
        eventually("more renewals arrive", lambda: len(self.nodes.to(RENEW)) >= before + count)


@dataclass
class Rival:
    """Holds a lock that the program waits for. It does not use the client under test."""

    url: str
    token: str | None = None

    def ask(self, path: str, **body: object) -> Json:
        """Repeats the request until it succeeds."""
        login = {"authorization": f"Bearer {self.token}"} if self.token else {}
        content = json.dumps(body).encode() if body else None
        request = urllib.request.Request(self.url + path, content, {"content-type": "application/json", **login})

        def send() -> Json:
            with urllib.request.urlopen(request, timeout=PATIENCE, context=ANY_CERTIFICATE) as answer:
                return dict(json.load(answer))

        return eventually(f"{path} succeeds", send)

    def view(self, name: str) -> Json:
        return self.ask(f"/v1/locks?name={name}")


@contextlib.contextmanager
def one_burst() -> Iterator[None]:
    """A mutex for all pytest workers. With several bursts at once, nodes respond too late, and retries add load."""
    with open(__file__) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def proxy(user: User, password: str = "sesame%40+") -> str:
    return user.nodes.urls[0].replace("//", f"//me:{password}@")


def leases_of(request: Request) -> list[str]:
    leases: list[str] = request.body.get("leases") or [request.body["lease"]]
    return leases


def healthy(request: Request, answer: Json) -> None:
    pass


def at_first(paths: tuple[str, ...], first: Script, then: Script = healthy) -> Script:
    """Answers the first request for one of these paths by one script, and the later ones by another."""
    count = itertools.count()
    return lambda request, answer: (then if next(count) else first)(request, answer) if request.path in paths else None


def always(path: str, script: Script) -> Script:
    return at_first((path,), script, script)


def reply(other: Answer) -> Script:
    return lambda request, answer: other


def change(**fields: Any) -> Script:
    return lambda request, answer: answer.update(fields)
