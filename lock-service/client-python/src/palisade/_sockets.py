"""Makes sure that a request is dead once its connection is closed.

After an ordinary close, the kernel goes on sending a request whose packets were lost. It could then arrive after a
newer one. A reset drops it. But the kernel sends the reset only when no process has the socket open any more.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import sys
from collections.abc import Callable

NO_LINGER = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)

# The identity of the last connection that had each file descriptor. By now, the descriptor may belong to another file.
_identities: dict[int, tuple[int, int]] = {}
_forks = 0


def open_socket(create: Callable[[], socket.socket]) -> socket.socket:
    """Lets a new TCP socket end with a reset, also if the process is killed or has forked children."""
    forks, opened = _forks, _reset_at_close(create())
    # A child may have a copy of which it does not know. Only once, so that a program that forks all the time connects.
    if _forks != forks:
        opened.close()
        opened = _reset_at_close(create())
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return opened


def shut_down(connected: socket.socket | None) -> None:
    """Ends a connection. Unlike `close`, this wakes the thread that reads."""
    if connected is not None:
        with contextlib.suppress(OSError):  # It is already closed.
            socket.socket.shutdown(connected, socket.SHUT_RDWR)  # The method of `SSLSocket` would turn encryption off.


def _reset_at_close(opened: socket.socket) -> socket.socket:
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
    if identity := _identify(opened.fileno()):
        _identities[opened.fileno()] = identity
    return opened


def _identify(descriptor: int) -> tuple[int, int] | None:
    """Returns None on systems whose sockets have no identity."""
    status = os.fstat(descriptor)
    return (status.st_dev, status.st_ino) if status.st_ino else None


def _note_fork() -> None:
    global _forks
    _forks += 1


def _close_copies() -> None:
    """Closes a forked child's copies of the connections. That sends nothing, because the parent has them open.

    The descriptors stay taken. The child's socket objects will close them, and must not hit a newer file then.
    """
    if not _identities:
        return
    nothing = os.open(os.devnull, os.O_RDWR)
    while _identities:
        descriptor, identity = _identities.popitem()
        with contextlib.suppress(OSError):
            if _identify(descriptor) == identity:
                os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_parent=_note_fork, after_in_child=_close_copies)
