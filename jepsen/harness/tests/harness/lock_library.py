#!/usr/bin/env python3
"""A small lock library for Redis, with its adapter. LIBRARY selects its behaviour:

    correct     renews automatically, waits, notices a lost lock, and gives up a lock that it cannot renew
    plain       is correct too, and has only a TTL
    connected   is correct too, and its locks last as long as their connection
    multiplexed is like `correct`, but has one connection, and notices a lost request only after its timeout of 10 s
    subscribing is correct too, and its waiters sleep until a release is published, or until the holder's TTL expires
    slow        is like `plain`, but each process needs 3 s to connect, and no lock is granted in the first 25 s
    inaccurate  is like `plain`, but reports a random `was_held`
    two-steps   checks the owner, and deletes the lock in a second round trip
    careless    stops renewing, oversleeps releases, and always believes that it holds its lock
    secretive   renews automatically without saying so, so its locks last as long as their process
    stuck       takes milliseconds for seconds in a renewal
    adding      adds a whole TTL in each renewal
    stuck-long  claims a fixed TTL of 10 s, but its locks last much longer
    rejecting   never grants a lock
    misspelled  has an asynchronous adapter with a typing error
"""

import contextlib
import os
import random
import socket
import threading
import time
import uuid
from typing import Any

import lock_adapter
from lock_adapter import Request, serve

LIBRARY = os.environ["LIBRARY"]
IF_OWNER = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call"
RENEWS_ITSELF = LIBRARY in ("correct", "multiplexed")
TIMEOUT = 10
shared_connection: list[socket.socket] = []
sending = threading.Lock()


def exchange(connection: socket.socket, command: str) -> int:
    connection.sendall(f"{command}\r\n".encode())
    reply = connection.makefile().readline().strip()
    return int(reply[1:]) if reply.startswith(":") else {"+OK": 1, "$-1": 0}[reply]


def send_multiplexed(address: tuple[str, int], command: str) -> int:
    deadline = time.monotonic() + TIMEOUT
    with sending:
        try:
            shared_connection[:] = shared_connection or [socket.create_connection(address, TIMEOUT)]
            return exchange(shared_connection[0], command)
        except (OSError, KeyError):
            shared_connection.clear()
    time.sleep(max(0, deadline - time.monotonic()))
    raise TimeoutError


class Lock:
    def __init__(self, address: tuple[str, int], name: str) -> None:
        self.address, self.name, self.owner = address, name, uuid.uuid4().hex
        self.is_held = True

    def send(self, command: str) -> int:
        if LIBRARY == "multiplexed":
            return send_multiplexed(self.address, command)
        with socket.create_connection(self.address, TIMEOUT) as connection:
            return exchange(connection, command)

    def take(self, ttl: int) -> int:
        return self.send(f"SET {self.name} {self.owner} NX EX {ttl}")

    def expire(self, seconds: int) -> bool:
        return self.send(f"""EVAL "{IF_OWNER}('expire', KEYS[1], {seconds})" 1 {self.name} {self.owner}""") == 1

    def release(self) -> None:
        self.is_held = False
        if LIBRARY != "two-steps":
            self.expire(0)
        elif self.expire(6):
            self.send(f"DEL {self.name}")
        if LIBRARY == "subscribing":
            self.send(f"PUBLISH {self.name} -")

    def keep_alive(self, ttl: int) -> None:
        while self.is_held:
            time.sleep(ttl / 5)
            try:
                self.is_held = self.is_held and self.expire(ttl)
            except (OSError, KeyError):
                self.is_held = False
                self.expire(0)


def acquire(address: tuple[str, int], request: Request) -> Lock | None:
    print("this line belongs in the client's log")
    lock, deadline = Lock(address, request.name), time.monotonic() + request.wait
    ttl = 1000 if LIBRARY == "stuck-long" else request.ttl
    if LIBRARY == "slow" and lock.send("SETNX started 1"):
        lock.send("SET cold 1 EX 25")
    if LIBRARY == "rejecting" or (LIBRARY == "slow" and lock.send("EXISTS cold")):
        return None
    while not lock.take(ttl):
        if time.monotonic() >= deadline:
            return None
        time.sleep(request.wait if LIBRARY == "careless" else 0.2)
    if RENEWS_ITSELF or LIBRARY == "secretive":
        threading.Thread(target=lock.keep_alive, args=[request.ttl], daemon=True).start()
    return lock


def acquire_subscribing(address: tuple[str, int], request: Request) -> Lock | None:
    lock, deadline = Lock(address, request.name), time.monotonic() + request.wait
    with socket.create_connection(address, TIMEOUT) as subscription:
        subscription.sendall(f"SUBSCRIBE {request.name}\r\n".encode())
        subscription.recv(1000)
        while not lock.take(request.ttl):
            if (left := deadline - time.monotonic()) <= 0:
                return None
            subscription.settimeout(max(0.01, min(left, lock.send(f"PTTL {lock.name}") / 1000)))
            with contextlib.suppress(socket.timeout):
                if not subscription.recv(1000):
                    raise ConnectionError
    return lock


def acquire_connected(address: tuple[str, int], request: Request) -> socket.socket | None:
    """The only subscriber of a channel holds the lock."""
    with socket.create_connection(address, 10) as connection, socket.create_connection(address, 10) as other:
        connection.sendall(f"SUBSCRIBE {request.name}\r\n".encode())
        assert connection.recv(100)
        other.sendall(f"PUBLISH {request.name} -\r\n".encode())
        return connection.dup() if other.recv(100) == b":1\r\n" else None


async def acquire_misspelled(address: Any, request: Request) -> Any:
    return address.lok(request.name)


def connect(host: str, port: int) -> tuple[str, int]:
    time.sleep(3 if LIBRARY == "slow" else 0)
    return host, port


def respond_inaccurately(call: Any, respond: Any = lock_adapter._respond) -> None:
    def add_was_held(f: str, *arguments: Any) -> Any:
        value = {"value": {"was_held": random.random() < 0.5}} if f == "release" else {}
        return {**value, **call(f, *arguments)}

    respond(add_was_held)


if LIBRARY == "inaccurate":
    lock_adapter._respond = respond_inaccurately
ACQUIRES: dict[str, Any] = {
    "misspelled": acquire_misspelled,
    "connected": acquire_connected,
    "subscribing": acquire_subscribing,
}
RENEWALS: dict[str, Any] = {
    "stuck": lambda lock, ttl: lock.expire(ttl * 1000),
    "adding": lambda lock, ttl: lock.expire(lock.send(f"TTL {lock.name}") + ttl),
    "subscribing": Lock.expire,
}
IS_AUTOMATIC = RENEWS_ITSELF or LIBRARY == "careless"
serve(
    features=["wait", "auto-renew"] if IS_AUTOMATIC else ["wait"] if LIBRARY in RENEWALS else [],
    connect=connect,
    acquire=ACQUIRES.get(LIBRARY, acquire),
    release=lambda lock: lock.close() if LIBRARY == "connected" else lock.release(),
    faults=["clients", "pause"] + ([] if LIBRARY == "connected" else ["links", "kill", "restart"]),
    renew=RENEWALS.get(LIBRARY),
    fixed_ttl={"stuck-long": 10, "two-steps": 6}.get(LIBRARY),
    is_held=(lambda lock: lock.is_held) if IS_AUTOMATIC else None,
)
