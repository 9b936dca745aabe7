"""Throws exceptions into greenlets that wait for a lock, as `gevent.Timeout` does, and prints those that arrive."""

from gevent import monkey

monkey.patch_all()

import errno  # noqa: E402
import sys  # noqa: E402

import gevent  # noqa: E402

import palisade  # noqa: E402
from cluster import PATIENCE, eventually, get  # noqa: E402

url, name = sys.argv[1:]


def wait() -> None:
    try:
        palisade.Client(url, timeout=PATIENCE).lock(name, ttl=3600, timeout=PATIENCE).acquire()
    except Exception as error:
        print(type(error).__name__)


for thrown in (TimeoutError("mine"), OSError(errno.ECONNRESET, "mine")):
    eventually("the queue is empty", lambda: not get(f"{url}/v1/locks?name={name}")["queue"])
    waiter = gevent.spawn(wait)
    eventually("it waits", lambda: get(f"{url}/v1/locks?name={name}")["queue"])
    gevent.sleep(0.6)  # The socket's own timeouts must not end the wait.
    waiter.kill(thrown)
