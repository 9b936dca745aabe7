#!/usr/bin/env python3
"""Runs `palisade lock` for requests in lines of JSON, so that the command line is tested like the client libraries.

    tests/clients/command_line_program.py PALISADE

Supports `open`, `tasks`, `take` and `give_back`: see jepsen/harness/src/clients/README.md. Each lock needs a process,
so this script uses at most MAX_PROCESSES locks at the same time, even if a request asks for more.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

MAX_PROCESSES = 30
# The fields of the request `open`, and the variables from which `palisade` reads them.
VARIABLES = {
    "endpoints": "PALISADE_ENDPOINTS",
    "ca": "PALISADE_CA",
    "proxy": "PALISADE_PROXY",
    "certificate": "PALISADE_CLIENT_CERT",
    "key": "PALISADE_CLIENT_KEY",
    "path_prefix": "PALISADE_PATH_PREFIX",
}


class Calls:
    """The duration and the error of each call."""

    def __init__(self) -> None:
        self.durations: list[float] = []
        self.messages: list[str] = []

    def run(self, call: Callable[[], str | None]) -> None:
        """Calls a function and records its duration. The function returns an error message, or None."""
        begun = time.monotonic()
        message = call()
        self.durations.append(time.monotonic() - begun)
        if message is not None:
            self.messages.append(message)

    def summary(self) -> dict[str, Any]:
        longest_ms = round(max(self.durations, default=0) * 1000)
        different = sorted(set(self.messages))[:5]
        return {
            "calls": len(self.durations),
            "errors": len(self.messages),
            "longest_ms": longest_ms,
            "messages": different,
        }


class CommandLine:
    def __init__(self, palisade: str) -> None:
        self.palisade = palisade
        self.held: list[subprocess.Popen[str]] = []

    def open(self, request: dict[str, Any]) -> dict[str, Any]:
        os.environ.update({variable: request[field] for field, variable in VARIABLES.items() if field in request})
        headers = request.get("headers", {})
        os.environ["PALISADE_HEADERS"] = "\n".join(f"{name}: {value}" for name, value in headers.items())
        return {}

    def tasks(self, request: dict[str, Any]) -> dict[str, Any]:
        until, calls = time.monotonic() + request["ms"] / 1000, Calls()
        workers = min(request["workers"], MAX_PROCESSES)

        def work(worker: int) -> None:
            name = f"{request['prefix']}{worker % request['locks']}"
            # Run at least once, even on a machine that is too busy to start all processes in time.
            calls.run(lambda: self.run_under(name))
            while time.monotonic() < until:
                calls.run(lambda: self.run_under(name))

        with ThreadPoolExecutor(workers) as threads:
            list(threads.map(work, range(workers)))
        summary = calls.summary()
        return {**summary, "longest_gap_ms": summary["longest_ms"]}

    def run_under(self, name: str) -> str | None:
        command = [self.palisade, "lock", "--wait", "60s", name, "--", "true"]
        done = subprocess.run(command, capture_output=True, text=True)
        return f"exit status {done.returncode}: {done.stderr.strip()}" if done.returncode else None

    def take(self, request: dict[str, Any]) -> dict[str, Any]:
        calls = Calls()
        for number in range(min(request["count"], MAX_PROCESSES)):
            calls.run(lambda: self.take_one(f"{request['prefix']}{number}", request["ttl_ms"]))
        return calls.summary()

    def take_one(self, name: str, ttl_ms: int) -> str | None:
        command = [self.palisade, "lock", f"--ttl={ttl_ms}ms", name, "--", "sh", "-c", "echo taken; exec sleep 600"]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.held.append(process)
        assert process.stdout is not None
        return None if process.stdout.readline() == "taken\n" else f"exit status {process.wait()}"

    def give_back(self, _: dict[str, Any]) -> dict[str, Any]:
        calls = Calls()
        for process in self.held:
            process.terminate()
        for process in self.held:
            calls.run(lambda: self.wait_for_end(process))
        self.held = []
        return calls.summary()

    def wait_for_end(self, process: subprocess.Popen[str]) -> str | None:
        """Returns an error unless `palisade` ends by SIGTERM, as its command did."""
        return None if process.wait() == -15 else f"exit status {process.returncode}"


def main() -> None:
    user = CommandLine(sys.argv[1])
    functions = {"open": user.open, "tasks": user.tasks, "take": user.take, "give_back": user.give_back}
    for line in sys.stdin:
        request = json.loads(line)
        print(json.dumps({"id": request["id"], "ok": functions[request["f"]](request)}), flush=True)


if __name__ == "__main__":
    main()
