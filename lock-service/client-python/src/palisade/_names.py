"""Resolves the host names of nodes, and keeps their last addresses for the time when DNS fails."""

from __future__ import annotations

import _thread
import math
import os
import socket
from collections.abc import Awaitable, Callable
from typing import Any

from ._background import now

# The shortest time from the beginning of one lookup of a name to the next. One lookup can be a dozen DNS queries.
LOOKUP_INTERVAL = 1.0
# Until a lookup is this old, callers prefer its result to the last addresses.
PATIENCE = 0.1


class HostNames:
    """The hosts of one client."""

    def __init__(self, hosts: list[str]) -> None:
        self._names = {host: _Name(host) for host in hosts}

    async def resolve(self, host: str, limit: float, sleep: Callable[[float], Awaitable[None]]) -> list[Any]:
        """Returns addresses as `socket.getaddrinfo` does, with the port 0. Waits at most `limit` seconds."""
        # Look up the other hosts too. The client may first need them when DNS has already failed.
        for each, name in self._names.items():
            name.begin_lookup_if_due(is_needed=each == host)
        name, began = self._names[host], now()
        finished = name.finished
        until = min(name.began_at + PATIENCE, began + limit / 2) if name.addresses else began + limit
        # Poll, because an exception from a signal handler could leave the mutex of an event locked.
        while name.is_pending() and name.finished == finished and now() < until:
            await sleep(min(0.0005 + (now() - began) / 4, 0.02))
        if name.addresses:
            return name.addresses
        raise OSError(name.failure) if name.failure else socket.timeout(f"no address within {limit:.1f} s")


class _Name:
    """One host. Only the thread of a lookup takes the mutex, and it never waits for it."""

    def __init__(self, host: str) -> None:
        self._host = host
        # The result of the last lookup that succeeded, and the error of the last one that failed.
        self.addresses: list[Any] = []
        self.failure = ""
        # How many lookups have finished.
        self.finished = 0
        self.began_at = self._ended_at = -math.inf
        self._process, self._running = os.getpid(), _thread.allocate_lock()
        try:
            self.addresses = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        except (OSError, UnicodeError):
            self._is_ip_address = False
        else:
            self._is_ip_address = True

    def is_pending(self) -> bool:
        return self._ended_at < self.began_at

    def begin_lookup_if_due(self, is_needed: bool) -> None:
        if self._process != os.getpid():  # A forked child does not have the thread of its parent's lookup.
            self.began_at, self._running, self._process = -math.inf, _thread.allocate_lock(), os.getpid()
        if self._is_ip_address or self._running.locked() or now() < self.began_at + LOOKUP_INTERVAL:
            return
        self.began_at = now()
        try:
            # Nobody has to wait for this thread, because a name server may hang for minutes.
            _thread.start_new_thread(self._look_up, ())
        except RuntimeError:  # Python is shutting down. A lookup that hangs would delay the exit, so avoid it.
            if is_needed and not self.addresses:
                self._look_up()
            else:
                self.began_at = -math.inf

    def _look_up(self) -> None:
        if not self._running.acquire(blocking=False):
            return  # Two callers have started a thread at the same moment.
        try:
            self.addresses = socket.getaddrinfo(self._host, 0, type=socket.SOCK_STREAM)
        except OSError as error:
            self.failure = str(error)
        except UnicodeError:
            self.failure = f"{self._host!r} is not a host name"
        finally:
            self._ended_at = now()
            self.finished += 1
            self._running.release()
