"""A former leader revokes its old lease once its hooks have stopped, and not before."""

import json
import time
import urllib.request
from typing import Any

import pytest
from candidates import BLOCK, Election
from cluster import PATIENCE, eventually, get

TTL = 15


def read_lock(election: Election) -> Any:
    return get(f"{election.cluster.urls[0]}/v1/locks?name=app")


def read_ends_of_holds(election: Election, position: str) -> set[str]:
    """Returns how the holds between this position and the current leader's have ended."""
    token = eventually("the lock is held", lambda: read_lock(election)["holders"])[0]["token"]
    ends: set[str] = set()
    url, deadline = f"{election.cluster.urls[0]}/v1/events?lock=app", time.monotonic() + PATIENCE
    request = urllib.request.Request(url, headers={"Last-Event-ID": position})
    with urllib.request.urlopen(request, timeout=PATIENCE) as lines:
        while time.monotonic() < deadline and (line := lines.readline()):
            event = json.loads(line.removeprefix(b"data:")) if line.startswith(b"data:") else {}
            if event.get("type") in ("released", "expired"):
                ends.add(event["type"])
            if event.get("type") == "granted" and event["token"] == token:
                return ends
    raise AssertionError("the current leader's grant is not among the events")


@pytest.mark.parametrize("options", [[], ["--maximum-hold=8s"]], ids=["lost", "resigning"])
def test_old_lease_is_revoked_after_a_long_outage(election: Election, options: list[str]) -> None:
    one = election.add(f"--ttl={TTL}s", *options)
    election.wait_for_leader()
    election.add(f"--ttl={TTL}s")
    eventually("the standby waits", lambda: read_lock(election)["queue"])
    position = read_lock(election)["position"]
    election.cluster.kill(0)
    eventually("the leader stops", lambda: not one.has_resource())
    time.sleep(TTL + 3)  # Longer than the client retries one request.
    restarted = time.monotonic()
    election.cluster.restart(0)
    election.wait_for_leader()
    assert time.monotonic() - restarted >= 3, "the cluster had no time to detect dead waiters"
    assert read_ends_of_holds(election, position) == {"released"}


def test_old_lease_is_not_revoked_while_on_lost_runs(election: Election) -> None:
    one = election.add("--ttl=5s", on_lost=BLOCK)
    election.wait_for_leader()
    position = read_lock(election)["position"]
    election.cluster.kill(0)
    eventually("the hook has run for a TTL", lambda: "has not been stopped" in one.read("log"))
    election.cluster.restart(0)
    eventually("the lock is free", lambda: not read_lock(election)["holders"])
    one.unblock()
    election.wait_for_leader()
    assert read_ends_of_holds(election, position) == {"expired"}
