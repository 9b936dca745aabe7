"""Cases for every client that need a real cluster, and more than the one plain node of a client's own `TestNode`."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import time
from pathlib import Path

import pytest
from cluster import PALISADED, Cluster, eventually
from users import LONG_TTL_MS, RELEASE_TIMEOUT_MS, RIVAL_LEASE, Rival, User, healthy

HELD, WANTED = "billing/0", "billing/wanted"
# A renewal is due after 15 s, and has time for several elections.
TTL_MS = 45_000


def hold_and_wait(user: User, rival: Rival) -> int:
    """Lets the program hold one lock and wait for another. Returns the rival's fencing token for that one."""
    grant = rival.ask("/v1/acquire", lock=WANTED, lease=RIVAL_LEASE, request_id="1" * 32, ttl_ms=LONG_TTL_MS)
    user.take(1, TTL_MS, "billing/")
    user.program.send("lock", name=WANTED, ttl_ms=TTL_MS)
    eventually("the program waits", lambda: rival.view(WANTED)["queue"])
    return int(grant["token"])


def assert_hold_and_wait_go_on(user: User, rival: Rival, fencing_token: int) -> None:
    remaining: list[int] = []

    def is_renewed() -> bool:
        time.sleep(0.2)  # Reads cost the cluster much more than they cost scripted nodes.
        holders = rival.view(HELD)["holders"]
        assert holders, "the lock is lost"
        remaining.append(holders[0]["remaining_ms"])
        return remaining[-1] > min(remaining)

    eventually("the lock is renewed", is_renewed)
    rival.ask("/v1/leases/revoke", lease=RIVAL_LEASE)
    answer = user.program.read_answer()
    assert "ok" in answer and answer["ok"]["token"] > fencing_token, answer
    assert user.count_held() == 1
    answer = user.ok("give_back")
    assert answer["errors"] == 0 or answer["longest_ms"] >= RELEASE_TIMEOUT_MS, answer
    eventually("the lock is free", lambda: not rival.view(HELD)["holders"])


@pytest.mark.nodes(0)
def test_real_leader_dies_while_the_program_holds_and_waits(user: User) -> None:
    with contextlib.closing(Cluster()) as cluster:
        user.open(healthy, endpoints=",".join(cluster.urls))
        # After a few calls, a client moves to the leader.
        for _ in range(10):
            user.ok("holders", name=HELD)
        fencing_token = hold_and_wait(user, Rival(cluster.urls[0]))
        leader = cluster.leader()
        cluster.kill(leader)
        assert_hold_and_wait_go_on(user, Rival(cluster.urls[leader - 1]), fencing_token)


def make_token(file: Path) -> str:
    """Writes a new access token into the file, and returns its entry for the nodes."""
    options = ["--name", "billing", "--role", "lock", "--prefixes", "billing/", "--token-file", str(file)]
    return subprocess.run([PALISADED, "token", *options], check=True, capture_output=True, text=True).stdout


@pytest.mark.nodes(0)
def test_real_secure_node_needs_its_ca_and_a_token_that_can_be_replaced(user: User) -> None:
    ca, certificate, key = user.nodes.use_tls()
    # With a byte-order mark, as editors on Windows save it.
    Path(ca).write_text(Path(ca).read_text(), "utf-8-sig")
    entries, token, new_token = (Path(user.nodes.folder.name, name) for name in ("tokens.toml", "token", "new-token"))
    old_entry, new_entry = make_token(token), make_token(new_token)
    entries.write_text(old_entry + new_entry)
    options = ["--http-cert", certificate, "--http-key", key, "--auth-file", str(entries)]
    with contextlib.closing(Cluster(1, options=options)) as cluster:
        url = cluster.urls[0].replace("127.0.0.1", "localhost")
        user.expect_unavailable("certificate", healthy, endpoints=url)
        for login, reason in (({}, "unauthenticated"), ({"token_file": str(token)}, "forbidden")):
            user.open(healthy, endpoints=url, ca=ca, **login)
            answer = user.program.ask("holders", name="other")
            assert answer.get("error") == "refused" and reason in answer["message"], answer

        rival = Rival(url, new_token.read_text().strip())
        fencing_token = hold_and_wait(user, rival)
        new_token.replace(token)
        entries.write_text(new_entry)
        cluster.processes[0].send_signal(signal.SIGHUP)
        assert_hold_and_wait_go_on(user, rival, fencing_token)
