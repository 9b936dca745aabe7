"""gevent patches the standard library while the thread that renews locks is already running."""

import time

from gevent import monkey

import palisade

with palisade.Client(timeout=60).lock("before-gevent"):
    time.sleep(0.3)
monkey.patch_all()
with palisade.Client(timeout=60).lock("after-gevent", ttl=9, stop_time=0) as lock:
    first = lock._lease.deadline
    while lock._lease.deadline == first:
        lock.check()
        time.sleep(0.05)
print("renewed")
