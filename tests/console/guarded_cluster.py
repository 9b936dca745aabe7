"""The cluster that the console's tests and its benchmark use."""

import json
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from cluster import PALISADED, PATIENCE, Cluster

HOUR_MS = 3_600_000
Json = dict[str, Any]


class Rejected(Exception):
    """A node responded with an error."""


class GuardedCluster(Cluster):
    """Three nodes that require access tokens. Requests go to the last node, and pages come from the others."""

    def __init__(self, directory: Path) -> None:
        tokens = directory / "tokens.toml"
        self.admin = add_token(tokens, "--name=ops", "--role=admin")
        self.reader = add_token(tokens, "--name=dashboard", "--role=read")
        self.billing_reader = add_token(tokens, "--name=billing", "--role=read", "--prefixes=billing/")
        super().__init__(options=["--auth-file", tokens])

    def post(self, path: str, **body: object) -> Json:
        headers = {"content-type": "application/json", "authorization": f"Bearer {self.admin}"}
        request = urllib.request.Request(self.urls[2] + path, json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE) as response:
                return dict(json.load(response))
        except urllib.error.HTTPError as error:
            raise Rejected(f"{path}: {error.read().decode()}") from error

    def acquire(self, lock: str, owner: str, **more: object) -> Json:
        return self.post("/v1/acquire", lock=lock, owner=owner, ttl_ms=HOUR_MS, **more)

    def start(self, lock: str, owner: str, **more: object) -> Json:
        return self.post("/v1/start", lock=lock, owner=owner, ttl_ms=HOUR_MS, **more)

    def finish(self, lock: str, grant: Json, result: str, **more: object) -> None:
        self.post("/v1/finish", lock=lock, lease=grant["lease"], token=grant["token"], result=result, **more)

    def revoke(self, grant: Json) -> None:
        self.post("/v1/leases/revoke", lease=grant["lease"])

    def hold_10_000_locks(self) -> None:
        for first in range(0, 10_000, 1_000):
            names = [{"name": f"many/{number:05}"} for number in range(first, first + 1_000)]
            self.post("/v1/acquire", locks=names, owner=f"batch-{first}", ttl_ms=HOUR_MS)


def add_token(file: Path, *options: str) -> str:
    """Appends a new access token's entry to the file, and returns its secret."""
    with file.open("a") as entries:
        command = [PALISADED, "token", *options]
        return subprocess.run(command, stdout=entries, stderr=subprocess.PIPE, text=True, check=True).stderr.strip()
