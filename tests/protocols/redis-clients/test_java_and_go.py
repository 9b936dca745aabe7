"""Runs lock libraries from Maven Central and Go modules. Only their address is changed."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from cluster import PALISADED, PATIENCE, free_ports, serving
from contention import HERE, Holds, check_one_holder, url_of_all_nodes
from servers import Palisade

REGISTRIES = ["SPIN_LOCK", "PUB_SUB_LOCK"]
BUILD_SECONDS = 600


@pytest.fixture(scope="module", params=["older", "latest"])
def java_worker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """java/pom.xml has the versions of the libraries."""
    project = shutil.copytree(HERE / "java", tmp_path_factory.mktemp("maven") / "java")
    build = ["mvn", "--batch-mode", "--quiet", f"-Dlibraries={request.param}", "compile"]
    subprocess.run(build, cwd=project, check=True, timeout=BUILD_SECONDS)
    classpath = f"{project}/target/classes:{(project / 'target/classpath').read_text()}"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath, "Worker"]


@pytest.fixture
def balanced_url(fresh_palisade: Palisade, tmp_path: Path) -> Iterator[str]:
    """HAProxy sends all connections to the first healthy node, so that they all break when it is killed."""
    (port,) = free_ports(1)
    lines = ["listen redis", "mode tcp", f"bind 127.0.0.1:{port}", "balance first"]
    lines += ["timeout connect 2s", "timeout client 1h", "timeout server 1h"]
    lines += [f"server {host} {host}:{fresh_palisade.port} check inter 500" for host in fresh_palisade.hosts]
    config = tmp_path / "haproxy.cfg"
    config.write_text("\n".join(lines) + "\n")
    haproxy = shutil.which("haproxy") or "/usr/sbin/haproxy"
    with serving([haproxy, "-db", "-n", "100", "-f", str(config)], tmp_path / "haproxy.log", port):
        yield f"redis://127.0.0.1:{port}"


@pytest.mark.parametrize("library", [*REGISTRIES, "shedlock-safe"])
@pytest.mark.parametrize("client", ["jedis", "lettuce"])
def test_java_library_has_one_holder(
    java_worker: list[str], fresh_palisade: Palisade, balanced_url: str, tmp_path: Path, client: str, library: str
) -> None:
    """Lettuce reconnects only to a name's first address, so it needs a load balancer."""
    url = balanced_url if client == "lettuce" else url_of_all_nodes(fresh_palisade)
    check_one_holder(fresh_palisade, Holds(tmp_path), [*java_worker, client, library, url])


def try_twice(java_worker: list[str], library: str, cluster: Palisade) -> list[str]:
    command = [*java_worker, "lettuce", library, url_of_all_nodes(cluster), "on-input"]
    environment = {**os.environ, "TTL": "600"}
    return subprocess.check_output(command, input="12", env=environment, text=True, timeout=PATIENCE).split()


@pytest.mark.parametrize("library", ["shedlock", "shedlock-safe"])
def test_shedlock_releases_without_an_error(java_worker: list[str], fresh_palisade: Palisade, library: str) -> None:
    assert try_twice(java_worker, library, fresh_palisade) == ["acquired"] * 2


@pytest.mark.parametrize("registry", REGISTRIES)
def test_spring_waits_after_a_forced_release(java_worker: list[str], fresh_palisade: Palisade, registry: str) -> None:
    assert try_twice(java_worker, registry, fresh_palisade) == ["acquired"] * 2
    with redis.Redis.from_url(url_of_all_nodes(fresh_palisade)) as client:
        assert client.set("locks:job", "other", nx=True, ex=600)
    palisade = [str(Path(PALISADED).with_name("palisade")), "--endpoints", fresh_palisade.urls[0]]
    subprocess.run([*palisade, "force-release", "locks:job"], check=True, stdin=subprocess.DEVNULL, timeout=PATIENCE)
    assert try_twice(java_worker, registry, fresh_palisade) == ["busy"] * 2


def test_redsync_has_one_holder(fresh_palisade: Palisade, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    worker = tmp_path / "redsync"
    subprocess.run(["go", "build", "-o", worker], cwd=HERE / "redsync", check=True, timeout=BUILD_SECONDS)
    check_one_holder(fresh_palisade, Holds(tmp_path), [worker, url_of_all_nodes(fresh_palisade)])
    assert "extended and released" in capfd.readouterr().out
