"""Compares Palisade with PostgreSQL, etcd and ZooKeeper, three nodes each on this machine.

It prints each row. Only a run without `--only` and `--rows` also writes docs/performance.md.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from client_program import ROOT
from machine import describe_machine
from page import PASSAGES, fill, find
from server import measure_server
from systems import Systems
from users import measure_failovers, measure_hand_offs
from workloads import PEERS, ROWS, WORKLOADS, measure_workloads, select_rows

PAGE = ROOT / "docs/performance.md"
# Failovers come last, because they disturb the clusters.
PARTS = ("workloads", "server", "hand-offs", "failovers")
# The text for each placeholder of the page.
Figures = dict[str, str]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/benchmarks/peers/run", description=__doc__)
    add = parser.add_argument
    add("programs", type=Path, help="the folder of palisaded and palisade")
    add("--only", nargs="+", choices=PARTS, help="measure only these parts")
    rows = f"the interfaces are {', '.join(PEERS)}; the workloads are {', '.join(WORKLOADS)}"
    add(
        "--rows",
        nargs="+",
        metavar="INTERFACE/WORKLOAD",
        help=f"measure only these workloads, such as 'go/hot-*': {rows}",
    )
    add("--beside", type=Path, metavar="FOLDER", help="in the part `server`, also print ratios to this palisaded")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--seconds", type=float, default=2, help="the length of one measurement of cycles (default: %(default)s)")
    add("--page", type=Path, default=PAGE, help="where to write the page")
    arguments = parser.parse_args()
    for pattern in arguments.rows or []:
        if not select_rows([pattern]):
            parser.error(f"--rows: no row matches {pattern}: {rows}")
    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be above 0")
    if arguments.rows:
        arguments.only = ["workloads", *(arguments.only or [])]
    return arguments


def main() -> None:
    arguments, page = parse_arguments(), PAGE.read_text()
    for passage in PASSAGES:  # Fail before the measurements.
        find(passage, page)
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    # The user's own settings must not lead a client to another cluster.
    for name in [name for name in os.environ if name.startswith(("PALISADE_", "ETCD", "PG"))]:
        del os.environ[name]
    programs = arguments.programs.resolve()
    measurements: dict[str, Callable[[Systems], Figures]] = {
        "server": partial(measure_server, beside=arguments.beside),
        "workloads": partial(measure_workloads, rows=select_rows(arguments.rows) if arguments.rows else ROWS),
        "hand-offs": measure_hand_offs,
        "failovers": measure_failovers,
    }

    def measure(folder: Path, parent: Path, parts: Sequence[str]) -> Figures:
        figures: Figures = {}
        with contextlib.ExitStack() as stack:
            systems = Systems(stack, folder, parent, programs, arguments.rounds, arguments.seconds)
            for part in parts:
                if part in (arguments.only or PARTS):
                    print(f"{part}, with the data in {parent}:", flush=True)
                    figures |= measurements[part](systems)
        return figures

    with tempfile.TemporaryDirectory(prefix="palisade-peers-") as name:
        folder = Path(name)
        machine = {} if arguments.only else describe_machine(programs, folder)
        # The workloads leave many locks held, so they have their own clusters.
        on_disk = measure(folder, folder.parent, PARTS[:1]) | measure(folder, folder.parent, PARTS[1:])
        in_memory = measure(folder, Path("/dev/shm"), ["server"])
    if not arguments.only:
        # The last column is the ratio. Add the one without a disk.
        pairs = zip(on_disk["server_rows"].splitlines(), in_memory["server_rows"].splitlines(), strict=True)
        on_disk["server_rows"] = "\n".join(f"{row} {other.split(' | ')[-1]}" for row, other in pairs)
        settings = {"rounds": arguments.rounds, "seconds": arguments.seconds}
        arguments.page.write_text(fill(page, {**machine, **on_disk, **settings}))


if __name__ == "__main__":
    main()
