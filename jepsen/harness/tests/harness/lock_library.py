#!/usr/bin/env python3
"""A small lock library for Redis, with its adapter. LIBRARY selects its behaviour:

    correct     renews automatically, waits, notices a lost lock, and gives up a lock that it cannot renew
    plain       is correct too, and has only a TTL
    connected   is correct too, and its locks last as long as their connection
    two-steps   checks the owner, and deletes the lock in a second round trip
    careless    stops renewing, oversleeps releases, and always believes that it holds its lock
    secretive   renews automatically without saying so, so its locks last as long as their process
    stuck       takes milliseconds for seconds in a renewal
    stuck-long  claims a fixed TTL of 10 s, but its locks last much longer
    misspelled  has an asynchronous adapter with a typing error
"""

import os
import socket
import threading
import time
import uuid
from typing import Any, Optional

from lock_adapter import Request, serve

LIBRARY = os.environ["LIBRARY"]
IF_OWNER = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call"


class Lock:
    def __init__(self, address: tuple[str, int], name: str) -> None:
        self.address, self.name, self.owner = address, name, uuid.uuid4().hex
        self.is_held = True

    def send(self, command: str) -> bool:
        with socket.create_connection(self.address, 10) as connection:
            connection.sendall(f"{command}\r\n".encode())
            return {"+OK": True, ":1": True, "$-1": False, ":0": False}[connection.makefile().readline().strip()]

    def expire(self, seconds: int) -> bool:
        return self.send(f"""EVAL "{IF_OWNER}('expire', KEYS[1], {seconds})" 1 {self.name} {self.owner}""")

    def release(self) -> None:
        self.is_held = False
        if LIBRARY != "two-steps":
            self.expire(0)
        elif self.expire(6):
            self.send(f"DEL {self.name}")

    def keep_alive(self, ttl: int) -> None:
        while self.is_held:
            time.sleep(ttl / 5)
            try:
                self.is_held = self.is_held and self.expire(ttl)
            except (OSError, KeyError):
                self.is_held = False
                self.expire(0)


def acquire(address: tuple[str, int], request: Request) -> Optional[Lock]:
    print("this line belongs in the client's log")
    lock, deadline = Lock(address, request.name), time.monotonic() + request.wait
    ttl = 1000 if LIBRARY == "stuck-long" else request.ttl
    while not lock.send(f"SET {lock.name} {lock.owner} NX EX {ttl}"):
        if time.monotonic() >= deadline:
            return None
        time.sleep(request.wait if LIBRARY == "careless" else 0.2)
    if LIBRARY in ("correct", "secretive"):
        threading.Thread(target=lock.keep_alive, args=[request.ttl], daemon=True).start()
    return lock


def acquire_connected(address: tuple[str, int], request: Request) -> Optional[socket.socket]:
    """The only subscriber of a channel holds the lock."""
    with socket.create_connection(address, 10) as connection, socket.create_connection(address, 10) as other:
        connection.sendall(f"SUBSCRIBE {request.name}\r\n".encode())
        assert connection.recv(100)
        other.sendall(f"PUBLISH {request.name} -\r\n".encode())
        return connection.dup() if other.recv(100) == b":1\r\n" else None


async def acquire_misspelled(address: Any, request: Request) -> Any:
    return address.lok(request.name)


serve(
    features=["wait", "auto-renew"] if LIBRARY in ("correct", "careless") else ["wait"] if LIBRARY == "stuck" else [],
    connect=lambda host, port: (host, port),
    acquire=acquire_misspelled if LIBRARY == "misspelled" else acquire_connected if LIBRARY == "connected" else acquire,
    release=lambda lock: lock.close() if LIBRARY == "connected" else lock.release(),
    faults=["clients", "pause"] + ([] if LIBRARY == "connected" else ["links", "kill", "restart"]),
    renew=(lambda lock, ttl: lock.expire(ttl * 1000)) if LIBRARY == "stuck" else None,
    fixed_ttl={"stuck-long": 10, "two-steps": 6}.get(LIBRARY),
    is_held=(lambda lock: lock.is_held) if LIBRARY in ("correct", "careless") else None,
)
