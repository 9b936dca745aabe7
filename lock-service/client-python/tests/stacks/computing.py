"""Holds 500 locks with the default TTL while four threads compute, and prints how many it still has."""

import threading
import time

import palisade


def compute():
    while time.monotonic() < until:
        sum(range(200))


client = palisade.Client(timeout=60)
locks = [client.lock(f"shards/{number}").acquire() for number in range(500)]
until = time.monotonic() + 25
threads = [threading.Thread(target=compute) for _ in range(4)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
print(sum(lock.held for lock in locks))
