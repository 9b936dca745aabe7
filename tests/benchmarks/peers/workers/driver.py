"""Responds to the requests of the benchmark: see README.md."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

Json = dict[str, Any]


class Round:
    """One request `cycles`."""

    def __init__(self, request: Json) -> None:
        self.kind: str = request["kind"]
        self.names: list[str] = request["names"]
        self.count: int = request["count"]
        self.hold_seconds: float = request["hold_ms"] / 1000
        self.until = time.monotonic() + request["ms"] / 1000
        # Appending and popping are atomic.
        self._holders: list[None] = []
        self.holder_counts = {0}

    def hold(self, _lock: object = None) -> None:
        self._enter()
        if self.hold_seconds:
            time.sleep(self.hold_seconds)
        self._holders.pop()

    async def hold_async(self, _lock: object = None) -> None:
        self._enter()
        if self.hold_seconds:
            await asyncio.sleep(self.hold_seconds)
        self._holders.pop()

    def _enter(self) -> None:
        self._holders.append(None)
        self.holder_counts.add(len(self._holders))

    def expect(self, found: int) -> None:
        assert found == self.count, f"a read has found {found} instead of {self.count}"

    def in_threads(self, cycle: Callable[[Round, int], None]) -> Json:
        """`cycle` gets the number of its thread."""

        def repeat(number: int) -> int:
            count = 0
            while not count or time.monotonic() < self.until:
                cycle(self, number)
                count += 1
            return count

        with ThreadPoolExecutor(len(self.names)) as threads:
            return self._result(sum(threads.map(repeat, range(len(self.names)))))

    async def in_tasks(self, cycle: Callable[[Round, int], Awaitable[None]]) -> Json:
        async def repeat(number: int) -> int:
            count = 0
            while not count or time.monotonic() < self.until:
                await cycle(self, number)
                count += 1
            return count

        return self._result(sum(await asyncio.gather(*map(repeat, range(len(self.names))))))

    def _result(self, cycles: int) -> Json:
        return {"cycles": cycles, "most_holders": max(self.holder_counts)}


def serve(make_worker: Callable[[str], object]) -> None:
    """`make_worker` gets the endpoints. Its result has a method for each other request, which may be a coroutine."""
    with asyncio.Runner() as runner:
        for line in sys.stdin:
            request, result = json.loads(line), None
            if request["f"] == "open":
                worker = make_worker(request["endpoints"])
            elif asyncio.iscoroutine(result := getattr(worker, request["f"])(request)):
                result = runner.run(result)
            print(json.dumps({"id": request["id"], "ok": result or {}}), flush=True)
