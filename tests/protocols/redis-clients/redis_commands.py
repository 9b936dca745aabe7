"""Generates Redis commands on a few keys: mostly what programs send, and also odd numbers, options and arities."""

import hashlib
import random
import time
from typing import TypeVar

from beside_redis import TTL_STEP_SECONDS, Word

KEYS: list[Word] = ["a", "b", "job:1", "größe [x]"]
DATABASES = [0, 1, 15]
VALUES: list[Word] = ["me", "me", "me", "me", "me", "you", "", b"\xff\x00"]
NOT_INTEGERS: list[Word] = ["+5", "007", "-0", "1.5", "1e3", " 5", "5 ", "", "0x10", "five", 2**63]
# Integers for which Redis refuses the command or deletes the key, and the largest that it accepts.
ODD_TIMES: list[Word] = [0, -1, -(2**63), -(2**63) // 1000, 2**63 - 1, (2**63 - 1) // 1000, 2**62]
# No range ends with a byte above 127, which Redis compares differently on x86 and on ARM.
PATTERN_PARTS = ["*", "*", "?", "a", "b", "job", ":", "1", "[", "]", "[a-b]", "[^a]", "[b-a", "^", "-", "\\", "xöx"]
SCRIPTS = [
    "local isMine = ARGV[1] == redis.call('get', KEYS[1]) return isMine and redis.call('del', KEYS[1]) or 0",
    "redis.call('del', KEYS[1]) return redis.call('get')",
    "redis.call('set', KEYS[1], ARGV[1], 'nx') return redis.error_reply('ERR sorry')",
    "redis.call('select', ARGV[2]) return redis.call('set', KEYS[1], ARGV[1], 'nx')",
    "redis.pcall('select', ARGV[2]) return redis.call('getdel', KEYS[1])",
]

Command = list[Word]
Choice = TypeVar("Choice")


class Commands:
    """Makes the commands of one sequence."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        # No TTL is used twice, so that GT and LT do not depend on milliseconds.
        self.ttl_steps = chance.sample(range(1, 2000), 1999)
        self.key_choice = chance.sample(KEYS, chance.randint(1, len(KEYS)))
        self.database_choice = chance.sample(DATABASES, chance.randint(1, len(DATABASES)))

    def next(self) -> list[Command]:
        """One command, or a few that belong together."""
        if self.happens(0.75):
            return [self.any_command()]
        queued = [self.any_command() for _ in range(self.chance.randint(0, 3))]
        return self.one_of([["WATCH", *self.keys()]], [["MULTI"], *queued, ["EXEC"]], [["MULTI"], *queued, ["EXEC"]])

    def any_command(self) -> Command:
        kinds = {self.acquire: 5, self.set: 3, self.read: 4, self.release: 3, self.expire: 4, self.script: 2}
        kinds |= {self.transaction: 1, self.select: 1, self.connection: 2, self.scan: 1}
        name, *arguments = self.chance.choices(list(kinds), list(kinds.values()))[0]()
        if self.happens(0.04):
            arguments = self.one_of(arguments[:-1], [], [*arguments, "more"])
        return [self.any_case(str(name)), *arguments]

    def acquire(self) -> Command:
        return self.one_of(["SET", self.key(), self.value(), "NX", *self.expiry()], ["SETNX", self.key(), self.value()])

    def set(self) -> Command:
        return self.one_of(
            ["SET", self.key(), self.value(), *self.options("NX", "XX", "GET", "KEEPTTL", "PERSIST")],
            ["SET", self.key(), self.value(), *self.options("NX", "XX", "GET")],
            ["SETEX", self.key(), self.time("EX"), self.value()],
            ["PSETEX", self.key(), self.time("PX"), self.value()],
        )

    def read(self) -> Command:
        return self.one_of(
            [self.one_of("GET", "TYPE", "TTL", "PTTL"), self.key()], [self.one_of("MGET", "EXISTS"), *self.keys()]
        )

    def release(self) -> Command:
        return self.one_of([self.one_of("DEL", "UNLINK"), *self.keys()], ["GETDEL", self.key()])

    def expire(self) -> Command:
        name, unit = self.one_of(("EXPIRE", "EX"), ("PEXPIRE", "PX"), ("EXPIREAT", "EXAT"), ("PEXPIREAT", "PXAT"))
        conditions = self.chance.choices(["NX", "XX", "GT", "LT", "gt", "never"], k=self.one_of(0, 0, 1, 1, 2))
        return self.one_of(
            [name, self.key(), self.time(unit), *conditions],
            [name, self.key(), self.time(unit), *conditions],
            ["GETEX", self.key(), *self.options("PERSIST", "PERSIST", "KEEPTTL", "NX")],
            ["PERSIST", self.key()],
        )

    def script(self) -> Command:
        text = self.one_of(*SCRIPTS)
        sha = hashlib.sha1(text.encode()).hexdigest()
        count = self.one_of(-1, 9, *NOT_INTEGERS) if self.happens(0.1) else 1
        rest = [count, self.key(), self.value(), self.database()]
        return self.one_of(
            ["EVAL", text, *rest],
            ["EVAL", text, *rest],
            ["EVALSHA", self.one_of(sha, sha.upper(), "0" * 40, "short"), *rest],
            ["EVALSHA", sha, *rest],
            ["SCRIPT", *self.one_of(["LOAD", text], ["exists", sha, "0" * 40])],
        )

    def transaction(self) -> Command:
        return self.one_of(["MULTI"], ["EXEC"], ["EXEC"], ["DISCARD"], ["UNWATCH"], ["WATCH", *self.keys()])

    def select(self) -> Command:
        return ["SELECT", self.database()]

    def connection(self) -> Command:
        name = self.one_of("worker", "", "two words", "grün")
        return self.one_of(
            ["PING"],
            [self.one_of("PING", "ECHO"), self.value()],
            ["HELLO", self.one_of(2, 3, 3, 4, "+3"), *self.one_of([], [], ["setname", name], ["AUTH", "default"])],
            ["HELLO", 3],
            ["CLIENT", *self.one_of(["SETNAME", name], ["getname"], ["NO-EVICT", self.one_of("on", "OFF", "maybe")])],
            ["CLIENT", "GETNAME"],
            ["WAIT", self.one_of(0, 1, -1, "+1"), self.one_of(1, 1, -1, "01")],
            self.one_of(["RESET"], ["NO-SUCH-COMMAND"], ["INCR", self.key()]),
        )

    def scan(self) -> Command:
        options: list[Command] = [
            ["MATCH", self.pattern()],
            ["match", self.pattern()],
            ["COUNT", self.one_of(1, 2, 1000, 0, -1, "+1")],
            ["TYPE", self.one_of("string", "STRING", "list")],
        ]
        chosen = self.chance.sample(options, self.chance.randint(0, 2))
        return ["SCAN", self.one_of(0, 0, 0, 0, "first", 2**64), *(word for option in chosen for word in option)]

    def pattern(self) -> str:
        return "".join(self.chance.choices(PATTERN_PARTS, k=self.chance.randint(0, 5)))

    def options(self, *words: str) -> Command:
        count = self.one_of(0, 1, 1, 1, 2, 2, 3)
        options = [self.one_of(self.expiry(), [self.any_case(self.one_of(*words))]) for _ in range(count)]
        return [word for option in options for word in option]

    def expiry(self) -> Command:
        unit = self.one_of("EX", "PX", "EX", "PX", "EXAT", "PXAT")
        return [self.any_case(unit), self.time(unit)]

    def time(self, unit: str) -> Word:
        if self.happens(0.15):
            # As a date, 1 is in the past.
            return self.one_of(*NOT_INTEGERS, *ODD_TIMES, *([1] * 5 if unit.endswith("AT") else []))
        seconds = self.ttl_steps.pop() * TTL_STEP_SECONDS + (int(time.time()) if unit.endswith("AT") else 0)
        return seconds if unit.startswith("E") else seconds * 1000

    def database(self) -> Word:
        odd = self.happens(0.15)
        return self.one_of(-1, 2**31, "+1", "01", "one") if odd else self.one_of(*self.database_choice)

    def key(self) -> Word:
        return self.one_of("", b"\xff", "a@redis-db1") if self.happens(0.005) else self.one_of(*self.key_choice)

    def keys(self) -> Command:
        return [self.key() for _ in range(self.chance.randint(1, 3))]

    def value(self) -> Word:
        return self.one_of(*VALUES)

    def any_case(self, word: str) -> str:
        return self.one_of(word, word, word.lower(), word.capitalize())

    def happens(self, probability: float) -> bool:
        return self.chance.random() < probability

    def one_of(self, *choices: Choice) -> Choice:
        return self.chance.choice(choices)
