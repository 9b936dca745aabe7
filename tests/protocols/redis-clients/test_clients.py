"""Runs Redis clients that take locks against Palisade. Only their URL is changed."""

import subprocess
import threading
import time
import uuid
from contextlib import closing
from pathlib import Path

import pytest
import redis
from cluster import PALISADED, Cluster, eventually
from redis.backoff import NoBackoff
from redis.exceptions import LockNotOwnedError
from redis.retry import Retry
from servers import RedisWithReplica

HERE = Path(__file__).parent


def client(cluster, number, **options):
    return redis.Redis(host=cluster.hosts[number], port=cluster.port, **options)


def test_two_threads_never_hold_a_lock_of_redis_py_together(palisade):
    inside, most, turns = [], [], []

    def work(number):
        node = client(palisade, number % 3)
        for _ in range(5):
            with node.lock("shared", timeout=10, sleep=0.01):
                inside.append(number)
                most.append(len(inside))
                time.sleep(0.005)
                inside.remove(number)
                turns.append(number)

    threads = [threading.Thread(target=work, args=[number]) for number in range(4)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert (max(most), len(turns)) == (1, 20)


def test_a_lock_survives_the_death_of_the_leader(fresh_palisade):
    cluster, leader = fresh_palisade, fresh_palisade.leader()
    mine, other = (client(cluster, number) for number in range(3) if number != leader)
    lock = mine.lock("job", timeout=30)
    assert lock.acquire(blocking=False)
    token = mine.execute_command("PALISADE.TOKEN", "job")
    cluster.kill(leader)
    assert not other.lock("job", timeout=30).acquire(blocking=False)
    assert lock.extend(30) and lock.owned()
    assert other.execute_command("PALISADE.TOKEN", "job") == token
    lock.release()
    next_lock = other.lock("job", timeout=0.3)
    assert next_lock.acquire(blocking=False)
    assert other.execute_command("PALISADE.TOKEN", "job") > token
    eventually("it expires", lambda: not other.exists("job"))
    with pytest.raises(LockNotOwnedError):
        next_lock.release()


def test_a_client_whose_node_dies_goes_on_at_the_next_address_of_its_url(fresh_palisade):
    # The name `palisade` has the addresses of all nodes; see tests/protocols/redis-clients/test-redis-clients.
    cluster = fresh_palisade
    locks = redis.Redis.from_url(f"redis://palisade:{cluster.port}")
    with locks.lock("job", timeout=30) as lock:
        cluster.kill(0)
        assert lock.owned()


def test_a_pipeline_of_redis_py_is_a_transaction(palisade):
    one, other = client(palisade, 0), client(palisade, 1)
    assert one.info()["arch_bits"] == 64
    with one.pipeline() as pipe:
        pipe.set("piped", "mine", nx=True, px=30_000).get("piped").exists("free")
        assert pipe.execute() == [True, b"mine", 0]
        pipe.watch("piped")
        assert pipe.get("piped") == b"mine"
        assert other.expire("piped", 60, gt=True)
        pipe.multi()
        pipe.delete("piped")
        with pytest.raises(redis.WatchError):
            pipe.execute()
    assert one.delete("piped")


def test_a_client_that_gives_up_first_gets_its_lock(fresh_palisade):
    """The majority is paused for 2.2 s. The client times out after 2 s, like Jedis, or 1 s, like Sidekiq's client.

    The pause ends long before the next timeout, because a reply that is sent just then is lost, as in Redis.
    """
    cluster, leader = fresh_palisade, fresh_palisade.leader()
    others = [number for number in range(3) if number != leader]
    for seconds in [1, 2]:
        impatient = client(cluster, leader, socket_timeout=seconds, retry=Retry(NoBackoff(), 5))
        lock = impatient.lock(f"job-{seconds}", timeout=60)
        assert impatient.ping()
        [cluster.cut_off(number) for number in others]
        threading.Timer(2.2, lambda: [cluster.reconnect(number) for number in others]).start()
        assert lock.acquire(blocking=False)
        assert lock.owned()
        assert not client(cluster, others[0]).lock(f"job-{seconds}", timeout=60).acquire(blocking=False)
        lock.release()


def test_tls_and_a_token_as_the_password(tmp_path):
    def run(*command):
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)

    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", "a.key"]
    run("openssl", "req", "-x509", *key, "-subj", "/CN=a", "-addext", "subjectAltName=DNS:localhost", "-out", "a.crt")
    entry = [PALISADED, "token", "--name", "billing", "--role", "lock", "--prefixes", "billing/"]
    made = subprocess.run(entry, capture_output=True, text=True, check=True)
    (tmp_path / "tokens.toml").write_text(made.stdout)
    token = made.stderr.split()[-1]
    files = {"--auth-file": "tokens.toml", "--http-cert": "a.crt", "--http-key": "a.key"}
    options = [word for option, file in files.items() for word in (option, tmp_path / file)]
    with closing(Cluster(1, options=options)) as node:
        url = f"rediss://:{token}@localhost:{node.redis_ports[0]}"
        locks = redis.Redis.from_url(url, ssl_ca_certs=str(tmp_path / "a.crt"))
        with locks.lock("billing/a", timeout=30) as lock:
            assert lock.owned()
        with pytest.raises(redis.exceptions.NoPermissionError):
            locks.lock("other", timeout=30).acquire()


