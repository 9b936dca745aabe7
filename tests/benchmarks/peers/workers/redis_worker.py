"""The worker for redis-py on Palisade's Redis port. Its `Lock` has no queue, and tries again every 0.1 s."""

import itertools

import redis
from driver import Json, Round, serve


class Threads:
    def __init__(self, url: str) -> None:
        self.client = redis.Redis.from_url(url)

    def cycles(self, request: Json) -> Json:
        return Round(request).in_threads(self.cycle)

    def cycle(self, this: Round, number: int) -> None:
        name = this.names[number]
        if this.kind == "read":
            this.expect(self.client.get(name) is not None)
        elif this.kind == "list":
            this.expect(len(set(self.client.scan_iter(f"{name}*", count=1_000))))
        else:
            with self.client.lock(name, timeout=15):
                this.hold()

    def fill(self, request: Json) -> None:
        for names in itertools.batched(request["names"], 100, strict=False):
            transaction = self.client.pipeline()
            for name in names:
                transaction.set(name, name, nx=True, ex=3_600)
            assert all(transaction.execute()), "a lock is already held"


if __name__ == "__main__":
    serve(Threads)
