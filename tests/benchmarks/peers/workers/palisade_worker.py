"""The worker for Palisade's Python client: `palisade_worker.py threads|asyncio`."""

import sys
import uuid

import palisade
from driver import Json, Round, serve


class Threads:
    def __init__(self, endpoints: str) -> None:
        self.client = palisade.Client(endpoints)

    def cycles(self, request: Json) -> Json:
        return Round(request).in_threads(self.cycle)

    def cycle(self, this: Round, number: int) -> None:
        name = this.names[number]
        if this.kind == "read":
            this.expect(len(self.client.holders(name)))
        elif this.kind == "once":
            assert self.client.once(name, uuid.uuid4().hex, this.hold), "a new run was skipped"
        else:
            with self.client.lock(name, limit=this.count if this.kind == "semaphore" else None):
                this.hold()


class Tasks:
    def __init__(self, endpoints: str) -> None:
        self.client = palisade.AsyncClient(endpoints)

    async def cycles(self, request: Json) -> Json:
        return await Round(request).in_tasks(self.cycle)

    async def cycle(self, this: Round, number: int) -> None:
        name = this.names[number]
        if this.kind == "read":
            this.expect(len(await self.client.holders(name)))
        elif this.kind == "once":
            assert await self.client.once(name, uuid.uuid4().hex, this.hold_async), "a new run was skipped"
        else:
            async with self.client.lock(name, limit=this.count if this.kind == "semaphore" else None):
                await this.hold_async()


if __name__ == "__main__":
    serve({"threads": Threads, "asyncio": Tasks}[sys.argv[1]])
