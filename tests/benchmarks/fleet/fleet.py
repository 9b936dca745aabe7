"""Finds the largest fleet of holders and standbys that loses no lock when the leader fails, for Palisade and etcd.

Each client has its own TLS connections and a TTL of 15 s. The system `palisade` has the Go client, and `light` a
cheaper imitation of it, for large fleets. A CPU limit saturates the nodes before the load generator.
CPU use is printed in percent of one core.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from client_program import ROOT
from etcd_cluster import GO_SOURCES
from figures import alternate
from measured_cluster import System
from trial import FAULTS, WINDOW_SECONDS, Fleet, Limits, Trial

FLEETS = [Fleet(holders, 2 * holders) for holders in (125, 250, 500, 750, 1000, 1500, 2000)]


def parse_fleet(text: str) -> Fleet:
    holders, _, standbys = text.partition("+")
    if not (holders.isdecimal() and standbys.isdecimal() and int(holders) > 0):
        raise argparse.ArgumentTypeError(f"expected HOLDERS+STANDBYS with at least one holder, not {text!r}")
    return Fleet(int(holders), int(standbys))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/benchmarks/fleet/run", description=__doc__)
    add = parser.add_argument
    add("binaries", type=Path, help="the directory of palisaded")
    add("--systems", nargs="+", choices=("palisade", "light", "etcd"), default=("palisade", "etcd"))
    add("--fleets", nargs="+", type=parse_fleet, default=FLEETS, metavar="HOLDERS+STANDBYS", help="smallest first")
    add("--faults", nargs="*", choices=FAULTS, default=list(FAULTS), help="without values, measure only at rest")
    add("--cores", type=float, default=0.2, help="the CPU limit of each node (default: %(default)s)")
    add("--start-rate", type=int, default=40, help="how many clients start per second (default: %(default)s)")
    add("--rounds", type=int, default=1, help="a fleet must survive all of them (default: %(default)s)")
    add("--source", type=Path, default=ROOT, help="use the Go client of this checkout, to measure another version")
    add("--keep", type=Path, metavar="DIRECTORY", help="keep the logs and data there")
    arguments = parser.parse_args()
    if not (arguments.binaries / "palisaded").is_file():
        parser.error(f"binaries: {arguments.binaries} has no palisaded")
    if arguments.cores < 0.05:
        parser.error("--cores must be at least 0.05")
    if min(arguments.rounds, arguments.start_rate) < 1:
        parser.error("--rounds and --start-rate must be at least 1")
    return arguments


def build_generator(name: str, source: Path, directory: Path) -> Path:
    sources = Path(__file__).with_name("generator")
    files = [sources / "main.go", *sources.glob(f"{name}*.go")]
    variables = {"GO111MODULE": "off", "GOPATH": str(GO_SOURCES)} if name == "etcd" else {}
    command = ["go", "build", "-o", str(directory / name), *map(str, files)]
    subprocess.run(command, cwd=source / "lock-service/client-go", env=os.environ | variables, check=True)
    return directory / name


def run_trial(system: System, fleet: Fleet, faults: list[str], limits: Limits, parent: Path) -> list[str]:
    """Returns the stages that the fleet survives: `rest`, and the faults before the first lost lock."""
    print(f"{system.name}, {fleet.holders} holders and {fleet.standbys} standbys:", flush=True)
    survived: list[str] = []
    with contextlib.ExitStack() as stack:
        trial = Trial(stack, system, fleet, Path(tempfile.mkdtemp(prefix=f"{system.name}-", dir=parent)), limits)
        for stage in ["rest", *faults]:
            if stage == "rest":
                before, load, after = trial.cluster.totals(), trial.measure(windows=3), trial.cluster.totals()
                nodes = sorted(((cpu, trial.cluster.memory_mib(it)) for it, cpu in load.nodes.items()), reverse=True)
                print("  nodes at rest:", "; ".join(f"{cpu:.1f}%, {mib:.0f} MiB" for cpu, mib in nodes))
                print(f"    generator {load.generator:.0f}%")
                print(f"    {load.open_connections} connections, {load.new_connections} new ones")
                for name in before if after else ():
                    print(f"    {(after[name] - before[name]) / 3 / WINDOW_SECONDS:.0f} {name} per second")
            else:
                loads = trial.fail_leader(stage)
                print(f"  {stage}, in windows of {WINDOW_SECONDS} s:")
                print("    busiest node   ", *(f"{max(it.nodes.values()):5.0f}%" for it in loads))
                print("    generator      ", *(f"{it.generator:5.0f}%" for it in loads))
                print("    new connections", *(f"{it.new_connections:6}" for it in loads))
                print("    all connections", *(f"{it.open_connections:6}" for it in loads))
            lost, counts = trial.lost_locks(), trial.counts()
            print(f"    {lost} locks lost, {trial.held_locks()} held now, {counts['failed']} acquires failed")
            if retries := [f"{count} {event}" for event, count in counts.items() if event.startswith("retried")]:
                print("    so far,", ", ".join(retries))
            sys.stdout.flush()
            if lost:
                break
            survived.append(stage)
    return survived


def main() -> None:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with tempfile.TemporaryDirectory(prefix="palisade-fleet-") as temporary:
        directory, palisaded = (arguments.keep or Path(temporary)).resolve(), arguments.binaries.resolve() / "palisaded"
        systems = [System(it, build_generator(it, arguments.source, directory), palisaded) for it in arguments.systems]
        limits = Limits(arguments.cores, arguments.start_rate)
        largest = {it.name: dict.fromkeys(["rest", *arguments.faults], 0) for it in systems}
        # The stages that each system has survived with all smaller fleets.
        stages = {name: list(sizes) for name, sizes in largest.items()}
        for fleet in arguments.fleets:
            trials = {
                it.name: partial(run_trial, it, fleet, stages[it.name][1:], limits, directory)
                for it in systems
                if stages[it.name]
            }
            for name, rounds in alternate(arguments.rounds, trials).items():
                stages[name] = min(rounds, key=len)
                largest[name].update(dict.fromkeys(stages[name], sum(fleet)))
    print("The most clients with which no lock was lost, up to and including each stage:")
    for name, sizes in largest.items():
        print(f"  {name}:", ", ".join(f"{stage} {size}" for stage, size in sizes.items()))


if __name__ == "__main__":
    main()
