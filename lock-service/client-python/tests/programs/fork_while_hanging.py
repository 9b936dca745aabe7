"""Forks twice while a background job hangs, as a renewal does at a frozen node."""

import os
import threading
import time

from palisade import _background
from palisade.testing import FakeCluster


def fork():
    if not os.fork():
        os._exit(0)
    os.wait()


def hang():
    hangs.set()
    time.sleep(600)


def is_long():
    """The waiting fork calls this. It lets a renewal become due, and waits for it."""
    if not is_asked.is_set():
        is_asked.set()
        first, until = lock._lease.deadline, time.monotonic() + 30
        lock._lease.renew_at = 0
        while lock._lease.deadline == first and time.monotonic() < until:
            time.sleep(0.01)
        print("renewed" if lock._lease.deadline > first else "not renewed", "during the first fork", flush=True)
    return False


hangs, is_asked = threading.Event(), threading.Event()
with FakeCluster().client().lock("a", ttl=600) as lock:
    _background.start(hang, is_long)
    hangs.wait()
    fork()
    _background.LONGEST_FORK_DELAY, began = 30, time.monotonic()
    fork()
    print("no wait" if time.monotonic() - began < 30 else "a wait", "in the second")
