"""The libraries and commands under measurement, and how to build and start their workers: see workers/README.md."""

from __future__ import annotations

import functools
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from client_program import ROOT

WORKERS = Path(__file__).with_name("workers")
CLIENTS = ROOT / "lock-service"


class Library(NamedTuple):
    title: str
    system: str
    # The kinds of cycles that it has.
    kinds: tuple[str, ...]


# These clients read one lock at a time.
CLIENT = ("lock", "semaphore", "once", "read")
MUTEX = ("lock", "read", "list")
LIBRARIES = {
    "python": Library("Python, threads", "palisade", CLIENT),
    "asyncio": Library("Python, asyncio", "palisade", CLIENT),
    "typescript": Library("TypeScript", "palisade", CLIENT),
    "go": Library("Go", "palisade", CLIENT),
    "java": Library("Java", "palisade", CLIENT),
    "rust": Library("Rust", "palisade", (*CLIENT, "list")),
    "cli": Library("`palisade`", "palisade", (*CLIENT, "list")),
    "redis": Library("redis-py", "palisade", MUTEX),
    "psycopg": Library("psycopg", "postgres", MUTEX),
    "psycopg-asyncio": Library("psycopg", "postgres", MUTEX),
    "pg": Library("`pg`", "postgres", MUTEX),
    "etcd": Library("etcd", "etcd", MUTEX),
    "etcdctl": Library("`etcdctl`", "etcd", MUTEX),
    "curator": Library("Curator", "zookeeper", (*MUTEX, "semaphore")),
}


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    return subprocess.check_output(command, cwd=cwd, text=True).strip()


@functools.cache
def build_worker(library: str, programs: Path, folder: Path) -> str:
    """Returns the command of the worker. What is built goes into `folder`."""
    python: list[str | Path] = [sys.executable, "-B"]
    command: list[str | Path]
    match library:
        case "python" | "asyncio":
            command = ["env", f"PYTHONPATH={run('scripts/python-client-env', '--path')}", *python]
            command += [WORKERS / "palisade_worker.py", "threads" if library == "python" else "asyncio"]
        case "psycopg" | "psycopg-asyncio":
            command = [*python, WORKERS / "psycopg_worker.py", "threads" if library == "psycopg" else "asyncio"]
        case "redis":
            command = [*python, WORKERS / "redis_worker.py"]
        case "cli" | "etcdctl":
            command = [*python, WORKERS / "command_worker.py", programs / "palisade" if library == "cli" else library]
        case "typescript":
            client = CLIENTS / "client-typescript"
            run("npm", "install", "--silent", "--no-package-lock", "--no-save", "--ignore-scripts", cwd=client)
            run("npm", "run", "build", cwd=client)
            command = ["node", WORKERS / "palisade.cjs"]
        case "pg":
            command = ["node", WORKERS / "pg.cjs"]
        case "go" | "etcd":
            command, package = [folder / library], "./palisade" if library == "go" else "./etcd"
            run("env", "CGO_ENABLED=0", "go", "build", "-o", *command, package, cwd=WORKERS / "go")
        case "rust":
            # The profile `release` does not optimise this client. `cargo run` replaces itself with the program.
            options = ["--quiet", "--locked", "--profile=dist", "--package=lock-client", "--example=peer_worker"]
            run("cargo", "build", *options)
            command = ["cargo", "run", *options]
        case "java" | "curator":
            command = ["java", "-cp", build_java(folder), "PalisadeWorker" if library == "java" else "CuratorWorker"]
    return shlex.join(map(str, command))


@functools.cache
def build_java(folder: Path) -> str:
    """Returns the class path of both workers."""
    run(CLIENTS / "client-java/make-jar", folder)
    class_path = f"{folder}:{folder}/*:{os.environ['CLASSPATH']}"
    run("javac", "-cp", class_path, "-d", folder, *WORKERS.glob("java/*.java"))
    return class_path
