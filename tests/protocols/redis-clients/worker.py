"""A worker for contention.py that uses a library from PyPI: python worker.py LIBRARY URL"""

import os
import random
import sys
import time
from collections.abc import Callable
from contextlib import suppress

import redis

TTL_SECONDS = int(os.environ["TTL"])

# Runs the work if the lock is free.
TryLocked = Callable[[], object]
Work = Callable[[], None]


def with_tooz(url: str, work: Work) -> TryLocked:
    from tooz import coordination

    coordinator = coordination.get_coordinator(url, str(os.getpid()).encode(), lock_timeout=TTL_SECONDS)
    coordinator.start(start_heart=True)

    def try_locked() -> None:
        with suppress(coordination.LockAcquireFailed), coordinator.get_lock(b"job")(False):
            work()

    return try_locked


def with_pottery(url: str, work: Work) -> TryLocked:
    from pottery import Redlock

    lock = Redlock(key="job", masters={redis.Redis.from_url(url)}, auto_release_time=TTL_SECONDS)

    def try_locked() -> None:
        if lock.acquire(blocking=False):
            work()
            if lock.locked():
                lock.extend()
            lock.release()

    return try_locked


def with_django_redis(url: str, work: Work) -> TryLocked:
    from django.conf import settings
    from django.core.cache import cache

    settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url}})

    def try_locked() -> None:
        lock = cache.lock("job", timeout=TTL_SECONDS)
        if lock.acquire(blocking=False):
            work()
            lock.release()

    return try_locked


def with_celery_once(url: str, work: Work) -> TryLocked:
    from celery import Celery
    from celery_once import QueueOnce

    app = Celery(broker="memory://")
    app.conf.task_always_eager = True
    app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": url, "default_timeout": TTL_SECONDS}}
    return app.task(work, name="job", base=QueueOnce, once={"graceful": True}).delay


def with_celery_singleton(url: str, work: Work) -> TryLocked:
    from celery import Celery
    from celery_singleton import Singleton

    app = Celery(broker="memory://")
    app.conf.update(task_always_eager=True, singleton_backend_url=url, singleton_lock_expiry=TTL_SECONDS)
    return app.task(work, name="job", base=Singleton).delay


LIBRARIES = {
    "tooz": with_tooz,
    "pottery": with_pottery,
    "django-redis": with_django_redis,
    "celery-once": with_celery_once,
    "celery-singleton": with_celery_singleton,
}


def main(library: str, url: str) -> None:
    def work() -> None:
        began = time.monotonic()
        time.sleep(0.02)
        with open(os.environ["HOLDS"], "a") as holds:
            holds.write(f"{os.getpid()} {asked} {began} {time.monotonic()}\n")

    try_locked = LIBRARIES[library](url, work)
    while True:
        asked = time.monotonic()
        try:
            try_locked()
        except Exception as error:  # Each library has its own errors for a lost node.
            print(repr(error), file=sys.stderr)
        time.sleep(random.uniform(0, 0.05))


if __name__ == "__main__":
    main(*sys.argv[1:])
