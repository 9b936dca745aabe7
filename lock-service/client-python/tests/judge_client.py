"""Uses the client as the judge commands. Requests and answers are lines of JSON on standard input and output.

    {"id": 1, "f": "open", "endpoints": "http://127.0.0.1:7101,...", "ca": "FILE", "token_file": "FILE"}
    {"id": 2, "f": "lock", "name": "x", "ttl_ms": 2000, "timeout_ms": 3000}
    {"id": 3, "f": "check"}    {"id": 4, "f": "unlock"}    {"id": 5, "f": "cancel"}
    {"id": 6, "f": "cycles", "workers": 64, "ms": 2000}
    {"id": 6, "f": "plain_cycles", "workers": 16, "ms": 1000}
    {"id": 7, "f": "tasks", "workers": 300, "locks": 300, "prefix": "p/", "ms": 4000}
    {"id": 8, "f": "take", "count": 200, "prefix": "p/", "ttl_ms": 15000}    {"id": 9, "f": "give_back"}

`PLANTED_BUG` makes the client wrong in one of several ways, to show that the judge finds it.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Awaitable
from pathlib import Path
from typing import Any, TypeVar

import aiohttp

import palisade
from palisade import _cluster, _lease
from palisade._background import now
from palisade._lease import Lease
from palisade._sockets import Sockets

T = TypeVar("T")

ERRORS = {
    palisade.LockHeld: "held",
    palisade.LockLost: "lost",
    palisade.Unavailable: "unavailable",
    palisade.Refused: "refused",
    asyncio.CancelledError: "cancelled",
}


def say(line: dict[str, Any]) -> None:
    print(json.dumps(line), flush=True)


class Tally:
    """Counts the results of many calls, for `tasks`, `take` and `give_back`."""

    def __init__(self) -> None:
        self.calls = self.errors = 0
        self.longest = 0.0
        self.messages: list[str] = []

    async def count(self, call: Awaitable[T], is_timed: bool = True) -> T | None:
        """Returns the result of the call, or None if it has failed."""
        begin = now()
        self.calls += 1
        try:
            return await call
        except palisade.PalisadeError as error:
            self.errors += 1
            text = f"{type(error).__name__}: {error}"
            if len(self.messages) < 5 and text not in self.messages:
                self.messages.append(text)
            return None
        finally:
            if is_timed:
                self.longest = max(self.longest, now() - begin)

    def answer(self) -> dict[str, Any]:
        longest = round(self.longest * 1000)
        return {"calls": self.calls, "errors": self.errors, "longest_ms": longest, "messages": self.messages}


class User:
    client: palisade.AsyncClient
    lock: palisade.AsyncLock | None = None
    token = 0
    waiting: asyncio.Future[palisade.AsyncLock] | None = None

    def __init__(self) -> None:
        self.taken: list[palisade.AsyncLock] = []

    async def answer(self, line: str) -> None:
        number = None
        try:
            request = json.loads(line)
            number = request["id"]
            calls = {"open": self.open, "lock": self.take, "check": self.check, "unlock": self.unlock}
            calls |= {"cancel": self.cancel, "cycles": self.cycles, "tasks": self.tasks}
            calls |= {"take": self.take_many, "give_back": self.give_back, "plain_cycles": self.plain_cycles}
            result = await calls[request["f"]](request)
        except BaseException as error:
            kind = next((name for known, name in ERRORS.items() if isinstance(error, known)), "usage")
            say({"id": number, "error": kind, "message": str(error) or type(error).__name__})
        else:
            say({"id": number, "ok": result})

    async def open(self, request: dict[str, Any]) -> dict[str, int]:
        token = Path(request["token_file"]) if request.get("token_file") else None
        options = {name: request.get(name) for name in ("ca", "proxy", "certificate", "key", "headers", "path_prefix")}
        self.client = palisade.AsyncClient(request.get("endpoints"), token=token, **options)
        return {}

    async def take(self, request: dict[str, Any]) -> dict[str, int]:
        if self.waiting is not None or (self.lock is not None and self.lock.held):
            raise RuntimeError("this program holds one lock at a time")
        ttl, timeout = request["ttl_ms"] / 1000, request.get("timeout_ms")
        lock = self.client.lock(
            request["name"],
            ttl=ttl,
            timeout=None if timeout is None else timeout / 1000,
            stop_time=min(1.0, ttl / 8),
            lost=lambda loss: say({"event": "lost", "token": self.token, "message": str(loss)}),
        )
        self.waiting = asyncio.ensure_future(lock.acquire())
        try:
            self.lock = await self.waiting
        finally:
            self.waiting = None
        self.token = lock.token
        return {"token": self.token}

    async def check(self, _: dict[str, Any]) -> dict[str, int]:
        if self.lock is None:
            raise palisade.LockLost("no lock has been taken")
        return {"token": self.lock.token}

    async def unlock(self, _: dict[str, Any]) -> dict[str, int]:
        if self.lock is None:
            raise RuntimeError("no lock has been taken")
        await self.lock.release()
        return {}

    async def cancel(self, _: dict[str, Any]) -> dict[str, int]:
        if self.waiting is not None:
            self.waiting.cancel()
        return {}

    async def tasks(self, request: dict[str, Any]) -> dict[str, Any]:
        """Each worker takes and releases a lock again and again, which it may share with others."""
        locks, until = request["locks"], now() + request["ms"] / 1000
        must_wait = locks < request["workers"]
        tally, granted, longest_gap = Tally(), dict[int, float](), 0.0

        async def work(number: int) -> None:
            nonlocal longest_gap
            while now() < until:
                lock = self.client.lock(f"{request['prefix']}{number}")
                if await tally.count(lock.acquire(), is_timed=not must_wait):
                    time = now()
                    longest_gap = max(longest_gap, time - granted.get(number, time))
                    granted[number] = time
                    await tally.count(lock.release())

        await asyncio.gather(*(work(worker % locks) for worker in range(request["workers"])))
        return {**tally.answer(), "longest_gap_ms": round(longest_gap * 1000)}

    async def take_many(self, request: dict[str, Any]) -> dict[str, Any]:
        tally, ttl = Tally(), request["ttl_ms"] / 1000
        locks = [self.client.lock(f"{request['prefix']}{number}", ttl=ttl) for number in range(request["count"])]
        taken = await asyncio.gather(*(tally.count(lock.acquire()) for lock in locks))
        self.taken += [lock for lock in taken if lock is not None]
        return tally.answer()

    async def give_back(self, _: dict[str, Any]) -> dict[str, Any]:
        tally, taken, self.taken = Tally(), self.taken, []
        await asyncio.gather(*(tally.count(lock.release()) for lock in taken))
        return tally.answer()

    async def cycles(self, request: dict[str, Any]) -> dict[str, int]:
        """Lets each worker acquire and release its own lock in a loop, and counts the cycles."""
        until = now() + request["ms"] / 1000

        async def work(worker: int) -> int:
            count = 0
            while now() < until:
                async with self.client.lock(f"cycles/{worker}"):
                    count += 1
            return count

        return {"cycles": sum(await asyncio.gather(*map(work, range(request["workers"]))))}

    async def plain_cycles(self, request: dict[str, Any]) -> dict[str, int]:
        """Like `cycles`, with nothing but aiohttp."""
        until = now() + request["ms"] / 1000

        async def work(worker: int) -> int:
            count, name = 0, f"plain-cycles/{worker}"
            while now() < until:
                async with http.post("/v1/acquire", json={"lock": name, "ttl_ms": 15000}) as granted:
                    grant = await granted.json()
                hold = {"lease": grant["lease"], "token": grant["locks"][0]["token"]}
                async with http.post("/v1/release", json=hold) as released:
                    await released.read()
                count += 1
            return count

        async with aiohttp.ClientSession(self.client._cluster._nodes[0].url, raise_for_status=True) as http:
            return {"cycles": sum(await asyncio.gather(*map(work, range(request["workers"]))))}


def plant(bug: str) -> None:
    confirm, check, renew, end = Lease._extend_deadline, Lease.check, Lease._renew, Lease.end

    def confirm_for_long(self: Lease, sent: float, reply: dict[str, Any]) -> None:
        times = dict.fromkeys(("ttl_ms", "remaining_ms", "renew_after_ms"), 4 * reply["ttl_ms"])
        confirm(self, sent, {**reply, **times})

    async def end_what_is_decided(self: Lease, sockets: Sockets) -> None:
        if self._undecided is None:
            await end(self, sockets)
        else:
            self.is_wanted, self.lock_ref = True, lambda: True

    def check_without_deadline(self: Lease) -> float:
        self.deadline = max(self.deadline, now() + 1)
        return check(self)

    async def renew_after_deadline(self: Lease, sockets: Sockets) -> None:
        self.deadline = max(self.deadline, now() + 1)
        await renew(self, sockets)

    changes: dict[str, tuple[object, dict[str, Any]]] = {
        "renews-too-late": (Lease, {"_extend_deadline": confirm_for_long}),
        "forgets-to-cancel": (Lease, {"end": end_what_is_decided}),
        "believes-late-answers": (Lease, {"check": check_without_deadline, "_renew": renew_after_deadline}),
        "believes-any-answer": (_cluster, {"is_answer_to": lambda *_: True}),
        "ignores-holds": (_lease, {"_has_all": lambda *_: True}),
    }
    target, replacements = changes[bug]
    for name, replacement in replacements.items():
        setattr(target, name, replacement)


async def main() -> None:
    user, answers = User(), set()
    while line := await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline):
        answer = asyncio.ensure_future(user.answer(line))
        answers.add(answer)
        answer.add_done_callback(answers.discard)
    await user.cancel({})
    if answers:
        await asyncio.wait(answers)
    if user.lock is not None and user.lock.held:
        await user.lock.release()


if __name__ == "__main__":
    if os.environ.get("PLANTED_BUG"):
        plant(os.environ["PLANTED_BUG"])
    asyncio.run(main())
