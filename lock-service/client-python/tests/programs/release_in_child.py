"""A child of `multiprocessing` exits while the background releases its lock."""

import multiprocessing
import sys

import palisade
from palisade import _lease

_lease.LONGEST_RELEASE = 0  # Leaves each release to the background.
client = palisade.Client(sys.argv[1], timeout=60)


def work() -> None:
    with client.lock("a"):
        pass


if __name__ == "__main__":
    child = multiprocessing.get_context(sys.argv[2]).Process(target=work)
    child.start()
    child.join()