def lock_in_a_failover(cluster, promote):
    """Two workers want the same lock while the primary dies. Returns whether both got it."""
    first, second = client(cluster, 0), client(cluster, 1)
    # The second node lags for a moment, as it is when the network is slow.
    cluster.cut_off(1)
    assert first.lock("invoices", timeout=60).acquire(blocking=False)
    cluster.kill(0)
    cluster.reconnect(1)
    promote(second)
    return second.lock("invoices", timeout=60).acquire(blocking=False)


def test_redis_loses_a_lock_in_a_failover_and_palisade_does_not(tmp_path, fresh_palisade):
    assert not lock_in_a_failover(fresh_palisade, promote=lambda _: None)

    redis_server = RedisWithReplica(tmp_path)
    try:
        replica = client(redis_server, 1)

        def is_linked():
            try:
                return replica.info("replication").get("master_link_status") == "up"
            except redis.ConnectionError:
                return False

        eventually("the replica follows", is_linked)
        assert lock_in_a_failover(redis_server, promote=lambda it: it.replicaof("NO", "ONE"))
    finally:
        redis_server.close()


def test_django_and_its_cache_lock(palisade):
    from django.conf import settings
    from django.core.cache.backends.redis import RedisCache

    settings.configured or settings.configure()
    url = f"redis://{palisade.hosts[1]}:{palisade.port}"
    one, other = RedisCache(url, {}), RedisCache(url, {})
    key = f"import-{uuid.uuid4()}"
    assert one.add(key, {"worker": 1}, timeout=30)
    assert not other.add(key, {"worker": 2}, timeout=30)
    assert other.get(key) == {"worker": 1}
    assert one.touch(key, 60) and one.delete(key)
    assert other.add(key, {"worker": 2}, timeout=30)
    assert other.delete(key)


@pytest.mark.parametrize("dies", ["the leader", "the node of the client"])
def test_redlock_and_ioredis(fresh_palisade, dies):
    """`clients.js` kills the node, at a moment when the script holds locks."""
    cluster, leader = fresh_palisade, fresh_palisade.leader()
    number, host = (leader, cluster.hosts[(leader + 1) % 3])
    if dies == "the node of the client":
        number, host = (0, "palisade")
    process = str(cluster.processes[number].pid)
    arguments = ["node", HERE / "clients.js", host, str(cluster.port), process]
    run = subprocess.run(arguments, timeout=60, capture_output=True, text=True)
    assert run.returncode == 0, run.stdout + run.stderr
