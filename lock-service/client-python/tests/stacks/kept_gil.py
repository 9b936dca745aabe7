"""One call that keeps the GIL stops the renewals, unless it runs in another process."""

import ctypes
from concurrent.futures import ProcessPoolExecutor

import palisade


def keep_gil():
    ctypes.PyDLL(None).sleep(6)


if __name__ == "__main__":
    lock = palisade.Client(timeout=60).lock("gil", ttl=5).acquire()
    with ProcessPoolExecutor(1) as pool:
        pool.submit(keep_gil).result()
    print(lock.held)
    keep_gil()
    print(lock.held)
