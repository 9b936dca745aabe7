"""What the Redis port accepts behaves as in Redis. The rest is refused, or is a difference that the handbook lists.

`PALISADE_SEED` chooses other commands, and `PALISADE_CASES` the number of sequences.
"""

import os
from collections import Counter
from dataclasses import dataclass, field

import pytest
from beside_redis import (
    Beside,
    Connection,
    Error,
    Nil,
    Reply,
    Status,
    Word,
    as_bytes,
    beside,  # noqa: F401
    in_ttl_steps,
    node,  # noqa: F401
)
from cluster import seeded_random
from redis_commands import DATABASES, KEYS, SCRIPTS, Command, Commands

SEQUENCES = int(os.environ.get("PALISADE_CASES", 150))
STEPS = 40
# What Palisade may refuse. Each is in docs/reference/redis.md.
REFUSALS = [
    "this is Palisade, a lock service",
    "is held with another value",
    "cannot be released and taken",
    "the key cannot be a lock's name",
    "the expire time is out of range",
    "is not supported in transactions here",
]
QUEUED = Status("QUEUED")
# Redis rejects this command, and so aborts its transaction.
REJECTED: Command = ["GET"]


def name_of(command: Command) -> str:
    return str(command[0]).upper()


def comparable(command: Command, reply: Reply) -> Reply:
    """Removes what differs between any two servers."""
    name = name_of(command)
    if name in ("TTL", "PTTL"):
        return in_ttl_steps(reply, 1 if name == "TTL" else 1000)
    if name == "HELLO" and not isinstance(reply, Error | Status):
        fields = reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))
        return type(reply), fields | {b"version": None, b"id": None}
    return reply


def scan_all(connection: Connection, options: Command, reply: Reply) -> Reply:
    """Follows the cursor in the first reply of SCAN. Returns all keys, or the error."""
    keys: set[bytes] = set()
    while isinstance(reply, list):
        cursor, found = reply
        keys.update(found)
        if cursor == b"0":
            return keys
        reply = connection.call("SCAN", cursor, *options)
    return reply


def may_leave_no_trace(commands: list[Command]) -> bool:
    """Whether these commands can set a key and leave it exactly as it was. WATCH does not notice that."""
    words = {as_bytes(word).upper() for command in commands for word in command}
    sets = sum(name_of(command).startswith(("SET", "PSETEX", "EVAL")) for command in commands)
    has_past_date = b"1" in words and not words.isdisjoint({b"EXAT", b"PXAT"})
    return sets > 0 and (len(commands) > 1 or b"KEEPTTL" in words or has_past_date)


@dataclass
class Client:
    # None before MULTI.
    queued: list[Command] | None = None
    may_have_missed_a_change: bool = False


@dataclass
class Sequence:
    """Sends commands to both servers, and keeps Redis in step when Palisade refuses one."""

    both: Beside
    counts: Counter[str]
    clients: list[Client] = field(default_factory=lambda: [Client() for _ in range(3)])

    def run(self, number: int, command: Command) -> bool:
        """Returns whether both servers still have the same state."""
        client, name = self.clients[number], name_of(command)
        palisade, redis = self.both.connections(number)
        ours = self.both.ask_palisade(*command, client=number)
        if self.both.is_refusal(ours, REFUSALS):
            self.counts["refused"] += 1
            if name == "WATCH" and client.queued is None:
                # The next transaction must not run without its guard.
                palisade.call("MULTI")
                assert isinstance(palisade.call("EXEC"), Error), command
                redis.call("UNWATCH")
            elif isinstance(ours, Error):
                redis.call(*REJECTED)
            # Otherwise this is EXEC, which has run the other commands.
            return isinstance(ours, Error)
        theirs = redis.call(*command)
        ran = [command]
        if name == "EXEC" and isinstance(ours, list):
            if isinstance(theirs, Nil) and client.may_have_missed_a_change:
                self.counts["missed"] += 1
                return False
            ran = client.queued or []
            ours, theirs = (self.comparable_list(ran, replies) for replies in (ours, theirs))
        elif name == "SCAN":
            ours, theirs = scan_all(palisade, command[2:], ours), scan_all(redis, command[2:], theirs)
        self.both.compare(comparable(command, ours), comparable(command, theirs))
        if ours != QUEUED and may_leave_no_trace(ran):
            for other in self.clients:
                other.may_have_missed_a_change = True
        self.follow(client, command, ours)
        return True

    @staticmethod
    def comparable_list(commands: list[Command], replies: Reply) -> Reply:
        if not isinstance(replies, list):
            return replies
        return [comparable(command, reply) for command, reply in zip(commands, replies, strict=True)]

    def follow(self, client: Client, command: Command, reply: Reply) -> None:
        name = name_of(command)
        if reply == QUEUED and client.queued is not None:
            client.queued.append(command)
            return
        if isinstance(reply, Error):
            self.counts["error"] += 1
            return
        self.counts["changed watched key" if name == "EXEC" and isinstance(reply, Nil) else name] += 1
        if name == "MULTI":
            client.queued = []
        elif name in ("EXEC", "DISCARD", "RESET", "UNWATCH"):
            client.queued, client.may_have_missed_a_change = None, False


