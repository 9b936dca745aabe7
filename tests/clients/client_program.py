"""Starts a program that uses a client library, and controls it with lines of JSON: see
jepsen/harness/src/clients/README.md."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import signal
import subprocess
import tempfile
import threading
from pathlib import Path
from typing import Any

# How many seconds a program may take to answer. Only a faulty program takes longer.
PATIENCE = 60.0
ROOT = Path(__file__).resolve().parent.parent.parent


def cpu_time_of(pid: int) -> float:
    """The seconds that a process has used, in user and kernel mode."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Program:
    def __init__(self, command: str, **variables: str) -> None:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PALISADE_", "XDG_"))}
        # A full pipe would block a program that logs many warnings.
        self.errors = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        self.process = subprocess.Popen(
            shlex.split(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.errors,
            text=True, cwd=ROOT, env={**inherited, **variables}, start_new_session=True,
        )  # fmt: skip
        self.command, self.log = command, ""
        self.unread: dict[int, dict[str, Any]] = {}

    def ask(self, function: str, **fields: Any) -> dict[str, Any]:
        self.send(function, **fields)
        return self.read_answer()

    def send(self, function: str, **fields: Any) -> None:
        assert self.process.stdin is not None
        print(json.dumps({"id": 1, "f": function, **fields}), file=self.process.stdin, flush=True)

    def read_answer(self, request_id: int = 1) -> dict[str, Any]:
        """Reads the next answer with this id, and skips events. Kills a program that does not answer in time."""
        if request_id in self.unread:
            return self.unread.pop(request_id)
        assert self.process.stdout is not None
        timer = threading.Timer(PATIENCE, self.end)
        timer.start()
        try:
            while line := self.process.stdout.readline():
                answer: dict[str, Any] = json.loads(line)
                if answer.get("id") == request_id:
                    return answer
                if "id" in answer:
                    self.unread[answer["id"]] = answer
        finally:
            timer.cancel()
        return {"error": "ended", "message": f"the program has ended without an answer: {self.close()[-300:]}"}

    def end(self, by: signal.Signals = signal.SIGKILL) -> None:
        """Sends a signal to the program and to its child processes."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, by)

    def close(self) -> str:
        """Closes the program's input and waits for its end. Returns what it wrote to standard error."""
        if self.process.returncode is None:
            self.process.communicate()
            with self.errors:
                self.errors.seek(0)
                self.log = self.errors.read()
        return self.log
