"""Fixtures for these tests and for the tests of redis-py, whose own fixtures need more of Redis than locks."""

import pytest
import pytest_asyncio
import redis
import redis.asyncio
from servers import Palisade

# Tests of redis-py that cannot pass, because they set another value on a lock that is held. Redis lets everybody
# take a lock from its holder in that way; Palisade does not.
TAKES_A_LOCK_FROM_ITS_HOLDER = {
    "test_releasing_lock_no_longer_owned_raises_error",
    "test_extending_lock_no_longer_owned_raises_error",
    "test_reacquiring_lock_no_longer_owned_raises_error",
    "test_context_manager_reacquiring_lock_no_longer_owned_raises_error",
    "test_lock_not_owned_error_gives_correct_lock_name",
}


def pytest_collection_modifyitems(items):
    for item in items:
        if item.originalname in TAKES_A_LOCK_FROM_ITS_HOLDER:
            reason = "sets another value on a lock that is held"
            item.add_marker(pytest.mark.xfail(reason=reason, raises=redis.ResponseError, strict=True))


@pytest.fixture(scope="session")
def palisade():
    cluster = Palisade()
    yield cluster
    cluster.close()


@pytest.fixture
def fresh_palisade():
    """For tests that kill nodes."""
    cluster = Palisade()
    yield cluster
    cluster.close()


def _get_client(cls, request, **options):
    cluster = request.getfixturevalue("palisade")
    client = cls(host=cluster.hosts[0], port=cluster.port, **options)
    request.addfinalizer(client.close)
    request.addfinalizer(lambda: client.delete("foo"))
    return client


@pytest.fixture
def sync_client(request):
    return _get_client(redis.Redis, request)


class AsyncClient(redis.asyncio.Redis):
    async def flushall(self):
        await self.delete("foo")


@pytest_asyncio.fixture(params=[True, False], ids=["single", "pool"])
async def create_redis(request, palisade):
    clients = []

    async def create(**options):
        options["single_connection_client"] = request.param
        clients.append(AsyncClient(host=palisade.hosts[0], port=palisade.port, **options))
        return clients[-1]

    yield create
    for client in clients:
        await client.delete("foo")
        await client.aclose()
