"""Runs Laravel and Gitea, which are slow to install. Only the campaign `redis-programs` runs this file."""

import os
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from cluster import PATIENCE, eventually, free_ports
from contention import HERE, Holds, check_databases_are_apart, check_one_holder, url_of_all_nodes, workers
from servers import Palisade

LARAVEL_WORKER = ["php", str(HERE / "worker.php")]
GITEA_TTL_SECONDS = 30

GITEA_SETTINGS = """
[global_lock]
SERVICE_TYPE = redis
SERVICE_CONN_STR = {url}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
SQLITE_TIMEOUT = 20000
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = warn
"""
# Gitea holds the lock of a wiki while it pushes a page, and so while Git runs this hook.
GITEA_HOOK = """#!{python}
import os, time
began = time.monotonic()
time.sleep(0.2)
with open("{holds}", "a") as holds:
    holds.write(f"{{os.getpid()}} {{began}} {{began}} {{time.monotonic()}}\\n")
"""
WRITE_PAGES = """while :; do
    curl -sS -o /dev/null --max-time 60 -H "authorization: token $2" --json "{\\"title\\": \\"$$-$((++page))\\"}" "$1"
done"""


def test_laravel_has_one_holder(fresh_palisade: Palisade, tmp_path: Path) -> None:
    check_one_holder(fresh_palisade, Holds(tmp_path), [*LARAVEL_WORKER, url_of_all_nodes(fresh_palisade)])


def test_laravel_keeps_databases_apart(fresh_palisade: Palisade, tmp_path: Path) -> None:
    check_databases_are_apart(fresh_palisade, tmp_path, LARAVEL_WORKER)


class Gitea:
    def __init__(self, folder: Path, url_of_locks: str) -> None:
        self.folder = folder
        (port,) = free_ports(1)
        self.api = f"http://127.0.0.1:{port}/api/v1"
        (folder / "custom/conf").mkdir(parents=True)
        (folder / "custom/conf/app.ini").write_text(GITEA_SETTINGS.format(url=url_of_locks, port=port))
        # These tests are root in their namespace, and Gitea wants an ordinary user.
        self.program = ["unshare", "--map-user=1000", "--map-group=1000", "gitea", "--work-path", str(folder)]
        self.environment = {**os.environ, "HOME": str(folder), "USER": "git"}
        self.run("migrate")
        user = ["--username=alice", "--email=alice@example.org", "--password=for-a-test"]
        self.run("admin", "user", "create", *user, "--must-change-password=false")
        self.token = self.run("admin", "user", "generate-access-token", "--username=alice", "--raw").split()[-1]

    def run(self, *arguments: str) -> str:
        command = [*self.program, *arguments]
        return subprocess.check_output(command, env=self.environment, text=True, timeout=PATIENCE)

    def request(self, path: str, body: bytes | None = None) -> bytes:
        headers = {"authorization": f"token {self.token}", "content-type": "application/json"}
        request = urllib.request.Request(self.api + path, body, headers)
        with urllib.request.urlopen(request, timeout=PATIENCE) as response:
            return response.read()


@pytest.fixture
def gitea(fresh_palisade: Palisade, tmp_path: Path) -> Iterator[Gitea]:
    gitea = Gitea(tmp_path / "gitea", url_of_all_nodes(fresh_palisade))
    server = subprocess.Popen([*gitea.program, "web"], env=gitea.environment)
    try:
        eventually("Gitea serves", lambda: gitea.request("/version"))
        yield gitea
    finally:
        server.kill()
        server.wait()


def test_gitea_changes_a_wiki_once_at_a_time(fresh_palisade: Palisade, gitea: Gitea, tmp_path: Path) -> None:
    new_page = "/repos/alice/notes/wiki/new"
    gitea.request("/user/repos", b'{"name": "notes"}')
    gitea.request(new_page, b'{"title": "Home"}')
    holds = Holds(tmp_path, GITEA_TTL_SECONDS)
    hook = gitea.folder / "data/gitea-repositories/alice/notes.wiki.git/hooks/pre-receive.d/hold"
    hook.write_text(GITEA_HOOK.format(python=sys.executable, holds=holds.file))
    hook.chmod(0o755)
    write_pages = ["bash", "-c", WRITE_PAGES, "-", gitea.api + new_page, gitea.token]
    check_one_holder(fresh_palisade, holds, write_pages)

    # Gitea could have kept its locks in its own memory.
    with redis.Redis.from_url(url_of_all_nodes(fresh_palisade)) as client:
        with workers(holds, [write_pages]):
            eventually("Palisade has Gitea's lock", lambda: list(client.scan_iter("gitea:globallock:*")))
