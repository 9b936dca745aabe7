#!/usr/bin/env python3
"""A small lock library for Redis, with its adapter. LIBRARY selects its behaviour:

    correct     renews automatically, waits, and notices a lost lock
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

    def keep_alive(self, ttl: int) -> None:
        while self.is_held:
            time.sleep(ttl / 5)
            self.is_held = self.expire(ttl)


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


async def acquire_misspelled(address: Any, request: Request) -> Any:
    return address.lok(request.name)


serve(
    features=["wait", "auto-renew"] if LIBRARY in ("correct", "careless") else [],
    connect=lambda host, port: (host, port),
    acquire=acquire_misspelled if LIBRARY == "misspelled" else acquire,
    release=lambda lock: lock.expire(0),
    renew=(lambda lock, ttl: lock.expire(ttl * 1000)) if LIBRARY == "stuck" else None,
    fixed_ttl=10 if LIBRARY == "stuck-long" else None,
    is_held=(lambda lock: lock.is_held) if LIBRARY in ("correct", "careless") else None,
)
