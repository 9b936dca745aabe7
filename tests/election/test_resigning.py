"""A sidecar resigns on request, or when its app stops polling, and keeps running."""

import os
import signal
import subprocess
import time

import pytest
from candidates import BLOCK, Candidate, Election, ask, status_of
from cluster import PATIENCE, eventually, get

LONG_TTL = "--ttl=5m"
OTHER_ADDRESS = "10.8.0.1"


def poll(candidate: Candidate) -> bool:
    return status_of(f"{candidate.url}/is-leader?poll") == 200


def read_lock(election: Election) -> tuple[list[str], list[str]]:
    """Returns the owners that hold the lock, and those that wait."""
    lock = get(f"{election.cluster.urls[0]}/v1/locks?name=app")
    return [it["owner"] for it in lock["holders"]], [it["owner"] for it in lock["queue"]]


@pytest.mark.parametrize("way", ["signal", "http"])
def test_leader_hands_over_only_after_its_app_has_stopped(election: Election, way: str) -> None:
    one = election.add(LONG_TTL, "--allow-resign", on_lost=BLOCK)
    election.wait_for_leader()
    two = election.add(LONG_TTL)
    election.wait_for_standby()
    token = ask(f"{one.url}/is-leader")[1]["token"]
    if way == "signal":
        os.kill(one.pid(), signal.SIGUSR1)
    else:
        assert ask(f"{one.url}/resign", "POST") == (202, {"token": token})
    eventually("--on-lost runs", lambda: "lost" in one.calls())
    time.sleep(2)  # Longer than the stop time.
    assert not one.is_leader()
    assert read_lock(election) == ([one.name], [two.name])

    one.unblock()
    assert election.wait_for_leader() is two
    eventually("the former leader is a standby", lambda: read_lock(election) == ([two.name], [one.name]))
    assert one.calls() == ["elected", "lost"]
    assert one.metrics("resignations_total") == {"requested": 1}
    assert one.metrics("losses_total") == {}


def test_only_candidate_is_elected_again_with_a_new_token(election: Election) -> None:
    one = election.add(LONG_TTL)
    election.wait_for_leader()
    token = ask(f"{one.url}/is-leader")[1]["token"]
    os.kill(one.pid(), signal.SIGUSR1)
    eventually("it leads again", lambda: ask(f"{one.url}/is-leader")[1].get("token", 0) > token)
    eventually("each hook has run", lambda: one.calls() == ["elected", "lost", "elected"])


def test_request_to_a_standby_does_not_end_its_later_leadership(election: Election) -> None:
    one = election.add(LONG_TTL)
    election.wait_for_leader()
    two = election.add(LONG_TTL, "--allow-resign")
    assert ask(f"{two.url}/resign", "POST")[0] == 409
    os.kill(two.pid(), signal.SIGUSR1)
    two.wait_for_log("ignoring SIGUSR1")
    assert one.stop() == 0
    assert election.wait_for_leader() is two
    assert two.metrics("resignations_total") == {}


def test_only_local_programs_may_resign_and_only_with_the_option(election: Election) -> None:
    assert os.environ.get("INSIDE_NAMESPACES") == "yes", "this test changes the network: use tests/election/run"
    subprocess.run(["ip", "address", "add", OTHER_ADDRESS, "dev", "lo"], check=True)
    one = election.add(LONG_TTL)
    election.wait_for_leader()
    status, body = ask(f"{one.url}/resign", "POST")
    assert (status, "--allow-resign" in body["error"]) == (403, True)
    assert one.metrics("resignations_total") == {}
    assert one.stop() == 0

    two = election.add(LONG_TTL, "--allow-resign")
    election.wait_for_leader()
    assert ask(f"http://{OTHER_ADDRESS}:{two.port}/resign", "POST")[0] == 403
    for name, value in [("Origin", two.url), ("Forwarded", "for=10.8.0.2"), ("X-Forwarded-For", "10.8.0.2")]:
        assert ask(f"{two.url}/resign", "POST", {name: value})[0] == 403, name
    for method in ("GET", "OPTIONS"):
        assert ask(f"{two.url}/resign", method)[0] == 405
    assert two.is_leader()
    assert two.metrics("resignations_total") == {}


def test_candidate_leads_only_while_its_app_polls(election: Election) -> None:
    one = election.add(LONG_TTL, "--poll-timeout=5s")
    one.wait_for_log("not campaigning until the app sends GET /is-leader?poll")
    assert read_lock(election) == ([], [])
    eventually("it leads", lambda: poll(one))
    two = election.add(LONG_TTL)
    end = time.monotonic() + 7
    while time.monotonic() < end or not read_lock(election)[1]:
        assert poll(one)
        assert time.monotonic() < end + PATIENCE, "the standby never waits"
        time.sleep(0.2)
    assert one.metric("app_polling") == 1

    # This keeps asking /is-leader, as a load balancer does.
    eventually("it resigns", lambda: not one.is_leader())
    assert election.wait_for_leader() is two
    assert one.calls() == ["elected", "lost"]
    assert one.metrics("resignations_total") == {"not_polled": 1}
    assert one.metric("app_polling") == 0
    assert two.stop() == 0
    assert read_lock(election) == ([], [])
    eventually("it leads again", lambda: poll(one))


def test_standby_leaves_the_queue_when_its_app_stops_polling(election: Election) -> None:
    one = election.add(LONG_TTL)
    election.wait_for_leader()
    two = election.add(LONG_TTL, "--poll-timeout=2s")
    eventually("the standby waits", lambda: not poll(two) and read_lock(election)[1])
    eventually("it has left", lambda: read_lock(election) == ([one.name], []))


def test_app_is_not_blamed_for_a_pause_of_the_sidecar(election: Election) -> None:
    one = election.add(LONG_TTL, "--poll-timeout=5s")
    eventually("it leads", lambda: poll(one))
    os.kill(one.pid(), signal.SIGSTOP)
    time.sleep(6)
    os.kill(one.pid(), signal.SIGCONT)
    assert one.metric("app_polling") == 1
    assert poll(one)
    assert one.metrics("resignations_total") == {}


def test_poll_timeout_that_no_app_can_meet_is_a_usage_error() -> None:
    command = ["palisade", "sidecar", "--election=app", "--id=one", "--poll-timeout=0"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert (done.returncode, "at least 100ms" in done.stderr) == (2, True)
