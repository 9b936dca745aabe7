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
from collections.abc import Callable
from functools import partial
from pathlib import Path

from client_program import ROOT
from machine import describe_machine
from server import measure_server
from systems import Systems
from users import measure_cycles, measure_failovers, measure_hand_offs

TEMPLATE = Path(__file__).with_name("page.md")
# Failovers come last, because they disturb the clusters.
PARTS = ("server", "cycles", "hand-offs", "failovers")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/speed/peers/run", description=__doc__)
    add = parser.add_argument
    add("programs", type=Path, help="the folder of palisaded and palisade")
    add("clients", nargs="*", metavar="NAME=COMMAND", help="the programs of Palisade's clients")
    add("--only", nargs="+", choices=PARTS, help="measure only these parts, and do not write the page")
    add("--beside", type=Path, metavar="FOLDER", help="in the part `server`, also print ratios to this palisaded")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--seconds", type=float, default=1.2, help="the length of one measurement of cycles (default: %(default)s)")
    add("--page", type=Path, default=ROOT / "docs/performance.md", help="where to write the page")
    arguments = parser.parse_args()
    if not arguments.clients and arguments.only != ["server"]:
        parser.error("these parts need Palisade's clients: run `tests/clients/test-clients peers FOLDER [OPTION...]`")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    # The user's own settings must not lead a client to another cluster.
    for name in [name for name in os.environ if name.startswith(("PALISADE_", "ETCD", "PG"))]:
        del os.environ[name]
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="palisade-peers-")))
        programs, clients = arguments.programs.resolve(), dict(text.split("=", 1) for text in arguments.clients)
        systems = Systems(stack, folder, programs, clients, arguments.rounds, arguments.seconds)
        figures = {} if arguments.only else describe_machine(programs, folder)
        measurements: list[Callable[[Systems], dict[str, str]]] = [
            partial(measure_server, beside=arguments.beside),
            measure_cycles,
            measure_hand_offs,
            measure_failovers,
        ]
        for part, measure in zip(PARTS, measurements, strict=True):
            if part in (arguments.only or PARTS):
                print(f"{part}:", flush=True)
                figures |= measure(systems)
    if not arguments.only:
        page = TEMPLATE.read_text().format(**figures, rounds=arguments.rounds, seconds=arguments.seconds)
        arguments.page.write_text(page)


if __name__ == "__main__":
    main()
