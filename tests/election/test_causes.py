"""The sidecar and `palisade lock` tell apart their own pause, a rejected credential, and an unreachable cluster."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from candidates import Candidate, Election, ask
from cluster import PATIENCE, eventually
from lab.shell import Shell

TTL = "--ttl=8s"
NOT_RENEWED = "no node confirmed a renewal before the local deadline: "
REJECTED = "a credential was rejected ("


@pytest.fixture
def shell(election: Election, tmp_path: Path) -> Iterator[Shell]:
    """An administrator of a cluster that needs access tokens. app.token is for the election."""
    with Shell(tmp_path) as shell:
        shell.environment["PALISADE_ENDPOINTS"] = election.cluster.urls[0]
        shell.run("palisade token add admin --role admin --out admin.token --yes")
        shell.environment["PALISADE_TOKEN_FILE"] = "admin.token"
        shell.run("palisade token add app --prefixes app --out app.token")
        yield shell
        shell.print_logs()


@contextmanager
def paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def expect_unknown_leader(candidate: Candidate, cause: str, words: str) -> None:
    candidate.wait_for_log(f"cannot determine the leader: {words}")
    eventually(f"the state is {cause}", lambda: candidate.metrics("cluster") == {cause: 1})
    for path in ("/", "/leader"):
        status, body = ask(candidate.url + path)
        assert (status, body["cause"]) == (503, cause)
        assert body["error"].startswith(f"unknown leader: {words}")


def expect_loss(candidate: Candidate, cause: str, words: str) -> None:
    candidate.wait_for_log(f"LEADERSHIP LOST: {NOT_RENEWED}{words}")
    assert candidate.metrics("losses_total") == {cause: 1}


def test_standby_names_an_access_token_that_was_removed_during_an_outage(election: Election, shell: Shell) -> None:
    shell.run("palisade acquire app --ttl 5m --file hold")
    standby = election.add("--token-file=../app.token")
    eventually("the standby knows the leader", lambda: ask(f"{standby.url}/leader")[0] == 200)
    election.cluster.kill(0)
    expect_unknown_leader(standby, "unreachable", "the cluster is unreachable")
    with paused(standby.pid()):
        election.cluster.restart(0)
        shell.run("palisade token remove app --yes")
    expect_unknown_leader(standby, "rejected", f"{REJECTED}unauthenticated: the access token")
    assert "reachable again" not in standby.read("log")

    shell.run("palisade token add new --prefixes app --out new.token && mv new.token app.token")
    standby.wait_for_log("the credentials are accepted again")
    assert standby.metrics("cluster") == {"reachable": 1}
    shell.run("palisade release --file hold")
    assert election.wait_for_leader() is standby


def test_leader_and_standby_name_a_removed_access_token(election: Election, shell: Shell) -> None:
    leader = election.add(TTL, "--token-file=../app.token")
    election.wait_for_leader()
    standby = election.add(TTL, "--token-file=../app.token")
    eventually("the standby waits", lambda: standby.name in shell.run("palisade lock-info app"))
    shell.run("palisade token remove app --yes")
    expect_loss(leader, "rejected", REJECTED)
    for candidate in (leader, standby):
        expect_unknown_leader(candidate, "rejected", f"{REJECTED}unauthenticated")
        assert "unreachable" not in candidate.read("log")


def test_leader_and_standby_name_a_rejected_certificate(tmp_path: Path) -> None:
    def issue_certificate() -> None:
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=node"
        command += " -addext subjectAltName=IP:127.0.0.1 -keyout node.key -out node.crt"
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)

    issue_certificate()
    certificate, ca = tmp_path / "node.crt", tmp_path / "ca.crt"
    ca.write_bytes(certificate.read_bytes())
    with closing(Election(tmp_path, ["--http-cert", certificate, "--http-key", tmp_path / "node.key"])) as election:
        # The node must be back before the local deadline, even on a busy machine.
        leader = election.add("--ttl=30s", f"--ca={ca}")
        election.wait_for_leader()
        standby = election.add(TTL, f"--ca={ca}")
        election.wait_for_standby()
        issue_certificate()
        election.cluster.kill(0)
        election.cluster.restart(0)
        expect_loss(leader, "rejected", REJECTED)
        for candidate in (leader, standby):
            expect_unknown_leader(candidate, "rejected", REJECTED)
            assert "certificate is not accepted" in ask(f"{candidate.url}/leader")[1]["error"]
        ca.write_bytes(certificate.read_bytes())
        election.wait_for_leader()


def test_leader_names_an_outage(election: Election) -> None:
    leader = election.add(TTL)
    election.wait_for_leader()
    election.cluster.kill(0)
    expect_loss(leader, "unreachable", "the cluster was unreachable (")
    expect_unknown_leader(leader, "unreachable", "the cluster is unreachable")
    election.cluster.restart(0)
    leader.wait_for_log("the cluster is reachable again")


def test_leader_names_its_own_pause(election: Election) -> None:
    leader = election.add(TTL)
    election.wait_for_leader()
    with paused(leader.pid()):
        eventually("the watchdog stops the app", lambda: not leader.has_resource())
    expect_loss(leader, "paused", "this process was paused for ")
    election.wait_for_leader()
    assert "unreachable" not in leader.read("log")


@pytest.mark.parametrize(
    ("fault", "words"),
    [("pause", "this process was paused for "), ("removal", REJECTED), ("outage", "the cluster was unreachable (")],
    ids=["pause", "removal", "outage"],
)
def test_lock_command_names_the_cause(election: Election, shell: Shell, fault: str, words: str) -> None:
    holder = shell.spawn(f"exec palisade lock app {TTL} --token-file app.token -- sh -c 'touch held; sleep 600' 2>log")
    eventually("the command runs", (shell.directory / "held").exists)
    if fault == "pause":
        with paused(holder.pid):
            shell.run("palisade lock app --wait 1m -- true")
    elif fault == "removal":
        shell.run("palisade token remove app --yes")
    else:
        election.cluster.kill(0)
    assert holder.wait(PATIENCE) == 70
    assert NOT_RENEWED + words in (shell.directory / "log").read_text()
