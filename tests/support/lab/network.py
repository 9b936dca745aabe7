"""Machines, which are network namespaces on one switch, and their firewalls. Needs root."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cluster import lay_cables

MACHINES = [f"10.0.0.{number}" for number in range(1, 8)]
# The address of the test itself, and of its commands.
OPERATOR = "10.0.0.254"
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000


@contextlib.contextmanager
def machines() -> Iterator[None]:
    """Moves this thread to a new network with `MACHINES`, and hides its future mounts from other processes."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    subprocess.run("mount --make-rprivate / && ip link set lo up", shell=True, check=True)
    lay_cables(MACHINES)
    try:
        yield
    finally:
        # Only the mounts in this directory keep the namespaces alive.
        subprocess.run(["umount", "--lazy", "/run"], check=True)


def on(host: str) -> str:
    """Returns the prefix that runs a command on the machine with this address."""
    return f"ip netns exec n{MACHINES.index(host)}" if host in MACHINES else ""


def add_firewall_rule(host: str, rule: str, hook: str = "input") -> None:
    table = f"table inet faults {{ chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}; }}"
    subprocess.run([*on(host).split(), "nft", table], check=True)


def clear_firewall(host: str) -> None:
    subprocess.run([*on(host).split(), "nft", "delete table inet faults"], check=True)


@contextlib.contextmanager
def mounted(target: Path, *arguments: str | Path) -> Iterator[None]:
    subprocess.run(["mount", *arguments, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", target], check=True)


def replaced(system_file: str, file: Path) -> contextlib.AbstractContextManager[None]:
    """Shows `file` in place of a file such as /etc/hosts. The test must have its own mount namespace."""
    # With systemd-resolved, /etc/resolv.conf is a link into /run, which `lay_cables` has emptied.
    target = Path(system_file).resolve()
    if not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    return mounted(target, "--bind", file)
