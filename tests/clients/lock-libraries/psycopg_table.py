"""Acquires rows of a table of leases with psycopg, on requests in JSON lines. See jepsen/harness/src/clients/README.md.

tests/benchmarks/peers/postgres.py creates the table. With `poll_ms`, `lock` tries again at this interval.
"""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

ACQUIRE = """UPDATE locks SET token = token + 1, expires = now() + interval '15 s'
    WHERE name = %s AND expires < now() RETURNING token"""
RELEASE = "UPDATE locks SET expires = '-infinity' WHERE name = %s AND token = %s"


class Worker:
    """Has its own connection, and holds one lock at a time."""

    def __init__(self, url: str) -> None:
        self.cursor = psycopg.connect(url, autocommit=True, prepare_threshold=0).cursor()

    def lock(self, name: str, poll_ms: int = 0) -> None:
        while not (row := self.cursor.execute(ACQUIRE, (name,)).fetchone()):
            assert poll_ms, f"{name} is taken"
            time.sleep(poll_ms / 1000)
        self.hold = (name, row[0])

    def unlock(self) -> None:
        released = self.cursor.execute(RELEASE, self.hold).rowcount
        assert released == 1, f"{self.hold} was lost"


def count_cycles(workers: list[Worker], ms: int) -> int:
    until = time.monotonic() + ms / 1000

    def work(number: int) -> int:
        count = 0
        while time.monotonic() < until:
            workers[number].lock(str(number))
            workers[number].unlock()
            count += 1
        return count

    with ThreadPoolExecutor(len(workers)) as threads:
        return sum(threads.map(work, range(len(workers))))


def main() -> None:
    for line in sys.stdin:
        request, result = json.loads(line), {}
        if request["f"] == "open":
            url = request["endpoints"]
            workers = [Worker(url)]
        elif request["f"] == "lock":
            workers[0].lock(request["name"], request["poll_ms"])
        elif request["f"] == "unlock":
            workers[0].unlock()
        else:
            workers += [Worker(url) for _ in range(len(workers), request["workers"])]
            result["cycles"] = count_cycles(workers[: request["workers"]], request["ms"])
        print(json.dumps({"id": request["id"], "ok": result}), flush=True)


if __name__ == "__main__":
    main()
