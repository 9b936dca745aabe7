"""Lets the judge of the clients test `palisade sidecar`: python3 sidecar.py PALISADE

This program is the application. Each `lock` starts a sidecar, whose election is the lock. The lock counts as held for
as long as the sidecar says that the application leads, and a loss counts as reported when `--on-lost` runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import sys
import time

from protocol import BOUND_TO_THIS_PROCESS, PLANTED_BUG, Failure, Json, connection_options, serve, write

POLL_INTERVAL = 0.02
# A sidecar cannot try only once, so a request to do so waits for this long.
SHORTEST_WAIT = 3.0


class Candidate:
    """One run of the sidecar."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.port: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.token: int | None = None
        self.loss_reports = 0
        self.has_reported_loss = asyncio.Event()
        self.reader = asyncio.create_task(self.read_output())

    async def read_output(self) -> None:
        assert self.process.stdout is not None
        async for raw in self.process.stdout:
            line = raw.decode().strip()
            print(line, file=sys.stderr, flush=True)
            if line == f"on-lost {self.token}":
                self.loss_reports += 1
                self.has_reported_loss.set()
            elif "http://127.0.0.1:" in line and not self.port.done():
                self.port.set_result(int(line.rpartition(":")[2]))
        if not self.port.done():
            self.port.set_exception(Failure("refused", "the sidecar has ended before it listened"))

    async def get(self, path: str) -> bytes | None:
        """Returns the body of the response if its status is 200."""
        response, request = await asyncio.open_connection("127.0.0.1", await self.port)
        with contextlib.closing(request):
            request.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            head, _, body = (await response.read()).partition(b"\r\n\r\n")
        return body if head.split()[1] == b"200" else None

    async def own_token(self) -> int | None:
        """Returns the fencing token if the sidecar says that its application leads."""
        body = await self.get("/is-leader")
        return None if body is None else int(json.loads(body)["token"])

    async def end(self) -> None:
        self.process.terminate()
        status = await self.process.wait()
        await self.reader
        if status != 0:
            raise Failure("refused", f"the sidecar has ended with exit status {status} after SIGTERM")


class Application:
    def __init__(self, palisade: str) -> None:
        self.command = [*BOUND_TO_THIS_PROCESS, palisade]
        self.leader: Candidate | None = None
        self.candidates = 0
        self.is_cancelled = False
        self.believes_until = 0.0

    async def open(self, request: Json) -> None:
        self.command += connection_options(request)

    async def lock(self, request: Json) -> Json:
        self.is_cancelled = False
        self.candidates += 1
        process = await asyncio.create_subprocess_exec(
            *self.command,
            "sidecar",
            f"--election={request['name']}",
            f"--id=app-{os.getpid()}-{self.candidates}",
            f"--ttl={request['ttl_ms']}ms",
            "--http=127.0.0.1:0",
            "--stop-time=100ms",
            "--on-lost=echo on-lost $PALISADE_FENCING_TOKEN",
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        candidate = Candidate(process)
        await candidate.port
        deadline = time.monotonic() + max(request.get("timeout_ms", math.inf) / 1000, SHORTEST_WAIT)
        while not self.is_cancelled and time.monotonic() < deadline:
            candidate.token = await candidate.own_token()
            if candidate.token is not None:
                self.leader = candidate
                return {"token": candidate.token}
            await asyncio.sleep(POLL_INTERVAL)
        await candidate.end()
        raise Failure("cancelled" if self.is_cancelled else "held", "the application did not become the leader")

    async def cancel(self, _: Json) -> None:
        self.is_cancelled = True

    async def check(self, _: Json) -> Json:
        if self.leader is None:
            raise Failure("usage", "the application does not lead")
        token = self.leader.token
        if time.monotonic() < self.believes_until:
            return {"token": token}
        if await self.leader.own_token() == token:
            if PLANTED_BUG == "remembers-answers":
                self.believes_until = time.monotonic() + 10
            return {"token": token}
        # The judge fails if the hook has not run by then.
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self.leader.has_reported_loss.wait(), 10)
        leader = self.leader
        was_reported = leader.has_reported_loss.is_set()
        await self.close()
        # Resigning runs the hook too, but that is no report of the loss.
        for _report in range(leader.loss_reports if was_reported else 0):
            write({"event": "lost", "token": token})
        raise Failure("lost", "the sidecar says that the application does not lead")

    async def unlock(self, _: Json) -> None:
        await self.close()

    async def close(self) -> None:
        leader, self.leader = self.leader, None
        if leader:
            await leader.end()


if __name__ == "__main__":
    asyncio.run(serve(Application(sys.argv[1])))
