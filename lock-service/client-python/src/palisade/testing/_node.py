"""A real node for tests."""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Unpack

from .._background import now
from .._client import AsyncClient, Client
from .._secret import hides_arguments

if TYPE_CHECKING:
    from .._types import ClientOptions

LONGEST_START = 60.0
LONGEST_STOP = 10.0


class TestNode:
    """Starts a real node on a free port. `close`, or the end of `with`, stops it and deletes its data.

    It runs the program that the environment variable `PALISADED` names, or else `palisaded` from `PATH`. The node also
    stops if this process dies.
    """

    __test__ = False  # Tells pytest that this class has no tests.

    def __init__(self) -> None:
        program = os.environ.get("PALISADED") or "palisaded"
        self._folder = tempfile.TemporaryDirectory(prefix="palisade-test-")
        self._log = Path(self._folder.name, "log")
        options = ["--nodes", "1", "--http-port", "0", "--stop-with-stdin", "--data", str(self._log.with_name("data"))]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PALISADE_")}
        try:
            with self._log.open("ab") as log:
                self._process = subprocess.Popen(
                    [program, "dev", *options], stdin=subprocess.PIPE, stdout=log, stderr=log, env=variables
                )
        except OSError as error:
            self._folder.cleanup()
            advice = "install palisaded in PATH, or set PALISADED to its file"
            raise RuntimeError(f"cannot run {program} ({error.strerror}): {advice}") from None
        try:
            self.endpoint: str = self._wait_until_ready(program)
        except BaseException:
            self.close()
            raise

    @hides_arguments
    def client(self, **options: Unpack[ClientOptions]) -> Client:
        """Returns a new client of this node, with the options of `Client`."""
        return Client(self.endpoint, **options)

    @hides_arguments
    def async_client(self, **options: Unpack[ClientOptions]) -> AsyncClient:
        """Like `client`, for asyncio."""
        return AsyncClient(self.endpoint, **options)

    def close(self) -> None:
        # Closing standard input is not enough if a forked child has a copy of the pipe.
        self._process.terminate()
        try:
            self._process.communicate(timeout=LONGEST_STOP)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._folder.cleanup()

    def __enter__(self) -> TestNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait_until_ready(self, program: str) -> str:
        until = now() + LONGEST_START
        while True:
            status = self._process.poll()
            printed = self._log.read_text(errors="replace")
            if status is not None:
                raise RuntimeError(f"{program} has exited with status {status}. It printed:\n{printed[-2000:]}")
            if found := re.search(r"^\s*n1\s+(http://\S+).*^ready", printed, re.MULTILINE | re.DOTALL):
                return found[1]
            if now() > until:
                raise RuntimeError(f"{program} was not ready within {LONGEST_START} s. It printed:\n{printed[-2000:]}")
            time.sleep(0.02)
