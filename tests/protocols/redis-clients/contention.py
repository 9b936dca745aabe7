"""Lets several workers compete for one lock while a node is killed, and finds holds that overlap.

A worker is a process that tries to acquire the lock again and again. Before each release it appends a line to the file
`$HOLDS`: its name, when it asked for the lock, when it got the lock, and the present time. Times are seconds of the
machine's monotonic clock. The lock's TTL is `$TTL` seconds.
"""

import itertools
import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cluster import eventually, get
from servers import Palisade

HERE = Path(__file__).parent
WORKERS = 3
HOLDS_PER_PHASE = 10

Command = Sequence[str | Path]


@dataclass(frozen=True)
class Hold:
    worker: str
    asked: float
    began: float
    ended: float


class Holds:
    def __init__(self, folder: Path, ttl_seconds: int = 5) -> None:
        self.file = folder / "holds"
        self.file.touch()
        self.ttl_seconds = ttl_seconds

    def read(self) -> list[Hold]:
        """A slow worker can outlast its lock. So a hold counts only for as long as the TTL protects it."""
        holds = []
        for line in self.file.read_text().split("\n")[:-1]:
            worker, *times = line.split()
            asked, began, ended = map(float, times)
            holds.append(Hold(worker, asked, began, min(ended, asked + self.ttl_seconds)))
        return [hold for hold in holds if hold.began < hold.ended]

    def wait_for_progress(self, what: str) -> None:
        """Each further hold has a deadline of its own, because the machine can be slow."""
        start = time.monotonic()

        def holders() -> list[str]:
            return [hold.worker for hold in self.read() if hold.asked > start]

        for count in range(HOLDS_PER_PHASE):
            eventually(f"a worker gets the lock {what}", lambda count=count: len(holders()) > count)
        eventually(f"all workers get the lock {what}", lambda: len(set(holders())) >= WORKERS)


def overlaps(holds: list[Hold]) -> list[tuple[Hold, Hold]]:
    in_order = sorted(holds, key=lambda hold: hold.began)
    return [(one, next_one) for one, next_one in itertools.pairwise(in_order) if next_one.began < one.ended]


@contextmanager
def workers(holds: Holds, commands: Sequence[Command]) -> Iterator[None]:
    environment = {**os.environ, "HOLDS": str(holds.file), "TTL": str(holds.ttl_seconds)}
    processes = [subprocess.Popen(command, env=environment) for command in commands]
    try:
        yield
        assert [process.poll() for process in processes] == [None] * len(processes), "a worker has ended"
    finally:
        for process in processes:
            process.kill()
            process.wait()


def url_of_all_nodes(cluster: Palisade, database: int = 0) -> str:
    """The name `palisade` has the addresses of all nodes; see tests/protocols/redis-clients/test-redis-clients."""
    return f"redis://palisade:{cluster.port}/{database}"


def make_leader(cluster: Palisade, number: int) -> None:
    name, url = f"n{number}", cluster.urls[number]

    def transfer() -> bool:
        if cluster.leader() == number:
            return True
        members = get(f"{url}/v1/cluster")["members"]
        body = json.dumps({"to_node_id": next(it["node_id"] for it in members if it["name"] == name)}).encode()
        request = urllib.request.Request(f"{url}/v1/cluster/transfer", body, {"content-type": "application/json"})
        urllib.request.urlopen(request, timeout=10).close()
        return False

    eventually(f"{name} is the leader", transfer)


def check_one_holder(cluster: Palisade, holds: Holds, command: Command) -> None:
    """Kills the leader, which is also the first address of the name `palisade`."""
    make_leader(cluster, 0)
    with workers(holds, [command] * WORKERS):
        holds.wait_for_progress("at first")
        cluster.kill(0)
        holds.wait_for_progress("after the leader was killed")
    assert overlaps(holds.read()) == []


def check_databases_are_apart(cluster: Palisade, folder: Path, command: Command) -> None:
    """Runs an app in database 1 and an app in database 2. Their locks have the same name."""
    apps = []
    for database in [1, 2]:
        (folder / f"app-{database}").mkdir()
        holds = Holds(folder / f"app-{database}")
        apps.append((holds, [[*command, url_of_all_nodes(cluster, database)]] * WORKERS))
    (first, _), (second, _) = apps
    with workers(*apps[0]), workers(*apps[1]):
        first.wait_for_progress("in database 1")
        second.wait_for_progress("in database 2")
        # This also shows that `overlaps` finds two holders.
        eventually("the apps hold their locks at the same time", lambda: overlaps(first.read() + second.read()))
    assert overlaps(first.read()) == overlaps(second.read()) == []
