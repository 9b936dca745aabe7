"""Limits the CPU time of a process with a cgroup, as a container runtime does."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
# Shorter than a heartbeat interval, so that a throttled node is slow rather than paused.
PERIOD_US = 20_000


@contextlib.contextmanager
def cpu_limit(cores: float) -> Iterator[list[str]]:
    """Yields a prefix for commands. Up to the limit, they take precedence over the machine's other processes."""
    quota_us = round(cores * PERIOD_US)
    settings: dict[str, object]
    if (ROOT / "cgroup.controllers").exists():
        parent, settings = ROOT, {"cpu.max": f"{quota_us} {PERIOD_US}", "cpu.weight": 10_000}
    else:
        parent = ROOT / "cpu"
        settings = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota_us, "cpu.shares": 102_400}
    group = Path(tempfile.mkdtemp(prefix="palisade-fleet-", dir=parent))
    try:
        for name, value in settings.items():
            (group / name).write_text(str(value))
        yield ["setpriv", "--pdeathsig=KILL", "sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()
