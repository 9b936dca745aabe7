"""Describes the machine and the versions of the programs, for passages.md."""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path

from figures import median
from libraries import WORKERS

# Each placeholder, with the shell command that prints its value.
FACTS = {
    "date": "date +%F",
    "processors": "nproc",
    "model": "sed -n 's/^model name.*: //p' /proc/cpuinfo | uniq",
    "memory": "awk '/^MemTotal/ {printf \"%.0f\", $2 / 2^20}' /proc/meminfo",
    "kernel": "uname -r",
    "filesystem": "findmnt --noheadings --output FSTYPE --target . | tail -1",
    "palisade_version": "\"$PROGRAMS/palisaded\" --version | cut -d ' ' -f 2-",
    "etcd_version": "etcd --version | awk 'NR == 1 {print $NF}'",
    "etcd_client_version": f"go -C '{WORKERS}/go' list -m -f '{{{{slice .Version 1}}}}' go.etcd.io/etcd/client/v3",
    "zookeeper_version": "basename ${CLASSPATH%/*}/zookeeper-[0-9]*.jar .jar | cut -d - -f 2",
    "curator_version": "basename ${CLASSPATH%/*}/curator-recipes-*.jar .jar | cut -d - -f 3",
    "redis_py_version": "python3 -c 'import redis; print(redis.__version__)'",
    "postgres_version": "postgres --version | cut -d ' ' -f 3",
    "psycopg_version": "python3 -c 'import psycopg; print(psycopg.__version__)'",
    "pg_version": "node --print 'require(\"pg/package.json\").version'",
}
BUILDS = {"dist": "the package", "release": "the build of `make run` (`PROGRAMS=target/release`)"}


def describe_machine(programs: Path, folder: Path) -> dict[str, str]:
    """`folder` is on the disk that the nodes use."""
    facts = {"sync_ms": time_syncs(folder / "syncs"), "build": BUILDS.get(programs.name, "a build of your own")}
    for name, command in FACTS.items():
        shell = ["env", f"PROGRAMS={programs}", "bash", "-o", "pipefail", "-c", command]
        facts[name] = subprocess.check_output(shell, cwd=folder, text=True).strip()
    assert facts["filesystem"] != "tmpfs", "TMPDIR must be on a disk"
    return facts


def time_syncs(path: Path) -> str:
    """The median time of an append with a sync, in ms."""
    times = []
    with path.open("wb", buffering=0) as file:
        for _ in range(101):
            began = time.monotonic()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            times.append((time.monotonic() - began) * 1000)
    return median(times)