def test_generated_commands_behave_as_in_redis(beside: Beside) -> None:  # noqa: F811
    chance, counts = seeded_random(), Counter[str]()
    # Whether a failed EXEC leaves its scripts in the cache is no part of this test.
    for script in SCRIPTS:
        beside.run("SCRIPT", "LOAD", script)
    for _ in range(SEQUENCES):
        commands, sequence = Commands(chance), Sequence(beside, counts)
        steps = [(chance.randrange(len(sequence.clients)), commands.next()) for _ in range(STEPS)]
        if all(sequence.run(client, command) for client, group in steps for command in group):
            beside.compare_keys(KEYS, DATABASES)
            counts["whole sequence"] += 1
        beside.start_again(KEYS, DATABASES)
    print(counts)
    assert counts["refused"] < 0.1 * counts.total()
    assert counts["whole sequence"] > 0.4 * SEQUENCES
    accepted = """SET SETNX SETEX PSETEX GET MGET EXISTS TYPE TTL PTTL DEL UNLINK GETDEL GETEX EXPIRE PEXPIRE EXPIREAT
        PEXPIREAT PERSIST EVAL EVALSHA SCRIPT WATCH EXEC SELECT SCAN HELLO CLIENT PING"""
    assert [name for name in [*accepted.split(), "changed watched key", "error"] if counts[name] == 0] == []


def test_scan_matches_generated_patterns_as_redis_does(beside: Beside) -> None:  # noqa: F811
    commands = Commands(seeded_random())
    for key in {commands.pattern() for _ in range(150)} - {""}:
        beside.run("SET", key, "me")
    found = 0
    for _ in range(10 * SEQUENCES):
        options: Command = ["MATCH", commands.pattern(), "COUNT", 50]
        ours, theirs = (scan_all(server, options, server.call("SCAN", 0, *options)) for server in beside.connections())
        assert ours == theirs, options
        found += bool(ours)
    assert found > SEQUENCES


@pytest.mark.parametrize(
    ("before", "between", "is_noticed"),
    [
        ("PING", "SET a me NX; DEL a", True),
        ("SET a me", "DEL a; SET a me", True),
        ("SET a me", "EXPIRE a 10000; PERSIST a", True),
        ("SET a me", "SET a me", True),
        ("SET a me", "SET a you NX; GETEX a; PERSIST a; EXPIRE a 10000 XX", False),
        ("PING", "DEL a; SET a me XX; SET b me", False),
        ("PING", "SELECT 1; SET a me", False),
    ],
)
def test_watch_notices_changes_that_were_undone(
    beside: Beside,  # noqa: F811
    before: str,
    between: str,
    is_noticed: bool,
) -> None:
    beside.run(*before.split())
    beside.run("WATCH", "a")
    for command in between.split(";"):
        beside.run(*command.split(), client=1)
    beside.run("MULTI")
    assert beside.run("EXEC") == (Nil("*") if is_noticed else [])


@pytest.mark.parametrize("protocol", [2, 3])
def test_subscribers_get_the_replies_of_redis(beside: Beside, protocol: int) -> None:  # noqa: F811
    chance = seeded_random()
    for server in beside.connections():
        server.call("HELLO", protocol)
    channel: list[Word] = ["one", "other"]
    for _ in range(300):
        choices: list[Command] = [
            [chance.choice(["SUBSCRIBE", "UNSUBSCRIBE", "UNSUBSCRIBE"]), chance.choice(channel)],
            [chance.choice(["PSUBSCRIBE", "PUNSUBSCRIBE"]), "free:*"],
            [chance.choice(["PUNSUBSCRIBE", "SUBSCRIBE", "PING", "UNWATCH", "DISCARD"])],
            [chance.choice(["PING", "ECHO", "GET", "WATCH", "SELECT"]), 1],
        ]
        beside.run(*chance.choice(choices))
