"""Three instances of the application in spring/ append to one file, so its lines are in the order of their work."""

import itertools
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from cluster import PATIENCE, Cluster, eventually


class Service:
    def __init__(self, stack: ExitStack, output: Path) -> None:
        self.cluster = stack.enter_context(closing(Cluster()))
        self.endpoints = ",".join(self.cluster.urls)
        self.output = output
        self.instances: dict[int, subprocess.Popen[bytes]] = {}
        command = [
            *["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "example.Application"],
            f"--palisade.endpoints={self.endpoints}",
            "--reports.cron=* * * * * *",
            "--spring.task.scheduling.pool.size=3",
        ]
        with output.open("ab") as file:
            for _ in range(3):
                process = stack.enter_context(subprocess.Popen(command, stdout=file, stderr=file))
                stack.callback(process.kill)
                self.instances[process.pid] = process

    def find(self, pattern: str) -> list[str]:
        return re.findall(pattern, self.output.read_text())

    def tokens(self) -> list[int]:
        return [int(token) for token in self.find(r"step (\d+) ")]

    def holder(self) -> subprocess.Popen[bytes]:
        return self.instances[int(self.find(r"step \d+ (\d+)\n")[-1])]

    def wait_for_holder_after(self, token: int) -> int:
        """Waits for several steps, among which those of an earlier holder would show."""
        eventually("the job runs with a new lock", lambda: sum(it > token for it in self.tokens()) >= 10, 2 * PATIENCE)
        return max(self.tokens())


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with ExitStack() as stack:
        service = Service(stack, tmp_path / "output")
        yield service
        print(service.output.read_text())


def test_jobs_have_one_holder_through_kills_and_a_lost_lock(service: Service) -> None:
    eventually("all instances use the registry", lambda: len(set(service.find(r"leave \d+\n"))) == 3, 5 * PATIENCE)
    eventually("one instance makes the report", lambda: service.find("report with fencing token"))
    token = service.wait_for_holder_after(0)

    # lockAtMostFor is an hour, so only the TTL can free the lock.
    killed = service.holder()
    service.cluster.kill(service.cluster.leader())
    killed.kill()
    token = service.wait_for_holder_after(token)
    uses = len(service.find("leave "))
    eventually("the registry works again", lambda: len(service.find("leave ")) > uses)

    force = ["palisade", "--endpoints", service.endpoints, "force-release", "endless", "--yes"]
    subprocess.run(force, check=True, timeout=PATIENCE)
    eventually("Spring logs the loss", lambda: service.find("LockLostException: endless"))
    service.wait_for_holder_after(token)

    tokens = service.tokens()
    assert tokens == sorted(tokens), "a job has continued after the next one started"
    assert len(service.find("report with fencing token")) == 1
    for before, line in itertools.pairwise(service.find(r"(?:enter|leave) \d+\n")):
        assert line.startswith("enter") or before == line.replace("leave", "enter"), "the registry had two holders"
