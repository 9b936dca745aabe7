"""A real node and the client's own `FakeCluster`, with the same controls."""

from __future__ import annotations

import secrets

from cluster import eventually
from scripted_nodes import Json
from users import LONG_TTL_MS, Rival, User, healthy

# With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock.
TTL_MS = 12_000


class World:
    """A fake cluster in the program. `a` and `b` are names of locks that no other case uses."""

    def __init__(self, user: User) -> None:
        self.user, self.prefix = user, secrets.token_hex(8)
        self.a, self.b = f"{self.prefix}/a", f"{self.prefix}/b"

    def open(self, **options: bool) -> None:
        self.user.ok("open", fake=True, request_timeout_ms=50_000, **options)

    def hold(self, name: str) -> None:
        self.user.ok("fake", step="hold", name=name)

    def free(self, name: str) -> None:
        self.user.ok("fake", step="free", name=name)

    def lose(self, name: str) -> None:
        self.user.ok("fake", step="lose", name=name)

    def holders(self, name: str) -> Json:
        return self.user.ok("holders", name=name)


class RealWorld(World):
    def __init__(self, user: User, url: str) -> None:
        super().__init__(user)
        self.rival, self.lease = Rival(url), secrets.token_hex(16)

    def open(self, **options: bool) -> None:
        self.user.open(healthy, endpoints=self.rival.url, **options)

    def hold(self, name: str, **options: object) -> None:
        ids = {"lease": self.lease, "request_id": secrets.token_hex(16)}
        self.rival.ask("/v1/acquire", lock=name, owner="somebody else", ttl_ms=LONG_TTL_MS, **ids, **options)

    def free(self, name: str) -> None:
        self.rival.ask("/v1/leases/revoke", lease=self.lease)
        self.lease = secrets.token_hex(16)

    def lose(self, name: str) -> None:
        [holder] = self.rival.view(name)["holders"]
        self.rival.ask(
            "/v1/locks/force-release", lock=name, token=holder["token"], lease_id=holder["lease_id"], now=True
        )


def observations(user: User, count: int) -> list[Json]:
    return list(eventually("all are observed", lambda: (it := user.ok("observations")["all"])[count - 1 :] and it))
