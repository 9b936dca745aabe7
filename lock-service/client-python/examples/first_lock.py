"""Takes one lock in the cluster of `make run`."""

import palisade

with palisade.Client("http://127.0.0.1:7101").lock("invoices") as lock:
    print("nobody else is here; fencing token", lock.token)
