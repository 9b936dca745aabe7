"""Answers the requests of `palisade-jepsen clients`: see jepsen/harness/src/clients/README.md."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from typing import Any, Protocol

Json = dict[str, Any]
PLANTED_BUG = os.environ.get("PLANTED_BUG", "")
# The start of a command whose process ends when this program is killed.
BOUND_TO_THIS_PROCESS = ["setpriv", "--pdeathsig", "KILL"]


class Failure(Exception):
    """Becomes the error response to a request."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind


class Program(Protocol):
    """Has a method for each request of the judge."""

    async def close(self) -> None: ...


def write(line: Json) -> None:
    print(json.dumps(line), flush=True)


def connection_options(request: Json) -> list[str]:
    """Returns the options of `palisade` for a request `open`."""
    return ["--endpoints", request["endpoints"], "--token-file", request["token_file"]]


async def respond(program: Program, request: Json) -> None:
    try:
        write({"id": request["id"], "ok": await getattr(program, request["f"])(request) or {}})
    except Failure as failure:
        write({"id": request["id"], "error": failure.kind, "message": str(failure)})
    except Exception as error:
        # The judge ends the run at this kind of error, and shows the message.
        write({"id": request["id"], "error": "usage", "message": repr(error)})


async def serve(program: Program) -> None:
    """Answers requests until the end of the input. A request does not wait for earlier requests."""
    requests = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(requests), sys.stdin)
    running: set[asyncio.Task[None]] = set()
    async for line in requests:
        task = asyncio.create_task(respond(program, json.loads(line)))
        running.add(task)
        task.add_done_callback(running.discard)
    await program.close()
