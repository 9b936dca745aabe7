"""A sidecar whose --on-lost fails, or whose disk stalls."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from candidates import FAIL, HANG, LIVING_APP, Candidate, Election, status_of
from cluster import eventually, free_ports, skip

TTL = 4
SHORT_TTL = f"--ttl={TTL}s"
LONG_TTL = "--ttl=5m"


class App:
    """Its health check passes while a file exists."""

    def __init__(self, directory: Path) -> None:
        port = free_ports(1)[0]
        self.health = directory / "health"
        self.health.touch()
        command = [sys.executable, "-m", "http.server", "--bind=127.0.0.1", f"--directory={directory}", str(port)]
        self.process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        url = f"http://127.0.0.1:{port}/health"
        self.options = [f"--health-url={url}", "--health-interval=100ms", "--health-timeout=1m"]
        eventually("the app responds", lambda: status_of(url))


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    app = App(tmp_path)
    with app.process:
        yield app
        app.process.kill()


@contextmanager
def mounted_disk(directory: Path) -> Iterator[Path]:
    image, disk = directory / "image", directory / "disk"
    disk.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image, "8M"], check=True)
    subprocess.run(["mount", "-o", "loop", image, disk], check=True)
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


@contextmanager
def stalled(disk: Path) -> Iterator[None]:
    subprocess.run(["fsfreeze", "--freeze", disk], check=True)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", disk], check=True)


def start_pair(election: Election, *options: str, on_lost: str = "") -> tuple[Candidate, Candidate]:
    one = election.add(*options, on_lost=on_lost)
    election.wait_for_leader()
    return one, election.add(LONG_TTL)


def test_lock_is_kept_until_an_unhealthy_app_is_stopped(election: Election, app: App) -> None:
    one, two = start_pair(election, SHORT_TTL, *app.options, on_lost=FAIL)
    app.health.unlink()
    eventually("it has retried for two TTLs", lambda: one.calls().count("lost") > 2 * TTL)
    assert not one.is_leader() and not two.calls()
    one.set_hooks()
    assert election.wait_for_leader() is two
    assert one.stop() == 0


def test_lock_is_kept_for_an_app_that_does_not_respond(election: Election, app: App) -> None:
    one, two = start_pair(election, SHORT_TTL, app.options[0], "--health-timeout=1s", on_lost=FAIL)
    app.process.send_signal(signal.SIGSTOP)
    eventually("it has retried for two TTLs", lambda: one.calls().count("lost") > 2 * TTL)
    assert not two.calls()
    app.process.kill()
    eventually("the standby leads", two.is_leader)


def test_hanging_strict_hook_is_retried_while_the_process_lives(election: Election) -> None:
    one, two = start_pair(election, "--strict-hooks", SHORT_TTL, LIVING_APP)
    one.set_hooks(on_lost=HANG)
    os.kill(one.watchdog(), signal.SIGKILL)
    eventually("the second retry", lambda: one.calls()[2:] == ["lost"] * 3)
    assert not two.calls()
    one.set_hooks()
    assert election.wait_for_leader() is two


def test_dead_app_fails_over_and_its_hook_is_retried(election: Election, app: App) -> None:
    one, two = start_pair(election, LONG_TTL, *app.options, on_lost=FAIL)
    app.process.kill()
    eventually("the standby leads", two.is_leader)
    assert one.has_resource()
    one.set_hooks()
    assert election.wait_for_leader() is two


@pytest.mark.parametrize("is_terminated", [False, True])
def test_sidecar_gives_up_after_a_ttl(election: Election, is_terminated: bool) -> None:
    began = time.monotonic()
    one = election.add(SHORT_TTL, LIVING_APP if is_terminated else "--maximum-hold=1ms", on_lost=FAIL)
    eventually("it is elected", one.calls)
    if is_terminated:
        began = time.monotonic()
        one.stop()
    assert int(eventually("it exits", lambda: one.read("status"))) == 70
    assert time.monotonic() - began >= TTL
    assert one.calls().count("lost") > 1
    assert "resigned" in one.read("log")


def test_watchdog_retries_for_a_killed_sidecar(election: Election) -> None:
    one = election.add(LONG_TTL, on_lost=f"if mkdir tried; then {FAIL}; fi")
    election.wait_for_leader()
    one.stop(signal.SIGKILL)
    eventually("the resource is gone", lambda: not one.has_resource())


def test_leader_file_returns_after_a_late_removal(election: Election) -> None:
    one = election.add(LONG_TTL, "--leader-file=leader")
    eventually("the file names the leader", lambda: one.read("leader"))
    (one.directory / "leader").unlink()
    eventually("the file names the leader again", lambda: one.read("leader"))


def test_stalled_disk_does_not_delay_on_lost(election: Election, app: App, tmp_path: Path) -> None:
    if not Path("/dev/loop-control").exists():
        skip("a stalled disk", "it needs a loop device")
        return
    with mounted_disk(tmp_path) as disk:
        options = [LONG_TTL, *app.options, f"--leader-file={disk}/leader"]
        one = election.add(*options, on_lost="echo stopping >&2", log=disk / "log")
        eventually("the file names the leader", (disk / "leader").exists)
        two = election.add(LONG_TTL)
        watchdog = Path(f"/proc/{one.watchdog()}/status")
        with stalled(disk):
            app.health.unlink()
            eventually("the standby is elected", two.calls)
            assert not one.has_resource()
            eventually("only the watchdog's blocked threads are left", lambda: "zombie" in watchdog.read_text())
            assert status_of(f"{one.url}/healthz") == 200
        eventually("the file names the new leader", lambda: two.name in one.read(str(disk / "leader")))
