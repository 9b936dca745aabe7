"""Compares Palisade with PostgreSQL and etcd, three nodes each on this machine, and writes docs/performance.md.

`make bench-peers` calls this through tests/clients/test-clients, which builds the programs of Palisade's clients.
`--only server` does not need them.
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
from users import measure_cycles, measure_failovers, measure_hand_offs

PAGE = ROOT / "docs/performance.md"
# Failovers come last, because they disturb the clusters.
PARTS = ("server", "cycles", "hand-offs", "failovers")
# The text for each placeholder of the page.
Figures = dict[str, str]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/benchmarks/peers/run", description=__doc__)
    add = parser.add_argument
    add("programs", type=Path, help="the folder of palisaded and palisade")
    add("clients", nargs="*", metavar="NAME=COMMAND", help="the programs of Palisade's clients")
    add("--only", nargs="+", choices=PARTS, help="measure only these parts, and do not write the page")
    add("--beside", type=Path, metavar="FOLDER", help="in the part `server`, also print ratios to this palisaded")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--seconds", type=float, default=5, help="the length of one measurement of cycles (default: %(default)s)")
    add("--page", type=Path, default=PAGE, help="where to write the page")
    arguments = parser.parse_args()
    if not arguments.clients and arguments.only != ["server"]:
        parser.error("these parts need Palisade's clients: run `tests/clients/test-clients peers FOLDER [OPTION...]`")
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
    programs, clients = arguments.programs.resolve(), dict(text.split("=", 1) for text in arguments.clients)
    measurements: dict[str, Callable[[Systems], Figures]] = {
        "server": partial(measure_server, beside=arguments.beside),
        "cycles": measure_cycles,
        "hand-offs": measure_hand_offs,
        "failovers": measure_failovers,
    }

    def measure(folder: Path, parent: Path, parts: Sequence[str]) -> Figures:
        figures: Figures = {}
        with contextlib.ExitStack() as stack:
            systems = Systems(stack, folder, parent, programs, clients, arguments.rounds, arguments.seconds)
            for part in parts:
                if part in (arguments.only or PARTS):
                    print(f"{part}, with the data in {parent}:", flush=True)
                    figures |= measurements[part](systems)
        return figures

    with tempfile.TemporaryDirectory(prefix="palisade-peers-") as name:
        folder = Path(name)
        machine = {} if arguments.only else describe_machine(programs, folder)
        on_disk = measure(folder, folder.parent, PARTS)
        in_memory = measure(folder, Path("/dev/shm"), ("server", "cycles"))
    if not arguments.only:
        # The last column of these tables is the ratio. Add the one without a disk.
        for table in ("server_rows", "cycle_rows"):
            pairs = zip(on_disk[table].splitlines(), in_memory[table].splitlines(), strict=True)
            on_disk[table] = "\n".join(f"{row} {other.split(' | ')[-1]}" for row, other in pairs)
        settings = {"rounds": arguments.rounds, "seconds": arguments.seconds}
        arguments.page.write_text(fill(page, {**machine, **on_disk, **settings}))


if __name__ == "__main__":
    main()
