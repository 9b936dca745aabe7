"""The cluster that the console's tests use, and the requests that fill it."""

import json
from collections.abc import Sequence
from urllib.parse import quote

from cluster import eventually
from lab.node import Json
from lab.secured_cluster import LOOPBACK, SecuredCluster

HOUR_MS = 3_600_000
WAIT_MS = 50_000


class ConsoleCluster(SecuredCluster):
    """Requests go to the node c, and pages come from the others."""

    def begin(self, hosts: Sequence[str] = LOOPBACK) -> None:
        self.set_up(hosts)
        self.start()
        self.admin = self.add_token("ops", "--role admin")
        self.reader = self.add_token("dashboard", "--role read")
        self.billing_reader = self.add_token("billing", "--role read --prefixes billing/")

    def post(self, path: str, **body: object) -> Json:
        return self.nodes["c"].post(path, **body)

    def acquire(self, lock: str, owner: str, **more: object) -> Json:
        return self.post("/v1/acquire", lock=lock, owner=owner, ttl_ms=HOUR_MS, **more)

    def start_job(self, lock: str, owner: str, **more: object) -> Json:
        return self.post("/v1/start", lock=lock, owner=owner, ttl_ms=HOUR_MS, **more)

    def finish(self, lock: str, grant: Json, result: str, **more: object) -> None:
        self.post("/v1/finish", lock=lock, lease=grant["lease"], token=grant["token"], result=result, **more)

    def revoke(self, grant: Json) -> None:
        self.post("/v1/leases/revoke", lease=grant["lease"])

    def lock(self, name: str) -> Json:
        return dict(json.loads(self.nodes["c"].get(f"/v1/locks?name={quote(name)}")))

    def wait_for_queue(self, lock: str, length: int) -> None:
        eventually(f"{length} requests wait for {lock}", lambda: self.lock(lock)["queue_length"] == length)

    def hold_10_000_locks(self) -> None:
        for first in range(0, 10_000, 1_000):
            names = [{"name": f"many/{number:05}"} for number in range(first, first + 1_000)]
            self.post("/v1/acquire", locks=names, owner=f"batch-{first}", ttl_ms=HOUR_MS)
