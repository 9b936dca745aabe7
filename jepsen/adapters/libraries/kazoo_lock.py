#!/usr/bin/env python3
"""kazoo's ReadLock and WriteLock, on one server from Debian's package zookeeper."""

from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import LockTimeout
from lock_adapter import Request, serve

SESSION_SECONDS = 2


def zookeeper(host: str, port: int, directory: str) -> list[str]:
    with open(f"{directory}/zoo.cfg", "w") as config:
        config.write(f"dataDir={directory}\nclientPortAddress={host}\nclientPort={port}\n")
        config.write("tickTime=200\nmaxClientCnxns=0\nforceSync=no\nadmin.enableServer=false\n")
    options = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", "/usr/share/java/zookeeper.jar"]
    return ["java", *options, "org.apache.zookeeper.server.ZooKeeperServerMain", config.name]


def connect(host: str, port: int) -> Any:
    client = KazooClient(f"{host}:{port}", timeout=SESSION_SECONDS, connection_retry={"max_tries": -1, "max_delay": 1})
    client.start()
    return client


def acquire(client: Any, request: Request) -> Any:
    lock = (client.ReadLock if request.shared else client.WriteLock)(f"/{request.name}")
    try:
        return lock.acquire(blocking=request.wait > 0, timeout=request.wait or None) and lock
    except LockTimeout:
        return None


serve(
    features=["wait", "auto-renew", "shared"],
    server=zookeeper,
    fixed_ttl=SESSION_SECONDS,
    connect=connect,
    acquire=acquire,
    release=lambda lock: lock.release(),
)
