"""Sends the same commands to Palisade and to a real Redis, and compares their replies and their keys.

A test imports the fixtures `beside` and `node`, and calls `beside.run(...)` for each command. A command ends in one
of two ways:

- Both servers give the same reply. Errors are the same if they have the same code, such as `ERR`.
- Palisade *refuses* it, with one of the errors that the test has named. Redis then does not get the command.

Everything else raises `Difference`. `beside.counts` lets a test check that Palisade has not refused too much.
"""

import re
import socket
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from cluster import PATIENCE, Cluster, free_ports, serving

HOST = "127.0.0.1"
# Generated TTLs are multiples of this time. So no key expires during a test, and remaining times can be compared
# after rounding, however slow the machine is.
TTL_STEP_SECONDS = 10_000

Word = bytes | str | int
# An int, bytes, a list, a dict, or one of the classes below.
Reply = Any


@dataclass(frozen=True)
class Status:
    text: str


@dataclass(frozen=True)
class Error:
    code: str
    text: str = field(default="", compare=False)


@dataclass(frozen=True)
class Nil:
    """`kind` is `$` or `*` in RESP2, and `_` in RESP3."""

    kind: str


@dataclass(frozen=True)
class Other:
    """A type of RESP3 that has no class here."""

    kind: str
    content: Reply


class Difference(AssertionError):
    pass


def as_bytes(word: Word) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


def errors_in(reply: Reply) -> Iterator[Error]:
    if isinstance(reply, Error):
        yield reply
    elif isinstance(reply, list):
        for item in reply:
            yield from errors_in(item)


def in_ttl_steps(remaining: Reply, units_per_second: int) -> Reply:
    """Rounds the reply to TTL or PTTL."""
    if isinstance(remaining, int) and remaining >= 0:
        return round(remaining / units_per_second / TTL_STEP_SECONDS)
    return remaining


class Connection:
    """A client that keeps the type of each reply, which libraries do not."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def call(self, *words: Word) -> Reply:
        strings = (b"$%d\r\n%s\r\n" % (len(word), word) for word in map(as_bytes, words))
        self.socket.sendall(b"*%d\r\n%s" % (len(words), b"".join(strings)))
        return self.read()

    def read(self) -> Reply:
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server has closed the connection")
        kind, text = chr(line[0]), line[1:-2].decode(errors="replace")
        if kind == "_" or (kind in "$*" and text == "-1"):
            return Nil(kind)
        if kind == "+":
            return Status(text)
        if kind == "-":
            return Error(text.partition(" ")[0], text)
        if kind == ":":
            return int(text)
        if kind in "$=":
            content = self.input.read(int(text) + 2)[:-2]
            return content if kind == "$" else Other(kind, content)
        if kind in "*>~":
            items = [self.read() for _ in range(int(text))]
            return items if kind == "*" else Other(kind, items)
        if kind == "%":
            return {self.read(): self.read() for _ in range(int(text))}
        return Other(kind, text)

    def close(self) -> None:
        self.input.close()
        self.socket.close()


class Beside:
    """One node of Palisade and one Redis. Each numbered client has a connection to both."""

    def __init__(self, palisade_port: int, redis_port: int) -> None:
        self.ports = (palisade_port, redis_port)
        self.clients: dict[int, tuple[Connection, Connection]] = {}
        self.inspectors = (Connection(palisade_port), Connection(redis_port))
        self.history: list[str] = []
        # How many commands had the `same` reply, had the `same error`, or were `refused`.
        self.counts: Counter[str] = Counter()

    def connections(self, client: int = 0) -> tuple[Connection, Connection]:
        """The connections to Palisade and to Redis."""
        if client not in self.clients:
            self.clients[client] = (Connection(self.ports[0]), Connection(self.ports[1]))
        return self.clients[client]

    def run(self, *words: Word, client: int = 0, refusals: Sequence[str] = ()) -> Reply | None:
        """Returns the common reply, or None if Palisade has refused. `refusals` are regular expressions."""
        ours = self.ask_palisade(*words, client=client)
        if self.is_refusal(ours, refusals):
            self.counts["refused"] += 1
            return None
        self.compare(ours, self.connections(client)[1].call(*words))
        return ours

    def ask_palisade(self, *words: Word, client: int = 0) -> Reply:
        reply = self.connections(client)[0].call(*words)
        self.history.append(f"client {client}: {words} -> {reply}")
        return reply

    @staticmethod
    def is_refusal(reply: Reply, refusals: Sequence[str]) -> bool:
        return any(re.search(refusal, error.text) for error in errors_in(reply) for refusal in refusals)

    def compare(self, ours: Reply, theirs: Reply) -> None:
        if ours != theirs:
            raise self.difference("the last reply", ours, theirs)
        self.counts["same error" if isinstance(ours, Error) else "same"] += 1

    def compare_keys(self, keys: Iterable[Word], databases: Iterable[int] = (0,)) -> None:
        """Checks that the keys have the same values and remaining times."""
        keys = list(keys)
        for database in databases:
            ours, theirs = (self.read_keys(inspector, keys, database) for inspector in self.inspectors)
            if ours != theirs:
                raise self.difference(f"database {database}", ours, theirs)

    def start_again(self, keys: Iterable[Word], databases: Iterable[int] = (0,)) -> None:
        """Closes the clients' connections, deletes the keys, and forgets the history."""
        self.close_clients()
        self.history.clear()
        keys = list(keys)
        for database in databases:
            for inspector in self.inspectors:
                assert inspector.call("SELECT", database) == Status("OK")
                assert isinstance(inspector.call("DEL", *keys), int)

    def close_clients(self) -> None:
        for connections in self.clients.values():
            for connection in connections:
                connection.close()
        self.clients.clear()

    def difference(self, what: str, ours: Reply, theirs: Reply) -> Difference:
        return Difference("\n".join([*self.history, f"{what} differs", f"Palisade: {ours}", f"Redis:    {theirs}"]))

    @staticmethod
    def read_keys(inspector: Connection, keys: list[Word], database: int) -> dict[Word, tuple[bytes, Reply]]:
        assert inspector.call("SELECT", database) == Status("OK")
        values = zip(keys, inspector.call("MGET", *keys), strict=True)
        return {
            key: (value, in_ttl_steps(inspector.call("TTL", key), 1))
            for key, value in values
            if not isinstance(value, Nil)
        }


@pytest.fixture
def node() -> Iterator[Cluster]:
    with closing(Cluster(1)) as cluster:
        yield cluster


@pytest.fixture
def beside(node: Cluster, tmp_path: Path) -> Iterator[Beside]:
    (port,) = free_ports(1)
    redis = ["redis-server", "--bind", HOST, "--port", str(port), "--dir", str(tmp_path), "--save", ""]
    with serving(redis, tmp_path / "redis.log", port):
        both = Beside(node.redis_ports[0], port)
        yield both
        both.close_clients()
