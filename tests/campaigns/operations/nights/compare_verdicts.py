"""Fails unless the files of `have_one_verdict` in lab.sh show one verdict. The arguments are the nodes."""

import json
import re
import sys
from pathlib import Path
from typing import Any

ALERTS = ("NoQuorum", "NoGrants", "NodeLost", "NodeSick", "NoSpareNode", "StatusWarning")
NOT_SICK = {"working", "unreachable", "diverged"}
NO_WARNINGS = {"quorum", "election", "locks", "sick", "grants", "upgrade"}


def state_of(member: dict[str, Any]) -> str:
    if member["diverged"]:
        return "diverged"
    return member.get("sickness", "working") if member["reachable"] else "unreachable"


def read_response(file: str) -> dict[str, Any]:
    cluster = json.loads(Path(file).read_text())
    verdict = cluster["verdict"]
    # Only `status` tests a commit.
    findings = [(it["topic"], it["members"]) for it in verdict["findings"] if it["topic"] != "commits"]
    return {
        "can_grant": verdict["can_grant"],
        "may_fail": verdict["may_fail"],
        "findings": findings,
        "topics": {topic for topic, _ in findings},
        "states": {it["name"]: state_of(it) for it in cluster["members"]},
        "stops": [it["may_stop"] for it in verdict["stops"]],
    }


def read_metrics(file: str) -> dict[str, Any]:
    text = Path(file).read_text()
    values = dict(re.findall(r"^(\w+) (\S+)$", text, re.MULTILINE))
    may_fail = values["palisade_verdict_may_fail"]
    spare_voters = may_fail if values["raft_is_leader"] == "1" else "NaN"
    require_equal(f"{file}: raft_spare_voters", values["raft_spare_voters"], spare_voters)
    return {
        "can_grant": values["palisade_verdict_can_grant"] == "1",
        "may_fail": int(may_fail),
        "topics": set(re.findall(r'palisade_verdict_findings{topic="(\w+)"}', text)) - {"commits"},
        "states": dict(re.findall(r'palisade_verdict_member{peer="(\w+)",state="(\w+)"}', text)),
    }


def expected_alerts(verdict: dict[str, Any]) -> set[str]:
    states = verdict["states"]
    lost = [name for name, state in states.items() if state == "unreachable"]
    alerts = {f"StatusWarning {topic}" for topic in verdict["topics"] - NO_WARNINGS}
    alerts |= {f"NodeSick {name} {state}" for name, state in states.items() if state not in NOT_SICK}
    if not verdict["can_grant"]:
        alerts.add("NoQuorum" if verdict["topics"] & {"quorum", "election"} else "NoGrants")
    if 2 * len(lost) < len(states):
        alerts |= {f"NodeLost {name}" for name in lost}
    if verdict["may_fail"] == 0 and not lost and len(states) > 1:
        alerts.add("NoSpareNode")
    return alerts


def may_also_fire(alert: str, states: dict[str, str]) -> bool:
    """Whether the alert depends on failed scrapes, or can remain from before a node became unreachable."""
    lost = [name for name, state in states.items() if state == "unreachable"]
    if alert == "NodeLost":
        return any(state != "working" for state in states.values())
    held = ("NoSpareNode", *(f"NodeSick {name} " for name in lost))
    return 2 * len(lost) >= len(states) or (bool(lost) and alert.startswith(held))


def require_equal(what: str, found: object, expected: object) -> None:
    if found != expected:
        sys.exit(f"{what}: {found}, but expected {expected}")


def main(nodes: list[str]) -> None:
    verdict = read_response(f"{nodes[0]}.status")
    for node in nodes:
        for kind, read in [("status", read_response), ("console", read_response), ("metrics", read_metrics)]:
            for field, value in read(f"{node}.{kind}").items():
                require_equal(f"{node}.{kind}: {field}", value, verdict[field])
    firing = [line.removeprefix("Palisade") for line in Path("alerts.firing").read_text().splitlines()]
    expected = expected_alerts(verdict)
    optional = {it for it in firing if may_also_fire(it, verdict["states"])} - expected
    require_equal("alerts", {it for it in firing if it.startswith(ALERTS)} - optional, expected)


main(sys.argv[1:])
