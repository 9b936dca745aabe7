"""The fault tester detects each library's reported bug, and does not report it in the fixed version."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

FIRST_SEED = int(os.environ.get("PALISADE_SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("PALISADE_CASES", "3")))
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "palisade/lock-libraries"
ADAPTERS = Path("jepsen/adapters/libraries")
TWO_HOLDERS = frozenset({"holder overlap", "early expiry", "linearizability"})
# The adapters use old libraries, most of which import distutils. This Python of Debian 12 is the last that has it.
OLD_PYTHON = Path("/usr/bin/python3.11")
# The libraries and their dependencies stay at these old versions, because the bugs are in them.
REDIS, IOREDIS = "redis==3.5.3", "ioredis@5.11.1"
REDSYNC = "github.com/go-redsync/redsync/v4@v{} github.com/redis/go-redis/v9@v9.19.0"
# etcd's client moved to another module, and the old one compiles only with an old gRPC.
ETCD, OLD_ETCD = "go.etcd.io/etcd/client/v3", "github.com/coreos/etcd/clientv3"
ETCD_VERSIONS = "github.com/coreos/etcd@v3.3.27+incompatible google.golang.org/grpc@v1.26.0", f"{ETCD}@v3.5.0"


class Library(NamedTuple):
    # Arguments of pip, npm or `go get`, with {} for the version.
    packages: str
    buggy: str
    fixed: str
    # A file in jepsen/adapters/libraries, or None for the adapter that `new` writes.
    adapter: str | None
    detected_by: str
    # The checks that another bug can fail, in both versions.
    unfixed: frozenset[str] = frozenset()


LIBRARIES = {
    "redis-py": Library("redis=={}", "2.9.1", "2.10.6", "redis_py_lock.py", "holder overlap"),
    "node-redlock": Library("redlock@{} " + IOREDIS, "0.2.0", "0.4.1", "redlock.cjs", "expiry"),
    "redis-semaphore": Library("redis-semaphore@{} " + IOREDIS, "5.3.0", "5.3.1", None, "confirmed overlap"),
    "python-redis-lock": Library("python-redis-lock=={} " + REDIS, "3.3.1", "3.4.0", "python_redis_lock.py", "handoff"),
    "kazoo": Library("kazoo=={} six==1.17.0", "2.8.0", "2.9.0", "kazoo_lock.py", "handoff"),
    "walrus": Library("walrus=={} " + REDIS, "0.8.0", "0.8.1", "walrus_lock.py", "handoff"),
    "beaker": Library("Beaker=={} " + REDIS, "1.10.0", "1.10.1", "beaker_lock.py", "expiry", TWO_HOLDERS),
    "npm-redis-lock": Library("redis-lock@{} " + IOREDIS, "0.0.2", "0.0.4", "redis-lock.cjs", "handoff", TWO_HOLDERS),
    "sherlock": Library("sherlock=={} " + REDIS, "0.4.0", "0.4.1", "sherlock_lock.py", "holder overlap"),
    "pypi-redlock": Library("redlock=={} " + REDIS, "1.0.0", "1.1.0", "pypi_redlock.py", "holder overlap"),
    "simple-redis-mutex": Library(
        "simple-redis-mutex@{} redis@4.7.0 " + IOREDIS, "1.4.0", "2.1.0", "simple-redis-mutex.cjs", "expiry"
    ),
    "etcd": Library("{}", *ETCD_VERSIONS, "etcd_mutex.go", "automatic renewal"),
    "redsync": Library(REDSYNC, "4.12.0", "4.12.1", "redsync.go", "early expiry"),
    "pglock": Library("cirello.io/pglock@v{}", "1.8.0", "1.9.0", "pglock.go", "confirmed overlap"),
    "tooz": Library("tooz=={} setuptools==69.5.1 " + REDIS, "2.0.0", "2.1.0", "tooz_lock.py", "handoff"),
}


def install(packages: list[str], language: str, python: Path) -> Path:
    directory = CACHE / (python.name if language == "python" else language) / "+".join(packages).replace("@", "-")
    directory.mkdir(parents=True, exist_ok=True)
    pip = [sys.executable, "-m", "pip", "--python", str(python), "install", "--quiet", "--upgrade", "--target"]
    command = ["npm", "install", "--ignore-scripts", "--no-audit", "--prefix"] if language == "node" else pip
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "complete").exists():
            subprocess.run([*command, str(directory), *packages], check=True, timeout=300)
            (directory / "complete").touch()
    return directory


def new(path: Path, language: str) -> Path:
    subprocess.run(["palisade-jepsen", "new", path, "--lock", "--language", language], check=True, timeout=60)
    return path


def build_go(packages: str, adapter: str | None, directory: Path) -> Path:
    project = new(directory / "project", "go")
    if adapter:
        source = (ADAPTERS / adapter).read_text()
        (project / "main.go").write_text(source.replace(ETCD, OLD_ETCD) if "coreos" in packages else source)
    # `go mod tidy` would also resolve the tests of the old etcd, whose dependencies have moved.
    for command in ("mod init adapter", f"get {packages}", "build -mod=mod"):
        subprocess.run(["go", *command.split()], cwd=project, check=True, timeout=900)
    return project / "adapter"


def run(packages: str, adapter: str | None, seed: int, directory: Path) -> dict[str, str]:
    if "@v" in packages:
        return run_tester(build_go(packages, adapter, directory), {}, seed, directory)
    language = "node" if "@" in packages else "python"
    python = OLD_PYTHON if adapter and language == "python" else Path(sys.executable).resolve()
    installed = install(packages.split(), language, python)
    (directory / "bin").mkdir()
    (directory / "bin/python3").symlink_to(python)
    system = new(directory / ("adapter.cjs" if language == "node" else "adapter"), language)
    if adapter:
        shutil.copy(ADAPTERS / adapter, system)
    variables = {
        "PATH": f"{directory / 'bin'}:{os.environ['PATH']}",
        "PYTHONPATH": str(installed),
        "NODE_PATH": str(installed / "node_modules"),
        # Otherwise each client spends most of its start importing setuptools.
        "SETUPTOOLS_USE_DISTUTILS": "stdlib",
    }
    return run_tester(system, variables, seed, directory)


def run_tester(system: Path, variables: dict[str, str], seed: int, directory: Path) -> dict[str, str]:
    """Returns the verdicts of the checks that did not pass."""
    environment = {"PATH": os.environ["PATH"], **variables}
    options = ["--system", str(system), "--time", "10s", "--seed", str(seed), "--out", str(directory / "run")]
    status = subprocess.run(["palisade-jepsen", "run", *options], env=environment, check=False, timeout=600).returncode
    results = json.loads((directory / "run/results.json").read_text())
    checks = results["checks"]
    verdicts = {it["check"]: it["verdict"] for it in checks if it["counts"] and it["verdict"] != "valid"}
    assert status == (1 if "invalid" in verdicts.values() else 2 if verdicts else 0)
    assert verdicts or any(it["fault"] == "pause-clients" and it["installed"] for it in results["faults"])
    return verdicts


@pytest.mark.parametrize("name", LIBRARIES)
@pytest.mark.parametrize("seed", SEEDS)
def test_buggy_version_is_invalid(name: str, seed: int, tmp_path: Path) -> None:
    library = LIBRARIES[name]
    verdicts = run(library.packages.format(library.buggy), library.adapter, seed, tmp_path)
    assert verdicts.get(library.detected_by) == "invalid"


@pytest.mark.parametrize("name", LIBRARIES)
@pytest.mark.parametrize("seed", SEEDS)
def test_fixed_version_passes(name: str, seed: int, tmp_path: Path) -> None:
    library = LIBRARIES[name]
    assert set(run(library.packages.format(library.fixed), library.adapter, seed, tmp_path)) <= library.unfixed


@pytest.mark.parametrize("kind", ["plain", "correct", "connected", "multiplexed", "subscribing", "slow", "inaccurate"])
@pytest.mark.parametrize("seed", SEEDS)
def test_correct_lock_is_never_invalid(kind: str, seed: int, tmp_path: Path) -> None:
    """To overload the machine, run many seeds with a higher --numprocesses."""
    system = new(tmp_path / "adapter", "python")
    shutil.copy("jepsen/harness/tests/harness/lock_library.py", system)
    assert "invalid" not in run_tester(system, {"LIBRARY": kind}, seed, tmp_path).values()


def test_python_template_is_valid_as_written(tmp_path: Path) -> None:
    assert run("redis==8.2.1", None, FIRST_SEED, tmp_path) == {}


def test_go_template_is_valid_as_written(tmp_path: Path) -> None:
    assert run("github.com/bsm/redislock@v0.10.0", None, FIRST_SEED, tmp_path) == {}


def test_java_template_is_valid_as_written(tmp_path: Path) -> None:
    project = new(tmp_path / "project", "java")
    subprocess.run(["mvn", "-q", "package"], cwd=project, check=True, timeout=900)
    assert run_tester(project / "adapter", {}, FIRST_SEED, tmp_path) == {}
