"""The sidecar's hooks, with and without --strict-hooks."""

import os
import signal
import subprocess
import time

import pytest
from candidates import BLOCK, FAIL, HANG, LIVING_APP, Election, status_of
from cluster import eventually

STRICT = "--strict-hooks"
# No lease expires, and no hook times out, before a test gives up.
LONG_TTL = "--ttl=5m"
BROKEN_HOOKS = pytest.mark.parametrize(("script", "ttl"), [(FAIL, LONG_TTL), (HANG, "--ttl=5s")])


def test_restarted_container_gives_up_the_resource_even_during_an_outage(election: Election) -> None:
    one = election.add(STRICT, LONG_TTL, "--leader-file=leader")
    eventually("the file names the leader", lambda: one.read("leader"))
    one.kill_container()
    election.cluster.kill(0)
    assert one.has_resource() and one.read("leader")
    one.start()
    eventually("resource and file are gone", lambda: not one.has_resource() and not one.read("leader"))


def test_leader_is_reported_only_after_on_elected_has_succeeded(election: Election) -> None:
    one = election.add(STRICT, LONG_TTL, "--leader-file=leader", "--on-leader=echo >told", on_elected=BLOCK)
    eventually("--on-elected runs", lambda: one.calls() == ["lost", "elected"])
    assert [status_of(one.url + path) for path in ("/", "/leader", "/is-leader")] == [503] * 3
    assert not one.read("leader") and not one.read("told")
    one.unblock()
    eventually("the leader is reported", lambda: one.is_leader() and one.read("leader") and one.read("told"))
    assert one.stop() == 0


@BROKEN_HOOKS
def test_failed_promotion_hands_over_and_campaigns_again(election: Election, script: str, ttl: str) -> None:
    one = election.add(STRICT, ttl, on_elected=script)
    eventually("--on-elected runs", lambda: "elected" in one.calls())
    two = election.add(STRICT, LONG_TTL)
    assert election.wait_for_leader() is two
    one.set_hooks()
    two.stop()
    assert election.wait_for_leader() is one


@pytest.mark.parametrize("options", [[], [STRICT]])
def test_failed_promotions_back_off(election: Election, options: list[str]) -> None:
    began = time.monotonic()
    one = election.add(*options, LONG_TTL, "--stop-time=0", on_elected=FAIL)
    eventually("the third attempt", lambda: one.calls().count("elected") >= 3)
    assert time.monotonic() - began >= 1 + 2


def test_candidate_does_not_campaign_during_a_retry_of_on_lost(election: Election) -> None:
    one = election.add(STRICT, LONG_TTL)
    election.wait_for_leader()
    two = election.add(STRICT, LONG_TTL, on_lost=f"if mkdir tried; then {FAIL}; fi; {BLOCK}")
    eventually("the retry runs", lambda: two.calls() == ["lost", "lost"])
    three = election.add(STRICT, LONG_TTL)
    one.stop()
    eventually("the next standby leads", three.is_leader)
    assert two.calls() == ["lost", "lost"]
    two.unblock()
    three.stop()
    assert election.wait_for_leader() is two


def test_on_lost_times_out_without_the_watchdog(election: Election) -> None:
    one = election.add(STRICT, LIVING_APP, "--ttl=5s")
    election.wait_for_leader()
    one.set_hooks(on_lost=f"if mkdir tried; then {HANG}; fi")
    os.kill(one.watchdog(), signal.SIGKILL)
    eventually("it leads again", lambda: one.calls().count("elected") > 1 and one.is_leader())


def test_failed_promotion_is_undone_without_strict_hooks(election: Election) -> None:
    one = election.add(LONG_TTL, on_elected=FAIL)
    eventually("--on-elected runs", one.calls)
    two = election.add(LONG_TTL)
    eventually("only the standby has the resource", lambda: two.has_resource() and not one.has_resource())
    assert one.calls()[:2] == ["elected", "lost"]
    assert one.stop() == 0


def test_on_elected_may_run_for_the_whole_leadership(election: Election) -> None:
    one = election.add(LONG_TTL, on_elected=HANG)
    assert election.wait_for_leader() is one


def test_step_that_a_background_process_waits_for_is_no_daemon(election: Election) -> None:
    one = election.add(LONG_TTL, on_elected=f"(setsid flock step {HANG}; true) & setsid --fork flock daemon {HANG}")

    def is_running(name: str) -> bool:
        return subprocess.run(["flock", "--nonblock", one.directory / name, "true"], check=False).returncode != 0

    eventually("both run", lambda: is_running("step") and is_running("daemon"))
    assert one.stop() == 0
    assert is_running("daemon") and not is_running("step")


def test_on_leader_gets_the_candidates_own_id(election: Election) -> None:
    hook = '--on-leader=echo "$PALISADE_ID:$PALISADE_LEADER" >>told'
    one = election.add(LONG_TTL, hook)
    eventually("the leader is told", lambda: one.read("told"))
    two = election.add(LONG_TTL, hook, f"--health-url={one.url}/unhealthy")
    eventually("the standby is told", lambda: two.read("told"))
    one.stop()
    eventually("the standby is told that nobody leads", lambda: len(two.read("told").split()) == 2)
    assert one.read("told").split()[0] == "candidate0:candidate0"
    assert two.read("told").split() == ["candidate1:candidate0", "candidate1:"]
