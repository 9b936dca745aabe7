"""Compares the Python client with that of an earlier commit, in alternating rounds. Prints ratios of new to old.

    $(scripts/python-client-env) tests/benchmarks/python_client.py COMMIT

It uses the cluster of PALISADE_ENDPOINTS, or of your login.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT, SOURCES = Path(__file__).resolve().parents[2], "lock-service/client-python/src"
ROUNDS, SECONDS = 5, 2
FIGURES = (
    "CPU time until the first lock, ms",
    "CPU time of a cycle in one thread, ms",
    "CPU time of a cycle in 16 threads, ms",
    "cycles a second of 4 threads with one lock",
)


def measure() -> None:
    """Prints the `FIGURES` of the client in PYTHONPATH."""
    import palisade

    def count_cycles(name: str, seconds: float = SECONDS) -> int:
        count, until = 0, time.monotonic() + seconds
        while not count or time.monotonic() < until:
            with client.lock(f"benchmark/{name}"):
                count += 1
        return count

    def run_threads(names: list[str]) -> int:
        with ThreadPoolExecutor(len(names)) as pool:
            return sum(pool.map(count_cycles, names))

    client = palisade.Client()
    count_cycles("first", 0)
    print(time.process_time() * 1000)
    count_cycles("finds-the-leader", 0.3)
    for threads in (1, 16):
        began, cycles = time.process_time(), run_threads(list(map(str, range(threads))))
        print((time.process_time() - began) * 1000 / cycles)
    print(run_threads(["contended"] * 4) / SECONDS)


def run_round(sources: Path) -> list[float]:
    environment = {**os.environ, "PYTHONPATH": str(sources)}
    return list(map(float, subprocess.check_output([sys.executable, __file__, "--measure"], env=environment).split()))


def compare(commit: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        archive = subprocess.check_output(["git", "archive", commit, SOURCES], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        rounds = [(run_round(Path(folder, SOURCES)), run_round(ROOT / SOURCES)) for _ in range(ROUNDS)]
    for index, name in enumerate(FIGURES):
        old, new = (statistics.median(pair[side][index] for pair in rounds) for side in (0, 1))
        ratios = sorted(after[index] / before[index] for before, after in rounds)
        print(f"{name}: {old:.2f} and {new:.2f}, {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if sys.argv[1] == "--measure":
        measure()
    else:
        compare(sys.argv[1])
