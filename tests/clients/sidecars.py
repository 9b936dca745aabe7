"""Runs three candidates of one election. Each is a `palisade sidecar` with an application that polls the sidecar."""

from __future__ import annotations

import contextlib
import http.client
import os
import subprocess
import threading
import time
from typing import NamedTuple

from cluster import eventually

CANDIDATES = 3
TTL = 5.0
POLL_INTERVAL = 0.02


class Reign(NamedTuple):
    """A period in which every answer of a sidecar told its application that it is the leader."""

    candidate: int
    begin: float
    end: float


class Candidate:
    """A sidecar and its application."""

    def __init__(self, number: int, palisade: str, election: str, endpoints: list[str]) -> None:
        command = [palisade, "sidecar", "--election", election, "--id", f"app-{number}", "--http", "127.0.0.1:0"]
        self.number = number
        self.sidecar = subprocess.Popen(
            [*command, f"--ttl={TTL}s", "--stop-time=500ms"], stderr=subprocess.PIPE, text=True,
            env={**os.environ, "PALISADE_ENDPOINTS": ",".join(endpoints)},
        )  # fmt: skip
        assert self.sidecar.stderr is not None
        self.address = self.sidecar.stderr.readline().strip().rpartition("http://")[2]
        # The sidecar would block if nobody read its standard error.
        self.messages: list[str] = []
        self.reader = threading.Thread(target=self.messages.extend, args=(self.sidecar.stderr,), daemon=True)
        self.reader.start()
        self.reigns: list[Reign] = []
        self.questions = 0
        self.has_ended = threading.Event()
        self.application = threading.Thread(target=self.ask_until_the_end)
        self.application.start()

    def ask_until_the_end(self) -> None:
        leads_since: float | None = None
        while not self.has_ended.wait(POLL_INTERVAL):
            asked = time.monotonic()
            self.questions += 1
            if not self.is_leader():
                leads_since = None
            elif leads_since is None:
                leads_since = time.monotonic()
                self.reigns.append(Reign(self.number, leads_since, leads_since))
            else:
                self.reigns[-1] = Reign(self.number, leads_since, max(leads_since, asked))

    def is_leader(self) -> bool:
        connection = http.client.HTTPConnection(self.address, timeout=1)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/is-leader")
            return connection.getresponse().status == 200
        return False

    def close(self) -> None:
        self.has_ended.set()
        self.application.join()
        self.sidecar.terminate()
        self.sidecar.wait()
        self.reader.join()


class Candidates:
    def __init__(self, palisade: str, election: str, endpoints: list[str]) -> None:
        self.all = [Candidate(number, palisade, election, endpoints) for number in range(CANDIDATES)]

    def wait_for_leader(self, limit: float) -> Candidate:
        """Returns the candidate that leads. Fails if there is no leader after `limit` seconds."""
        return eventually("a candidate leads", self.leaders, limit)[0]

    def leaders(self) -> list[Candidate]:
        return [candidate for candidate in self.all if candidate.sidecar.poll() is None and candidate.is_leader()]

    def reigns(self) -> list[Reign]:
        return sorted((reign for candidate in self.all for reign in candidate.reigns), key=lambda reign: reign.begin)

    def questions(self) -> int:
        return sum(candidate.questions for candidate in self.all)

    def close(self) -> None:
        for candidate in self.all:
            candidate.close()


def overlaps(reigns: list[Reign]) -> list[str]:
    """Describes each period in which two applications led at the same time."""
    return [
        f"app-{one.candidate} and app-{other.candidate} led together for {min(one.end, other.end) - other.begin:.2f} s"
        for position, one in enumerate(reigns)
        for other in reigns[position + 1 :]
        if other.begin < one.end and one.candidate != other.candidate
    ]


def longest_gap(reigns: list[Reign], begin: float, end: float) -> float:
    """Returns the longest time without a leader between `begin` and `end`."""
    led_until, longest = begin, 0.0
    for reign in reigns:
        longest = max(longest, min(reign.begin, end) - led_until)
        led_until = max(led_until, reign.end)
    return max(longest, end - led_until)
