"""Uses locks through the proxies of `servers.py`, with each client. `tests/clients/test-clients` starts this file."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from client_program import Program
from cluster import Cluster, eventually, get
from servers import API_KEY, Proxies, make_certificates, start_proxies

# A grant that is stuck at a frozen node keeps its lock idle for the TTL of 15 s, unless somebody notices.
LONGEST_GAP_MS = 10_000


@contextlib.contextmanager
def opened(command: str, **settings: Any) -> Iterator[Program]:
    # Clients must ignore these variables. Nothing listens on this port.
    nowhere = dict.fromkeys(["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"], "http://127.0.0.1:9")
    program = Program(command, NO_PROXY="", no_proxy="", **nowhere)
    try:
        answer = program.ask("open", **settings)
        assert "ok" in answer, answer
        yield program
    finally:
        program.end()
        program.close()


def succeeded(answer: dict[str, Any]) -> dict[str, Any]:
    assert "ok" in answer and answer["ok"]["calls"] > 0 and answer["ok"]["errors"] == 0, answer
    return dict(answer["ok"])


def list_locks(cluster: Cluster, prefix: str) -> list[dict[str, Any]]:
    return list(get(f"{cluster.urls[0]}/v1/locks?prefix={prefix}")["locks"])


def uses_locks(cluster: Cluster, command: str, **settings: Any) -> str:
    """The locks that the program believes to hold are those that the cluster knows, and waiters get their turn."""
    prefix = f"{os.urandom(4).hex()}/"
    with opened(command, **settings) as program:
        succeeded(program.ask("take", count=3, prefix=prefix, ttl_ms=60_000))
        assert [len(lock["holders"]) for lock in list_locks(cluster, prefix)] == [1, 1, 1]
        succeeded(program.ask("give_back"))
        eventually("the locks are free", lambda: not list_locks(cluster, prefix))
        result = succeeded(program.ask("tasks", workers=4, locks=1, prefix=prefix, ms=300))
    return f"{result['calls']} calls"


def runs_many_tasks(_cluster: Cluster, command: str, **settings: Any) -> str:
    """tinyproxy closes each connection after one response, without saying so."""
    with opened(command, **settings) as program:
        result = succeeded(program.ask("tasks", workers=100, locks=100, prefix=f"{os.urandom(4).hex()}/", ms=1_500))
    return f"{result['calls']} calls"


def waits_while_a_follower_is_frozen(cluster: Cluster, command: str, **settings: Any) -> str:
    prefix = f"{os.urandom(4).hex()}/"
    follower = (cluster.leader() + 1) % 3
    with opened(command, **settings) as program:
        succeeded(program.ask("tasks", workers=4, locks=4, prefix=prefix, ms=500))
        program.send("tasks", workers=50, locks=1, prefix=prefix, ms=5_000)
        until = time.monotonic() + 3
        eventually(
            "tasks wait",
            lambda: time.monotonic() > until or any(len(lock["queue"]) > 20 for lock in list_locks(cluster, prefix)),
        )
        cluster.processes[follower].send_signal(signal.SIGSTOP)
        try:
            result = succeeded(program.read_answer())
        finally:
            cluster.processes[follower].send_signal(signal.SIGCONT)
            cluster.wait_ready(follower)
    # `palisade` cannot tell the gaps between its processes.
    is_gap_known = result["longest_gap_ms"] != result["longest_ms"]
    assert not is_gap_known or result["longest_gap_ms"] < LONGEST_GAP_MS, result
    return f"{result['calls']} calls, longest gap {result['longest_gap_ms'] / 1000:.1f} s"


def run_cases(cluster: Cluster, folder: Path, proxies: Proxies, commands: dict[str, str], only: str) -> bool:
    """Prints a row for each case and client, and returns whether all have passed."""
    ca = {"ca": f"{folder}/ca.crt"}
    gateway = {"endpoints": proxies.gateway, "headers": {"X-Api-Key": API_KEY}, "path_prefix": "/team/locks", **ca}
    two_files = {"certificate": f"{folder}/client.crt", "key": f"{folder}/client.key"}
    one_file = {"certificate": f"{folder}/client.pem"}
    cases = [
        ("interim responses, gzip", uses_locks, {"endpoints": proxies.talkative}),
        ("a gateway", uses_locks, {**gateway, **two_files}),
        ("an egress proxy, http", uses_locks, {"endpoints": proxies.inner_http, "proxy": proxies.egress}),
        ("an egress proxy, 100 tasks", runs_many_tasks, {"endpoints": proxies.inner_http, "proxy": proxies.egress}),
        ("an egress proxy, https", uses_locks, {"endpoints": proxies.inner_https, "proxy": proxies.egress, **ca}),
        ("an egress proxy and a gateway", uses_locks, {**gateway, **one_file, "proxy": proxies.egress}),
        ("a frozen follower", waits_while_a_follower_is_frozen, {"endpoints": proxies.balancer, **ca}),
    ]
    assert any(only in case for case, _, _ in cases), f"no case has {only!r} in its name"
    has_passed = True
    for case, test, settings in cases:
        for name, command in commands.items() if only in case else []:
            try:
                result = test(cluster, command, **settings)
            except AssertionError as error:
                result, has_passed = f"FAILED: {error!r}", False
            print(f"{case:30} {name:11} {result}", flush=True)
    return has_passed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", metavar="TEXT", default="", help="cases whose names contain it")
    parser.add_argument("commands", nargs="+", metavar="NAME=COMMAND")
    arguments = parser.parse_args()
    commands = dict(argument.split("=", 1) for argument in arguments.commands)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        make_certificates(folder)
        tls = ["--http-cert", f"{folder}/server.crt", "--http-key", f"{folder}/server.key"]
        cluster = Cluster(options=tls, real_time=True)
        with contextlib.closing(cluster), start_proxies(folder, cluster.urls) as proxies:
            sys.exit(0 if run_cases(cluster, folder, proxies, commands, arguments.only) else 1)


if __name__ == "__main__":
    main()
