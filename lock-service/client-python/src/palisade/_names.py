"""Resolves the host names of nodes or of a proxy, and keeps their last addresses for the time when DNS fails."""

from __future__ import annotations

import _thread
import math
import os
import socket
from collections.abc import Callable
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

    def look_up(self, host: str, limit: float, has_all_failed: Callable[[], bool]) -> Lookup | None:
        """Begins to resolve a name, for a caller that waits at most `limit` seconds. An IP address needs no lookup.

        has_all_failed: whether no node works at its last address.
        """
        # Look up the other hosts too. The client may first need them when DNS has already failed.
        for each, name in self._names.items():
            if not name.is_ip_address:
                name.begin_lookup_if_due(is_needed=each == host and (has_all_failed() or not name.addresses))
        return None if self._names[host].is_ip_address else Lookup(self._names[host], limit)


class Lookup:
    """One caller's wait for a name. It polls, because a signal handler's exception could leave an event locked."""

    def __init__(self, name: _Name, limit: float) -> None:
        self._name, self._limit, self._began, self._finished = name, limit, now(), name.finished
        self._until = min(name.began_at + PATIENCE, self._began + limit / 2) if name.addresses else self._began + limit

    def pause(self) -> float:
        """Returns how long to sleep before asking again, or 0 if the wait is over."""
        if self._name.is_pending() and self._name.finished == self._finished and now() < self._until:
            return min(0.0005 + (now() - self._began) / 4, 0.02)
        return 0.0

    def addresses(self) -> list[str]:
        """Returns the newest IP addresses, or raises `LookupError`."""
        if not self._name.addresses:
            raise LookupError(self._name.failure or f"no address within {self._limit:.1f} s")
        return self._name.addresses


class _Name:
    """One host. Only the thread of a lookup takes the mutex, and it never waits for it."""

    def __init__(self, host: str) -> None:
        self._host = host
        # The result of the last lookup that succeeded, and the error of the last one that failed.
        self.addresses: list[str] = []
        self.failure = ""
        # How many lookups have finished.
        self.finished = 0
        self.began_at = self._ended_at = -math.inf
        self._process, self._running = os.getpid(), _thread.allocate_lock()
        try:
            self.addresses = _ips(socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST))
        except OSError, UnicodeError:
            self.is_ip_address = False
        else:
            self.is_ip_address = True

    def is_pending(self) -> bool:
        return self._ended_at < self.began_at

    def begin_lookup_if_due(self, is_needed: bool) -> None:
        if self._process != os.getpid():  # A forked child does not have the thread of its parent's lookup.
            self.began_at, self._running, self._process = -math.inf, _thread.allocate_lock(), os.getpid()
        if self._running.locked() or now() < self.began_at + LOOKUP_INTERVAL:
            return
        self.began_at = now()
        try:
            # Nobody has to wait for this thread, because a name server may hang for minutes.
            _thread.start_new_thread(self._look_up, ())
        except RuntimeError:  # Python exits, or is at its limit of threads. Risk a lookup that hangs only if need be.
            if is_needed:
                self._look_up()
            else:
                self.began_at = -math.inf

    def _look_up(self) -> None:
        if not self._running.acquire(blocking=False):
            return  # Two callers have started a thread at the same moment.
        try:
            self.addresses = _ips(socket.getaddrinfo(self._host, 0, type=socket.SOCK_STREAM))
        except OSError as error:
            self.failure = str(error)
        except UnicodeError:
            self.failure = f"{self._host!r} is not a host name"
        finally:
            self._ended_at = now()
            self.finished += 1
            self._running.release()


def _ips(found: list[Any]) -> list[str]:
    return [f"{ip}%{rest[1]}" if rest[1:] and rest[1] else ip for *_, (ip, _, *rest) in found]
