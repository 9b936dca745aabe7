"""Uses the client as the judge commands. Requests and answers are lines of JSON on standard input and output.

jepsen/harness/src/clients/README.md lists the requests. The program uses `AsyncClient`. With the argument `--blocking`,
it uses `Client`, with a thread for each call.

`PLANTED_BUG` makes the client wrong in one of several ways, to show that the judge finds it.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
import queue
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import palisade
from palisade import _delivery, _lease, _renewal
from palisade._background import now
from palisade._lease import Lease
from palisade._settings import tls_context


class WorkFailed(Exception):
    """The error of a job that is told to fail."""


ERRORS = {
    WorkFailed: "work",
    palisade.JobError: "work",
    palisade.RunFailed: "run_failed",
    palisade.LockHeld: "held",
    palisade.LockLost: "lost",
    palisade.Refused: "refused",
    palisade.Unavailable: "unavailable",
    palisade.Stopped: "cancelled",
    asyncio.CancelledError: "cancelled",
}
IS_BLOCKING = "--blocking" in sys.argv
THREADS = ThreadPoolExecutor(1000)


def say(line: dict[str, Any]) -> None:
    print(json.dumps(line) + "\n", end="", flush=True)


async def call(method: Callable[..., Any], *arguments: Any) -> Any:
    """Calls a method of either client."""
    if IS_BLOCKING:
        return await asyncio.get_running_loop().run_in_executor(THREADS, method, *arguments)
    return await method(*arguments)


class Tally:
    """Counts the results of many calls, for `tasks`, `take` and `give_back`."""

    def __init__(self) -> None:
        self.calls = self.errors = 0
        self.longest = 0.0
        self.messages: list[str] = []

    async def count[T](self, call: Awaitable[T], is_timed: bool = True) -> T | None:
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


def kind_of(error: BaseException) -> str:
    return next((name for known, name in ERRORS.items() if isinstance(error, known)), "usage")


class Election:
    """A call of `lead` whose work runs until the test ends it, even after a loss."""

    def __init__(self, client: Any, request: dict[str, Any]) -> None:
        self.client, self.callbacks_fail = client, request.get("callbacks_fail")
        self.state: dict[str, Any] = {"terms": 0, "leaders": []}
        self.leadership: Any = None
        self.endings: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.stop = threading.Event()
        self.task = asyncio.ensure_future(self.lead(client, request))

    async def lead(self, client: Any, request: dict[str, Any]) -> None:
        options = {"work": self.work, "stop": self.stop} if IS_BLOCKING else {"work": self.work_in_task}
        on_leader = self.on_leader if "follows" in request else None
        lead = functools.partial(client.lead, ttl=request["ttl_ms"] / 1000, on_leader=on_leader, **options)
        try:
            self.state["end"] = await call(lead, request["name"]) or "cancelled"
        except BaseException as error:
            self.state["end"] = kind_of(error)

    def work(self, leadership: palisade.Lock | palisade.AsyncLock) -> str:
        self.leadership = leadership
        self.state["terms"] += 1
        how = self.endings.get()
        if how == "fails":
            raise WorkFailed("the work has failed")
        if how == "wraps":
            raise RuntimeError("a task has failed") from THREADS.submit(leadership.check).exception()
        if how == "loses_other":
            self.client.lock("other").check()
        return "returned"

    async def work_in_task(self, leadership: palisade.AsyncLock) -> str:
        work = asyncio.wrap_future(THREADS.submit(self.work, leadership))
        while not work.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait({work})
        return work.result()

    def on_leader(self, leader: Any) -> None:
        self.state["leaders"].append(leader and {"value": leader["value"], "token": leader["token"]})
        if self.callbacks_fail:
            raise RuntimeError("broken leader callback")


class User:
    client: Any
    lock: Any = None
    token = 0
    # Ends the wait for a lock, while there is one.
    end_wait: Callable[[], object] | None = None

    def __init__(self) -> None:
        self.taken: list[Any] = []
        self.observations: list[dict[str, Any]] = []

    async def answer(self, line: str) -> None:
        number = None
        try:
            request = json.loads(line)
            number = request["id"]
            calls = {"open": self.open, "lock": self.take, "check": self.check, "unlock": self.unlock}
            calls |= {"cancel": self.cancel, "tasks": self.tasks}
            calls |= {"take": self.take_many, "give_back": self.give_back}
            calls |= {"set_value": self.set_value, "fence": self.fence, "holders": self.holders}
            calls |= {"count_held": self.count_held, "once": self.once, "close": self.close}
            calls |= {"lead": self.lead, "election": self.election_state, "end_work": self.end_work}
            calls |= {"watch": self.watch, "fake": self.control_fake, "observations": self.list_observations}
            calls |= {"settings": self.settings, "history": self.history, "nested": self.nested}
            result = await calls[request["f"]](request)
        except BaseException as error:
            cause = {"loss_cause": error.loss_cause} if isinstance(error, palisade.LockLost) else {}
            say({"id": number, "error": kind_of(error), "message": str(error) or type(error).__name__, **cause})
        else:
            say({"id": number, "ok": result})

    async def open(self, request: dict[str, Any]) -> dict[str, int]:
        token = Path(request["token_file"]) if request.get("token_file") else None
        options = {name: request.get(name) for name in ("ca", "proxy", "certificate", "key", "headers", "path_prefix")}
        observer = functools.partial(self.observe, request.get("callbacks_fail")) if "observe" in request else None
        if "fake" in request:
            from palisade.testing import FakeCluster  # It imports httpx, which would distort the measurements.

            self.fake = FakeCluster()
            self.client = (self.fake.client if IS_BLOCKING else self.fake.async_client)(observer=observer, timeout=60)
            return {}
        kind = palisade.Client if IS_BLOCKING else palisade.AsyncClient
        endpoints, timeout = request.get("endpoints"), request.get("request_timeout_ms", 5000) / 1000
        self.client = kind(endpoints, token=token, timeout=timeout, observer=observer, **options)
        return {}

    async def settings(self, request: dict[str, Any]) -> dict[str, Any]:
        os.environ.update(request["variables"])
        token, ca = (Path(request[name]) if name in request else None for name in ("token_file", "ca"))
        try:
            options = {name: request.get(name) for name in ("proxy", "headers")}
            nodes = palisade.Client(request.get("endpoints"), token=token, ca=ca, **options)._cluster.nodes
        except Exception as error:
            assert isinstance(error, ValueError), "a wrong setting must raise ValueError"
            raise
        return {
            "endpoints": [node.url for node in nodes.all],
            "token": nodes.credentials.headers()[0].removeprefix("Bearer ").strip(),
            "certificates": ca and tls_context(ca, ca.read_bytes()).cert_store_stats()["x509"],
        }

    def observe(self, fails: bool | None, seen: palisade.Observation) -> None:
        fields = {"kind": seen.kind, "locks": seen.locks, "token": seen.token or 0, "ms": seen.duration * 1000}
        self.observations.append({**fields, "error": kind_of(seen.error) if seen.error else ""})
        if fails:
            raise RuntimeError("broken observer")

    async def list_observations(self, _: dict[str, Any]) -> dict[str, Any]:
        return {"all": self.observations}

    async def control_fake(self, request: dict[str, Any]) -> dict[str, int]:
        getattr(self.fake, request["step"])(request["name"])
        return {}

    async def watch(self, request: dict[str, Any]) -> dict[str, Any]:
        events = self.client.watch(request.get("name"), prefix=request.get("prefix"), after=request.get("after"))
        read = events.__next__ if IS_BLOCKING else events.__anext__
        return {"events": [await call(read) for _ in range(request["count"])]}

    async def take(self, request: dict[str, Any]) -> dict[str, int]:
        if self.end_wait is not None or (self.lock is not None and self.lock.held):
            raise RuntimeError("this program holds one lock at a time")
        ttl, timeout = request["ttl_ms"] / 1000, request.get("timeout_ms")
        names, stop = [] if "one_of" in request else [request["name"], *request.get("and", [])], threading.Event()
        options = ("one_of", "owner", "metadata", "value", "shared", "permits", "limit", "traceparent")
        lock = self.client.lock(
            *names,
            **{name: request[name] for name in options if name in request},
            **{name[:-3]: ms / 1000 for name, ms in request.items() if name.endswith("_hold_ms")},
            stop=stop,
            ttl=ttl,
            timeout=None if timeout is None else timeout / 1000,
            stop_time=min(1.0, ttl / 8),
            lost=lambda loss: say({"event": "lost", "token": self.token, "message": str(loss)}),
        )
        waiting = asyncio.ensure_future(call(lock.acquire))
        self.end_wait = stop.set if IS_BLOCKING else waiting.cancel
        try:
            self.lock = await waiting
        finally:
            self.end_wait = None
        self.token = lock.token
        return {"token": self.token}

    async def nested(self, request: dict[str, Any]) -> dict[str, int]:
        options = {"ttl": request["ttl_ms"] / 1000, "timeout": request["timeout_ms"] / 1000}
        outer, inner = (self.client.lock(request[name], **options) for name in ("name", "inner"))

        def nest_in_thread() -> None:
            with outer, inner:
                pass

        if IS_BLOCKING:
            await call(nest_in_thread)
        else:
            async with outer, inner:
                pass
        return {}

    async def once(self, request: dict[str, Any]) -> dict[str, Any]:
        attempt: dict[str, Any] = {}
        stop, caller = threading.Event(), asyncio.current_task()
        unended = {"generator": (it for it in "ab"), "iterator": zip("ab"), "futures": [Future[None]()]}

        def work(lock: palisade.Lock | palisade.AsyncLock) -> object:
            attempt.update(attempt=lock.attempt, previous=lock.previous_attempt)
            if request.get("fails") and "message" in request:
                raise palisade.JobError(request["message"])
            if request.get("fails"):
                raise WorkFailed("the work has failed")
            if request.get("stops") and caller:
                (stop.set if IS_BLOCKING else caller.cancel)()
            return unended.get(request.get("returns", ""))

        async def work_in_task(lock: palisade.AsyncLock) -> object:
            while request.get("awaits_loss") and lock.held:
                await asyncio.sleep(0.01)
            if request.get("releases"):
                await lock.release()
            return work(lock)

        def work_in_thread(lock: palisade.Lock) -> object:
            while request.get("awaits_loss") and lock.held:
                time.sleep(0.01)
            if request.get("releases"):
                lock.release()
            return work(lock)

        ttl = request["ttl_ms"] / 1000
        names = ("max_attempts", "retry_failed", "metadata", "owner")
        options = {name: request[name] for name in names if name in request}
        options |= {name[:-3]: ms / 1000 for name, ms in request.items() if name.endswith("_hold_ms")}
        options |= {"ttl": ttl, "stop_time": min(1.0, ttl / 8), "timeout": request["timeout_ms"] / 1000}
        if "next_due_unix_ms" in request:
            not_utc = timezone(timedelta(hours=9))
            options["next_due"] = datetime.fromtimestamp(request["next_due_unix_ms"] / 1000, not_utc)
        options |= {"work": work_in_thread if IS_BLOCKING else work_in_task, "stop": stop}
        if request["run"] is None:
            await call(functools.partial(self.client.record, request["name"], **options))
            return {"ran": True, **attempt}
        once = functools.partial(self.client.once, request["name"], request["run"], **options)
        return {"ran": await call(once), **attempt}

    async def history(self, request: dict[str, Any]) -> Any:
        return await call(self.client.history, request["name"], request.get("run"))

    async def lead(self, request: dict[str, Any]) -> dict[str, int]:
        self.election = Election(self.client, request)
        self.end_wait = self.election.stop.set if IS_BLOCKING else self.election.task.cancel
        return {}

    async def election_state(self, _: dict[str, Any]) -> dict[str, Any]:
        leadership = self.election.leadership
        return {**self.election.state, "is_leader": leadership is not None and leadership.held}

    async def end_work(self, request: dict[str, Any]) -> dict[str, int]:
        self.election.endings.put(request["how"])
        return {}

    async def close(self, _: dict[str, Any]) -> dict[str, int]:
        await call(self.client.close)
        return {}

    async def check(self, request: dict[str, Any]) -> dict[str, int]:
        if self.lock is None:
            raise palisade.LockLost("no lock has been taken")
        return {"token": self.lock.tokens[request["name"]] if "name" in request else self.lock.token}

    async def unlock(self, _: dict[str, Any]) -> dict[str, int]:
        if self.lock is None:
            raise RuntimeError("no lock has been taken")
        await call(self.lock.release)
        return {}

    async def set_value(self, request: dict[str, Any]) -> dict[str, int]:
        if self.lock is None:
            raise palisade.LockLost("no lock has been taken")
        await call(self.lock.set_value, request["value"])
        return {}

    async def fence(self, request: dict[str, Any]) -> dict[str, str]:
        return {"verdict": await call(self.client.fence, request["name"], request["token"])}

    async def holders(self, request: dict[str, Any]) -> dict[str, list[Any]]:
        holders = await call(self.client.holders, request["name"])
        return {f"{field}s": [holder.get(field) for holder in holders] for field in ("token", "owner", "value", "mode")}

    async def cancel(self, _: dict[str, Any]) -> dict[str, int]:
        if self.end_wait is not None:
            self.end_wait()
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
                if await tally.count(call(lock.acquire), is_timed=not must_wait):
                    moment = now()
                    longest_gap = max(longest_gap, moment - granted.get(number, moment))
                    granted[number] = moment
                    await tally.count(call(lock.release))

        await asyncio.gather(*(work(worker % locks) for worker in range(request["workers"])))
        return {**tally.answer(), "longest_gap_ms": round(longest_gap * 1000)}

    async def take_many(self, request: dict[str, Any]) -> dict[str, Any]:
        tally, ttl = Tally(), request["ttl_ms"] / 1000
        names = [f"{request['prefix']}{number}" for number in range(request["count"])]
        timeout = request["timeout_ms"] / 1000 if "timeout_ms" in request else None
        locks = [self.client.lock(name, *request.get("and", []), ttl=ttl, timeout=timeout) for name in names]
        taken = await asyncio.gather(*(tally.count(call(lock.acquire)) for lock in locks))
        self.taken += [lock for lock in taken if lock is not None]
        return tally.answer()

    async def count_held(self, _: dict[str, Any]) -> dict[str, int]:
        return {"held": sum(lock.held for lock in self.taken)}

    async def give_back(self, _: dict[str, Any]) -> dict[str, Any]:
        tally, taken, self.taken = Tally(), self.taken, []
        await asyncio.gather(*(tally.count(call(lock.release)) for lock in taken))
        return tally.answer()


def plant(bug: str) -> None:
    times, check, begin_renewal, ending = Lease._times, Lease.check, Lease.begin_renewal, Lease.ending

    def long_times(self: Lease, sent: float, reply: dict[str, Any]) -> tuple[float, float]:
        if self._granted is not None:
            reply = dict.fromkeys(("ttl_ms", "remaining_ms", "renew_after_ms"), 4 * reply["ttl_ms"])
        return times(self, sent, reply)

    def end_what_is_decided(self: Lease) -> Any:
        if self.undecided is None:
            return ending(self)
        self.is_wanted, self.lock_ref = True, lambda: True
        return contextlib.nullcontext([])

    def check_without_deadline(self: Lease) -> float:
        self.deadline = max(self.deadline, now() + 1)
        return check(self)

    def renew_after_deadline(self: Lease) -> Any:
        self.deadline = max(self.deadline, now() + 1)
        return begin_renewal(self)

    changes: dict[str, tuple[object, dict[str, Any]]] = {
        "renews-too-late": (Lease, {"_times": long_times}),
        "forgets-to-cancel": (Lease, {"ending": end_what_is_decided}),
        "believes-late-answers": (Lease, {"check": check_without_deadline, "begin_renewal": renew_after_deadline}),
        "believes-any-answer": (_delivery, {"is_answer_to": lambda *_: True}),
        "ignores-holds": (_lease, {"_has_all": lambda *_: True}),
    }
    if bug == "believes-any-answer":
        _renewal.position_of = lambda _: (int(now() * 1e9),)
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
        await call(user.lock.release)


if __name__ == "__main__":
    if os.environ.get("PLANTED_BUG"):
        plant(os.environ["PLANTED_BUG"])
    asyncio.run(main())
