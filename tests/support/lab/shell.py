"""Runs commands as an operator types them, and waits for their effects."""

import contextlib
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from cluster import PATIENCE

ROOT = Path(__file__).resolve().parents[3]


def retry(check: Callable[[], object], limit: float = PATIENCE) -> None:
    """Repeats `check` until it raises no assertion or network error. After `limit` seconds, raises its last error."""
    deadline = time.monotonic() + limit
    while True:
        try:
            check()
            return
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


class Shell(contextlib.ExitStack):
    """All commands run in `directory`, which is also their home. Closing the shell kills those that still run."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.log = directory / "commands.log"
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PALISADE_", "XDG_"))}
        self.environment = inherited | {"HOME": str(directory)}

    def spawn(self, script: str, **variables: str) -> subprocess.Popen[bytes]:
        """Starts the script in the background. Its input is a pipe, and its output goes to `log`."""
        with self.log.open("a") as log:
            print(f"$ {script}", file=log, flush=True)
            process = subprocess.Popen(
                ["bash", "-c", script], cwd=self.directory, env=self.environment | variables,
                stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip
        self.enter_context(process)
        self.callback(kill_group, process)
        return process

    def execute(self, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs the script until its first failed command."""
        # A pipe would stay open as long as the processes that the script leaves behind.
        with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
            status = subprocess.call(
                ["bash", "-eo", "pipefail", "-c", script], cwd=self.directory, env=self.environment | variables,
                stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, timeout=3 * PATIENCE,
            )  # fmt: skip
            stdout.seek(0)
            stderr.seek(0)
            done = subprocess.CompletedProcess(script, status, stdout.read(), stderr.read())
        with self.log.open("a") as log:
            log.write(f"$ {script}\n{done.stderr}")
        return done

    def run(self, script: str, **variables: str) -> str:
        """Asserts that the script succeeds, and returns its standard output."""
        done = self.execute(script, **variables)
        assert done.returncode == 0, f"`{script}` has exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def run_failing(self, script: str, **variables: str) -> str:
        """Asserts that the script fails, and returns all its output."""
        done = self.execute(script, **variables)
        assert done.returncode != 0, f"`{script}` has succeeded: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def retry(self, script: str, limit: float = PATIENCE) -> None:
        retry(lambda: self.run(script), limit)

    def write(self, name: str, text: str) -> None:
        """Replaces the file atomically, for readers that poll it."""
        new = self.directory / f"{name}.new"
        new.write_text(text)
        new.rename(self.directory / name)

    def fake_clock(self, timestamp: str) -> dict[str, str]:
        """Returns the variables for processes whose wall clock follows the file `clock`, in libfaketime's format."""
        self.write("clock", timestamp)
        return {
            "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
            "FAKETIME_TIMESTAMP_FILE": str(self.directory / "clock"),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }

    def print_logs(self) -> None:
        """pytest shows this only for a failed test."""
        for log in sorted(filter(Path.is_file, self.directory.glob("*.log"))):
            print(f"==> {log.name}", *(line[:400] for line in log.read_text().splitlines()[-20:]), sep="\n")


def kill_group(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
