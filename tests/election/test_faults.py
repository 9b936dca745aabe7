"""After any sequence of faults, exactly one healthy candidate has the resource, and all are still in the election."""

import os
import random
import signal
import time

import pytest
from candidates import FAIL, HANG, LIVING_APP, Candidate, Election
from cluster import SEED

TTL = 4
STEPS = 5
FAULTS = ["kill the container", "kill the sidecar", "restart", "pause", "outage"]
HOOKS = ["", "", FAIL, HANG]


def inject(fault: str, seconds: float, election: Election, target: Candidate) -> None:
    if fault == "outage":
        election.cluster.kill(0)
        time.sleep(seconds)
        election.cluster.restart(0)
    elif fault == "pause":
        os.kill(target.pid(), signal.SIGSTOP)
        time.sleep(seconds)
        os.kill(target.pid(), signal.SIGCONT)
    else:
        if fault == "kill the container":
            target.kill_container()
        else:
            target.stop(signal.SIGTERM if fault == "restart" else signal.SIGKILL)
        time.sleep(seconds)
        target.start()


@pytest.mark.parametrize("seed", range(SEED, SEED + int(os.environ.get("PALISADE_CASES", "3"))))
def test_faults_end_with_exactly_one_working_leader(election: Election, seed: int) -> None:
    print(f"PALISADE_SEED={seed}")
    choices = random.Random(seed)
    candidates = [election.add("--strict-hooks", LIVING_APP, f"--ttl={TTL}s", "--stop-time=200ms") for _ in range(3)]
    election.wait_for_leader()
    for _ in range(STEPS):
        hooks = [choices.choices(HOOKS, k=2) for _ in candidates]
        for candidate, scripts in zip(candidates, hooks, strict=True):
            assert not candidate.read("status"), f"{candidate.name} has left the election"
            candidate.set_hooks(*scripts)
        owners_first = sorted(candidates, key=Candidate.has_resource, reverse=True)
        target = choices.choices(owners_first, weights=[4, 1, 1])[0]
        fault, seconds = choices.choice(FAULTS), choices.choice([0, 1, TTL + 1])
        print(f"{fault}, {target.name}, {seconds} s, with the hooks {hooks}")
        inject(fault, seconds, election, target)
        time.sleep(choices.random())

    for candidate in candidates:
        candidate.set_hooks()
    # A place in the queue could belong to a dead process, so each candidate must really lead.
    while candidates:
        leader = election.wait_for_leader()
        assert leader.stop() == 0
        assert not leader.has_resource()
        candidates.remove(leader)
