"""The instances of the application in spring/ append to one file, so its lines are in the order of their work."""

import itertools
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from cluster import PATIENCE, Cluster, eventually, get


class Service:
    def __init__(self, stack: ExitStack, output: Path) -> None:
        self.stack = stack
        self.cluster = stack.enter_context(closing(Cluster()))
        self.endpoints = ",".join(self.cluster.urls)
        self.output = output
        self.instances: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *options: str) -> subprocess.Popen[bytes]:
        command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "example.Application", *options]
        with self.output.open("ab") as file:
            process = self.stack.enter_context(subprocess.Popen(command, stdout=file, stderr=file))
        self.stack.callback(process.kill)
        self.instances[process.pid] = process
        return process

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
    for _ in range(3):
        service.start(
            f"--palisade.endpoints={service.endpoints}",
            "--reports.cron=* * * * * *",
            "--spring.task.scheduling.pool.size=3",
        )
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


def test_a_leader_in_a_partition_is_revoked_before_the_next_one_is_granted(service: Service) -> None:
    urls = service.cluster.urls
    raft_leader = service.cluster.leader()
    follower = (raft_leader + 1) % len(urls)
    first = service.start("--spring.profiles.active=election", f"--palisade.endpoints={urls[follower]}")
    eventually("the first instance leads", lambda: service.find("granted "), 5 * PATIENCE)
    second = service.start("--spring.profiles.active=election", f"--palisade.endpoints={urls[raft_leader]}")
    lock = f"{urls[raft_leader]}/v1/locks?name=integration/leader"
    eventually("the second instance waits", lambda: get(lock)["queue"], 5 * PATIENCE)

    # The leader's only node now accepts connections, and never responds.
    service.cluster.processes[follower].send_signal(signal.SIGSTOP)
    eventually("the second instance leads", lambda: service.find(f"granted {second.pid}\n"))
    events = service.find(r"((?:granted|revoked) \d+)\n")
    assert events == [f"granted {first.pid}", f"revoked {first.pid}", f"granted {second.pid}"]


def test_a_job_finishes_with_its_lock_while_the_applications_own_scheduler_waits(service: Service) -> None:
    instance = service.start("--spring.profiles.active=deployment", f"--palisade.endpoints={service.endpoints}")
    eventually("the job runs", lambda: service.find("job started"), 5 * PATIENCE)
    eventually("the application has started", lambda: service.find("Started Application"))
    instance.terminate()
    instance.wait(PATIENCE)
    assert service.find("job finished with fencing token")
    assert not service.find("LockLostException")
    assert not get(f"{service.cluster.urls[0]}/v1/locks?name=long")["holders"]


def test_the_endpoints_can_be_a_yaml_list(service: Service, tmp_path: Path) -> None:
    settings = tmp_path / "application.yaml"
    settings.write_text("palisade:\n  endpoints:\n" + "".join(f"    - {url}\n" for url in service.cluster.urls))
    instance = service.start("--spring.profiles.active=election", f"--spring.config.location={settings}")
    eventually("it leads or exits", lambda: service.find("granted ") or instance.poll() is not None, 5 * PATIENCE)
    assert service.find("granted ")
