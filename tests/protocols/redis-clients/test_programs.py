"""Runs programs from PyPI and npm that keep locks in Redis. Only their URL is changed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from contention import HERE, Holds, check_databases_are_apart, check_one_holder, url_of_all_nodes
from servers import Palisade

PYTHON_WORKER = [sys.executable, str(HERE / "worker.py")]
NODE_WORKER = ["node", str(HERE / "worker.js")]


@pytest.mark.parametrize("library", ["tooz", "pottery", "django-redis"])
def test_python_library_has_one_holder(fresh_palisade: Palisade, tmp_path: Path, library: str) -> None:
    check_one_holder(fresh_palisade, Holds(tmp_path), [*PYTHON_WORKER, library, url_of_all_nodes(fresh_palisade)])


@pytest.mark.parametrize("library", ["celery-once", "celery-singleton"])
def test_celery_runs_a_task_once_at_a_time(fresh_palisade: Palisade, tmp_path: Path, library: str) -> None:
    """These libraries release with a plain DEL. If it is repeated after a lost reply, or if it comes after the TTL, it
    ends the next worker's lock, as in Redis. So they use a node that survives, and a long TTL."""
    url = f"redis://{fresh_palisade.hosts[1]}:{fresh_palisade.port}/0"
    check_one_holder(fresh_palisade, Holds(tmp_path, ttl_seconds=30), [*PYTHON_WORKER, library, url])


@pytest.mark.parametrize("library", ["redis-semaphore", "sesamecare-redlock"])
def test_node_library_has_one_holder(fresh_palisade: Palisade, tmp_path: Path, library: str) -> None:
    check_one_holder(fresh_palisade, Holds(tmp_path), [*NODE_WORKER, library, url_of_all_nodes(fresh_palisade)])


@pytest.mark.parametrize("library", ["redis-semaphore", "sesamecare-redlock"])
def test_ioredis_keeps_databases_apart(fresh_palisade: Palisade, tmp_path: Path, library: str) -> None:
    check_databases_are_apart(fresh_palisade, tmp_path, [*NODE_WORKER, library])


def test_tooz_passes_its_own_lock_tests(palisade: Palisade, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "--pyargs", "tooz.tests.test_coordination", "-k", "lock"]
    environment = {**os.environ, "TOOZ_TEST_URL": url_of_all_nodes(palisade)}
    run = subprocess.run(command, cwd=tmp_path, env=environment, timeout=300, capture_output=True, text=True)
    # tooz has no shared locks in Redis, and skips their tests.
    assert re.search(r"^22 passed, 5 skipped, ", run.stdout, re.MULTILINE), run.stdout + run.stderr


def test_celery_singleton_clears_only_its_old_locks(palisade: Palisade) -> None:
    from celery import Celery
    from celery_singleton import Singleton, clear_locks

    app = Celery(broker="memory://")
    app.conf.singleton_backend_url = url_of_all_nodes(palisade, 3)

    @app.task(base=Singleton)
    def job(number: int) -> None:
        """No worker runs it, so its locks stay."""

    def queue_all() -> list[str]:
        return [job.delay(number).id for number in range(25)]

    with redis.Redis.from_url(app.conf.singleton_backend_url) as client:
        assert client.set("other", "mine", nx=True)
        queued = queue_all()
        assert queue_all() == queued
        clear_locks(app)
        assert set(queue_all()).isdisjoint(queued)
        assert client.get("other") == b"mine"


def test_django_redis_clears_locks_by_a_pattern(palisade: Palisade) -> None:
    from django.conf import settings
    from django_redis.cache import RedisCache

    if not settings.configured:
        settings.configure()
    cache, other_app = (RedisCache(url_of_all_nodes(palisade, database), {}) for database in [4, 5])
    old = [cache.lock(f"import-{number}") for number in range(25)]
    kept = [cache.lock("export"), other_app.lock("import-1")]
    assert all(lock.acquire(blocking=False) for lock in old + kept)
    assert cache.delete_pattern("import-*") == len(old)
    assert not any(lock.locked() for lock in old)
    assert all(lock.owned() for lock in kept)
